//! Finds out through TCP connections whether a broker process has exited or is silent. The probes send no request, so they need no
//! credentials. Each resolves the address again.

use std::io::ErrorKind;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::net::{TcpStream, lookup_host};

/// Maximum number of connection attempts in one probe.
const CONNECT_ATTEMPTS_MAX: usize = 10;
/// Number of consecutive refused connections after which the process is considered dead.
const REFUSED_THRESHOLD: usize = 2;
/// A probe ends after this many inconclusive attempts (`StayedOpen` or `Unclear`). One is not enough: if the listener
/// closes during the TCP handshake, Linux can discard the connection without a reset, so that it seems to stay open.
const INCONCLUSIVE_MAX: usize = 2;
/// Pause between two connection attempts of one probe.
const CONNECT_PAUSE: Duration = Duration::from_millis(50);
/// Timeout for name resolution and connecting together.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// A connection that stays open for this long suggests that the process is alive. The next attempt must end within the second
/// for which `replication::leader_liveness` delays Metadata responses.
const ALIVE_AFTER: Duration = Duration::from_millis(500);

/// The reaction of an address to a connection that ends at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reaction {
    /// A running process has closed the connection too.
    Responds,
    Refuses,
    /// The machine is unreachable, or only its kernel has responded.
    Silent,
}

/// Returns the reaction of an address within `timeout`.
pub(crate) async fn react(host: &str, port: u16, timeout: Duration) -> Reaction {
    let probe = async {
        match connect(host, port).await {
            Ok(mut stream) => {
                // A reset is a response too.
                stream.shutdown().await.ok();
                stream.read_u8().await.ok();
                Reaction::Responds
            }
            Err(ConnectOutcome::Refused | ConnectOutcome::Dropped) => Reaction::Refuses,
            Err(_) => std::future::pending().await,
        }
    };
    tokio::time::timeout(timeout, probe).await.unwrap_or(Reaction::Silent)
}

/// The result of one connection attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConnectOutcome {
    StayedOpen,
    Dropped,
    Refused,
    /// Name resolution failed, the host is unreachable, or the attempt timed out.
    Unclear,
}

/// Returns true if the address refuses connections, which means that the process has exited. An exiting process closes its sockets
/// one by one, so a connection that is closed soon is tried again.
pub(crate) async fn is_gone(host: &str, port: u16) -> bool {
    let mut refused_count = 0;
    let mut inconclusive_count = 0;
    for _ in 0..CONNECT_ATTEMPTS_MAX {
        match try_connect(host, port).await {
            ConnectOutcome::Refused => refused_count += 1,
            ConnectOutcome::Dropped => refused_count = 0,
            ConnectOutcome::StayedOpen | ConnectOutcome::Unclear => {
                refused_count = 0;
                inconclusive_count += 1;
            }
        }
        if inconclusive_count == INCONCLUSIVE_MAX {
            return false;
        }
        if refused_count == REFUSED_THRESHOLD {
            return true;
        }
        tokio::time::sleep(CONNECT_PAUSE).await;
    }
    false
}

async fn try_connect(host: &str, port: u16) -> ConnectOutcome {
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, connect(host, port)).await;
    let mut stream = match connected.unwrap_or(Err(ConnectOutcome::Unclear)) {
        Ok(stream) => stream,
        Err(outcome) => return outcome,
    };
    // A broker sends nothing before it receives a request, so this read only detects whether the connection closes.
    match tokio::time::timeout(ALIVE_AFTER, stream.read(&mut [0])).await {
        Err(_) | Ok(Ok(1..)) => ConnectOutcome::StayedOpen,
        Ok(Ok(0) | Err(_)) => ConnectOutcome::Dropped,
    }
}

/// Connects to the host. Returns `Refused` only if all of its addresses refuse the connection.
async fn connect(host: &str, port: u16) -> Result<TcpStream, ConnectOutcome> {
    let addresses = lookup_host((host, port)).await.map_err(|_| ConnectOutcome::Unclear)?;
    let mut outcome = ConnectOutcome::Unclear;
    for address in addresses {
        outcome = match TcpStream::connect(address).await {
            Ok(stream) => return Ok(stream),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => ConnectOutcome::Refused,
            // The listener closed after the TCP handshake, but before this probe checked the socket.
            Err(error) if error.kind() == ErrorKind::ConnectionReset => return Err(ConnectOutcome::Dropped),
            Err(_) => return Err(ConnectOutcome::Unclear),
        };
    }
    Err(outcome)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn only_a_running_process_responds() {
        let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let (port, long) = (socket.local_addr().unwrap().port(), Duration::from_secs(60));
        let serve = async { socket.accept().await.unwrap().0.read(&mut [0]).await.unwrap() };
        assert_eq!(tokio::join!(react("127.0.0.1", port, long), serve), (Reaction::Responds, 0));
        assert_eq!(react("127.0.0.1", port, Duration::from_millis(50)).await, Reaction::Silent);
        drop(socket);
        assert_eq!(react("127.0.0.1", port, long).await, Reaction::Refuses);
    }

    #[tokio::test]
    async fn only_a_refused_connection_shows_that_the_process_has_exited() {
        let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = socket.local_addr().unwrap().port();
        assert!(!is_gone("127.0.0.1", port).await, "the connection stays open in the backlog");
        assert!(!is_gone("no-such-host.invalid", port).await);
        drop(socket);
        assert!(is_gone("127.0.0.1", port).await);
    }

    #[tokio::test]
    async fn a_listener_that_closes_during_connect_drops_the_connection() {
        let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = socket.local_addr().unwrap().port();
        let mut connecting = std::pin::pin!(connect("127.0.0.1", port));
        assert!(futures::poll!(&mut connecting).is_pending());
        drop(socket);
        assert_eq!(connecting.await.err(), Some(ConnectOutcome::Dropped));
    }

    #[tokio::test]
    async fn a_half_open_connection_does_not_hide_that_the_process_has_exited() {
        let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = socket.local_addr().unwrap().port();
        let gone = tokio::spawn(is_gone("127.0.0.1", port));
        let _never_closed = socket.accept().await.unwrap();
        drop(socket);
        assert!(gone.await.unwrap());
    }

    #[tokio::test]
    async fn an_exiting_process_is_probed_until_it_has_exited() {
        let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = socket.local_addr().unwrap().port();
        let gone = tokio::spawn(is_gone("127.0.0.1", port));
        for _ in 0..3 {
            drop(socket.accept().await.unwrap());
        }
        drop(socket);
        assert!(gone.await.unwrap());
    }
}
