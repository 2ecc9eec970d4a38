//! The keys of sockets. What they size by default was chosen for other kernels, so each acts where it is set: unset, the
//! kernel sizes buffers by the connection, and peers are dialled for a fixed time.

use milena_core::config::broker::server;
use milena_core::config::{Key, Properties};

/// Connections that the kernel holds for a listener where `socket.listen.backlog.size` is unset. More than Kafka's 50:
/// clients connect while logs are still recovered.
const BACKLOG: i32 = 1024;

/// Of a listener and the connections that it accepts.
#[derive(Debug, Clone, Copy)]
#[cfg_attr(feature = "simulation", allow(dead_code, reason = "sockets of the simulation have no options"))]
pub(crate) struct SocketOptions {
    /// Connections that wait to be accepted.
    pub(crate) backlog: i32,
    /// `None` for the kernel's choice.
    pub(crate) send_buffer_bytes: Option<usize>,
    /// `None` for the kernel's choice.
    pub(crate) receive_buffer_bytes: Option<usize>,
}

impl SocketOptions {
    pub(crate) fn new(properties: &Properties) -> Self {
        let backlog = explicit(properties, &server::SOCKET_LISTEN_BACKLOG_SIZE);
        Self {
            backlog: backlog.and_then(|size| i32::try_from(size).ok()).unwrap_or(BACKLOG),
            send_buffer_bytes: size(properties, &server::SOCKET_SEND_BUFFER_BYTES),
            receive_buffer_bytes: size(properties, &server::SOCKET_RECEIVE_BUFFER_BYTES),
        }
    }
}

/// `replica.socket.receive.buffer.bytes`; `None` for the kernel's choice.
pub(crate) fn replica_receive_buffer_bytes(properties: &Properties) -> Option<usize> {
    size(properties, &server::REPLICA_SOCKET_RECEIVE_BUFFER_BYTES)
}

/// -1 asks for the kernel's choice.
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
    fn keys_act_where_they_are_set() {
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
