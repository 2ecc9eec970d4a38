//! Connections of the kernel, by tokio: how they are set up, and files sent without a copy.

use std::io;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use milena_protocol::FileSlice;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::Interest;
pub(crate) use tokio::net::{TcpStream, lookup_host};

use super::SocketOptions;

/// Idle time after which the kernel probes a silent peer; below the 350 s at which cloud load balancers forget a flow.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
/// Time between two probes, and how many may go unanswered: a peer that is gone is known within two minutes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 6;

/// Sets up an accepted connection.
pub(crate) fn prepare(stream: &TcpStream, options: &SocketOptions) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    if let Some(bytes) = options.send_buffer_bytes {
        socket.set_send_buffer_size(bytes)?;
    }
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_PROBES);
    socket.set_tcp_keepalive(&keepalive)
}

/// The first byte that the peer sends, which stays to be read; `None` where it leaves without one.
pub(crate) async fn first_byte(stream: &TcpStream) -> io::Result<Option<u8>> {
    let mut byte = [0];
    let count = stream.peek(&mut byte).await?;
    Ok((count > 0).then_some(byte[0]))
}

/// Resolves once the peer has closed its side. Does not read.
pub(crate) async fn left(stream: &TcpStream) {
    // Such a socket is ready for every kind of reading. Urgent data, which this asks for, is not looked for by tokio's sockets.
    stream.ready(Interest::PRIORITY).await.ok();
}

/// Sends what the socket takes of the file from `position` on, up to `count` bytes, and moves `position`.
pub(crate) fn poll_send_file(
    stream: &TcpStream,
    context: &mut Context<'_>,
    slice: &FileSlice,
    position: &mut u64,
    count: usize,
) -> Poll<io::Result<usize>> {
    loop {
        ready!(stream.poll_write_ready(context))?;
        let send = || Ok(rustix::fs::sendfile(stream, &*slice.file, Some(position), count)?);
        match stream.try_io(Interest::WRITABLE, send) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            sent => return Poll::Ready(sent),
        }
    }
}
