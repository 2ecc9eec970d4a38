//! Selects the implementation of sockets and tasks: tokio or the simulator.

use std::io;

#[cfg(feature = "simulation")]
pub(crate) use milena_sim_runtime::{net::TcpStream, task::spawn};
#[cfg(not(feature = "simulation"))]
pub(crate) use tokio::{net::TcpStream, spawn};

/// Connects with the given receive buffer size. The size must be set before the kernel advertises a TCP window.
#[cfg(not(feature = "simulation"))]
pub(crate) async fn connect_with(address: &str, receive_buffer_bytes: usize) -> io::Result<TcpStream> {
    use tokio::net::{TcpSocket, lookup_host};

    let bytes = u32::try_from(receive_buffer_bytes).unwrap_or(u32::MAX);
    let mut failure = io::ErrorKind::AddrNotAvailable.into();
    for address in lookup_host(address).await? {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.set_recv_buffer_size(bytes)?;
        match socket.connect(address).await {
            Ok(stream) => return Ok(stream),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// Connects and ignores the buffer size, because simulated buffers have a fixed size.
#[cfg(feature = "simulation")]
pub(crate) async fn connect_with(address: &str, _: usize) -> io::Result<TcpStream> {
    TcpStream::connect(address).await
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn connection_has_the_requested_receive_buffer() {
        let socket = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = socket.local_addr().expect("bound").port();
        // If a name resolves to several addresses, each is tried until one connects.
        let stream =
            super::connect_with(&format!("localhost:{port}"), 30_000).await.expect("the port is open");
        let bytes = socket2::SockRef::from(&stream).recv_buffer_size().expect("a size");
        // Linux doubles it, for its own bookkeeping.
        assert_eq!(bytes, 60_000);
        drop(socket);
        let rejection = super::connect_with(&format!("127.0.0.1:{port}"), 30_000).await;
        assert_eq!(rejection.expect_err("the port is closed").kind(), std::io::ErrorKind::ConnectionRefused);
    }
}
