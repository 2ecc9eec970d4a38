//! Sockets of the simulation. Its disks are in memory, so that no file is ever sent.

use std::io;
use std::task::{Context, Poll};

use milena_protocol::FileSlice;
pub(crate) use milena_sim_runtime::net::{TcpListener, TcpStream, lookup_host};

use super::SocketOptions;

/// Listens on this host.
pub(crate) async fn listen(host: &str, port: u16, _: &SocketOptions) -> io::Result<TcpListener> {
    TcpListener::bind((host, port)).await
}

/// Nothing is to be set up.
pub(crate) fn prepare(_: &TcpStream, _: &SocketOptions) -> io::Result<()> {
    Ok(())
}

/// The simulation has no TLS, which alone asks for it.
pub(crate) async fn first_byte(_: &TcpStream) -> io::Result<Option<u8>> {
    Ok(None)
}

/// The simulation has no quotas, which alone ask for it.
pub(crate) async fn left(_: &TcpStream) {
    std::future::pending().await
}

/// Never works.
pub(crate) fn poll_send_file(
    _: &TcpStream,
    _: &mut Context<'_>,
    _: &FileSlice,
    _: &mut u64,
    _: usize,
) -> Poll<io::Result<usize>> {
    Poll::Ready(Err(io::ErrorKind::Unsupported.into()))
}
