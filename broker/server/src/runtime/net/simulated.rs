//! Simulated sockets. The simulation's disks are in memory, so `sendfile` is never used.

use std::io;
use std::task::{Context, Poll};

use milena_protocol::FileSlice;
pub(crate) use milena_sim_runtime::net::{TcpListener, TcpStream, lookup_host};

use super::SocketOptions;

/// Listens on this host.
pub(crate) async fn listen(host: &str, port: u16, _: &SocketOptions) -> io::Result<TcpListener> {
    TcpListener::bind((host, port)).await
}

/// Does nothing, because simulated sockets have no options.
pub(crate) fn prepare(_: &TcpStream, _: &SocketOptions) -> io::Result<()> {
    Ok(())
}

/// Only TLS needs this function, and the simulation has no TLS.
pub(crate) async fn first_byte(_: &TcpStream) -> io::Result<Option<u8>> {
    Ok(None)
}

/// Only quotas need this function, and the simulation has no quotas.
pub(crate) async fn peer_closed(_: &TcpStream) {
    std::future::pending().await
}

/// Always fails, because the simulation does not support `sendfile`.
pub(crate) fn poll_send_file(
    _: &TcpStream,
    _: &mut Context<'_>,
    _: &FileSlice,
    _: &mut u64,
    _: usize,
) -> Poll<io::Result<usize>> {
    Poll::Ready(Err(io::ErrorKind::Unsupported.into()))
}
