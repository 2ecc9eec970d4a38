//! Kernel listening sockets. A listener on `localhost` has one socket for IPv4 and one for IPv6, because clients may connect to
//! either address.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpStream, lookup_host};

use super::SocketOptions;

/// Maximum number of attempts to find a port that is free for both IPv4 and IPv6.
const PORT_TRIES_MAX: usize = 32;

/// The sockets of one listener, on one port.
#[derive(Debug)]
pub(crate) struct TcpListener {
    sockets: Vec<tokio::net::TcpListener>,
    /// The number of polls so far. Used to start each poll with a different socket.
    polls: AtomicUsize,
}

/// Listens on the first address that `host` resolves to. For `localhost`, listens on both loopback addresses.
pub(crate) async fn listen(host: &str, port: u16, options: &SocketOptions) -> io::Result<TcpListener> {
    let sockets = if host.eq_ignore_ascii_case("localhost") {
        listen_locally(port, options)?
    } else {
        let address = lookup_host((host, port)).await?.next().ok_or(io::ErrorKind::AddrNotAvailable)?;
        vec![open(address, options)?]
    };
    Ok(TcpListener { sockets, polls: AtomicUsize::new(0) })
}

impl TcpListener {
    /// Accepts the next connection on any of the sockets. Cancel safe.
    pub(crate) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        std::future::poll_fn(|context| self.poll_accept(context)).await
    }

    fn poll_accept(&self, context: &mut Context<'_>) -> Poll<io::Result<(TcpStream, SocketAddr)>> {
        let first = self.polls.fetch_add(1, Ordering::Relaxed) % self.sockets.len();
        let (later, sooner) = self.sockets.split_at(first);
        for socket in sooner.iter().chain(later) {
            if let Poll::Ready(accepted) = socket.poll_accept(context) {
                return Poll::Ready(accepted);
            }
        }
        Poll::Pending
    }

    /// Returns the local address of the first socket.
    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.sockets.first().ok_or(io::ErrorKind::NotConnected)?.local_addr()
    }
}

/// Listens on both loopback addresses, or on one if the machine lacks the other address family.
fn listen_locally(port: u16, options: &SocketOptions) -> io::Result<Vec<tokio::net::TcpListener>> {
    let open = |ip: IpAddr, port| open(SocketAddr::new(ip, port), options);
    let mut tries = 0;
    loop {
        tries += 1;
        let first = match open(Ipv4Addr::LOCALHOST.into(), port) {
            Ok(first) => first,
            Err(error) if is_in_use(&error) => return Err(error),
            Err(error) => return Ok(vec![open(Ipv6Addr::LOCALHOST.into(), port).map_err(|_| error)?]),
        };
        let chosen = first.local_addr()?.port();
        match open(Ipv6Addr::LOCALHOST.into(), chosen) {
            Ok(second) => return Ok(vec![first, second]),
            Err(error) if is_in_use(&error) && port == 0 && tries < PORT_TRIES_MAX => {}
            Err(error) => {
                if is_in_use(&error) {
                    tracing::warn!(port, "port is in use on ::1; listening only on 127.0.0.1");
                }
                return Ok(vec![first]);
            }
        }
    }
}

fn is_in_use(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::AddrInUse
}

fn open(address: SocketAddr, options: &SocketOptions) -> io::Result<tokio::net::TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    if let Some(bytes) = options.receive_buffer_bytes {
        // Set the size on the listening socket, so that accepted connections inherit it. The size determines the TCP window
        // scale, which cannot change after a connection is established.
        socket.set_recv_buffer_size(bytes)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(options.backlog)?;
    tokio::net::TcpListener::from_std(socket.into())
}

#[cfg(test)]
mod tests {
    use milena_core::config::Properties;

    use super::*;

    fn options(settings: &[(&str, &str)]) -> SocketOptions {
        let mut properties = Properties::default();
        settings.iter().for_each(|(key, value)| properties.set(key, value).expect("a key"));
        SocketOptions::new(&properties)
    }

    #[tokio::test]
    async fn localhost_is_reached_by_both_families_on_one_port() {
        let listener = listen("LocalHost", 0, &options(&[])).await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let mut reached = Vec::new();
        for ip in [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()] {
            // A machine without IPv6 has no ::1 to listen on.
            if std::net::TcpListener::bind((ip, 0)).is_err() {
                continue;
            }
            let client = TcpStream::connect((ip, port)).await.expect("the listener accepts connections");
            let (_, peer) = listener.accept().await.expect("a connection");
            assert_eq!(peer, client.local_addr().expect("an address"));
            reached.push(ip);
        }
        assert!(reached.contains(&Ipv4Addr::LOCALHOST.into()));
        let again = listen("localhost", port, &options(&[])).await.expect_err("the port is taken");
        assert!(is_in_use(&again), "{again}");
    }

    #[tokio::test]
    async fn accepted_connections_have_the_configured_buffer_sizes() {
        let sizes = [("socket.send.buffer.bytes", "30000"), ("socket.receive.buffer.bytes", "50000")];
        let unset = [("socket.send.buffer.bytes", "-1"), ("socket.receive.buffer.bytes", "-1")];
        let mut buffer_sizes = Vec::new();
        for settings in [&sizes[..], &unset, &[]] {
            let options = options(settings);
            let listener = listen("127.0.0.1", 0, &options).await.expect("a port");
            let _client = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("accepted");
            let (accepted, _) = listener.accept().await.expect("a connection");
            crate::runtime::net::prepare(&accepted, &options).expect("a socket");
            let socket = socket2::SockRef::from(&accepted);
            buffer_sizes
                .push((socket.send_buffer_size().expect("set"), socket.recv_buffer_size().expect("set")));
        }
        // Linux doubles the sizes for its own bookkeeping.
        assert_eq!(buffer_sizes[0], (60_000, 100_000));
        assert_eq!(buffer_sizes[1], buffer_sizes[2], "-1 selects the system default");
        assert_ne!(buffer_sizes[0], buffer_sizes[1]);
    }
}
