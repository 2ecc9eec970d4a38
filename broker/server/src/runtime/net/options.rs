//! Socket configuration keys. Their default values were chosen for other kernels, so a key takes effect only if it is set
//! explicitly. Otherwise the kernel tunes the buffers of each connection, and the connect timeout is fixed.

use milena_core::config::broker::server;
use milena_core::config::budget::Budget;
use milena_core::config::{Key, Properties};

/// The listen backlog if `socket.listen.backlog.size` is not set. It is larger than Kafka's 50, because clients connect while the
/// logs are still being recovered.
const BACKLOG: i32 = 1024;

/// With a memory limit, a socket accepts only this many bytes beyond those in flight. The kernel counts them for the cgroup, and
/// cannot evict the pages that `sendfile` has queued.
pub(crate) const UNSENT_BYTES_MAX: u32 = 128 * 1024;

/// Options for a listening socket and its accepted connections.
#[derive(Debug, Clone, Copy)]
#[cfg_attr(feature = "simulation", allow(dead_code, reason = "sockets of the simulation have no options"))]
pub(crate) struct SocketOptions {
    /// Maximum number of connections that wait to be accepted.
    pub(crate) backlog: i32,
    /// `None` selects the kernel's default.
    pub(crate) send_buffer_bytes: Option<usize>,
    /// `None` selects the kernel's default.
    pub(crate) receive_buffer_bytes: Option<usize>,
    pub(crate) limits_unsent_bytes: bool,
}

impl SocketOptions {
    pub(crate) fn new(properties: &Properties) -> Self {
        let backlog = explicit(properties, &server::SOCKET_LISTEN_BACKLOG_SIZE);
        Self {
            backlog: backlog.and_then(|size| i32::try_from(size).ok()).unwrap_or(BACKLOG),
            limits_unsent_bytes: Budget::from(properties).limit().is_some(),
            send_buffer_bytes: size(properties, &server::SOCKET_SEND_BUFFER_BYTES),
            receive_buffer_bytes: size(properties, &server::SOCKET_RECEIVE_BUFFER_BYTES),
        }
    }
}

/// Returns `replica.socket.receive.buffer.bytes`, or `None` for the kernel's default.
pub(crate) fn replica_receive_buffer_bytes(properties: &Properties) -> Option<usize> {
    size(properties, &server::REPLICA_SOCKET_RECEIVE_BUFFER_BYTES)
}

/// Returns an explicitly configured buffer size. The value -1 selects the kernel's default.
fn size(properties: &Properties, key: &Key) -> Option<usize> {
    explicit(properties, key).and_then(|size| usize::try_from(size).ok()).filter(|size| *size > 0)
}

fn explicit(properties: &Properties, key: &Key) -> Option<i64> {
    properties.explicit(key).and_then(|_| properties.integer(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn properties(settings: &[(&str, &str)]) -> Properties {
        let mut properties = Properties::default();
        settings.iter().for_each(|(key, value)| properties.set(key, value).expect("a key"));
        properties
    }

    #[test]
    fn keys_take_effect_only_if_set() {
        let set = [
            ("socket.listen.backlog.size", "7"),
            ("socket.receive.buffer.bytes", "-1"),
            ("replica.socket.receive.buffer.bytes", "5000"),
        ];
        let (set, unset) = (properties(&set), properties(&[]));
        assert_eq!((SocketOptions::new(&set).backlog, SocketOptions::new(&unset).backlog), (7, BACKLOG));
        assert_eq!(SocketOptions::new(&set).receive_buffer_bytes, None);
        let replica = [&set, &unset].map(replica_receive_buffer_bytes);
        assert_eq!(replica, [Some(5000), None]);
    }
}
