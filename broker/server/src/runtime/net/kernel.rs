//! Kernel TCP connections through tokio: socket setup and zero-copy file transfer.

use std::io;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use milena_protocol::FileSlice;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::Interest;
pub(crate) use tokio::net::{TcpStream, lookup_host};

use super::SocketOptions;

/// Idle time before the kernel sends keepalive probes. It is below the 350 s after which cloud load balancers drop a flow.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
/// Interval between probes. With `KEEPALIVE_PROBES` failed probes, a dead peer is detected within two minutes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 6;

/// Sets up an accepted connection.
pub(crate) fn prepare(stream: &TcpStream, options: &SocketOptions) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    if let Some(bytes) = options.send_buffer_bytes {
        socket.set_send_buffer_size(bytes)?;
    }
    if options.limits_unsent_bytes {
        socket.set_tcp_notsent_lowat(super::UNSENT_BYTES_MAX)?;
    }
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_PROBES);
    socket.set_tcp_keepalive(&keepalive)
}

/// Peeks at the first byte from the peer. Returns `None` if the peer closes the connection without sending data.
pub(crate) async fn first_byte(stream: &TcpStream) -> io::Result<Option<u8>> {
    let mut byte = [0];
    let count = stream.peek(&mut byte).await?;
    Ok((count > 0).then_some(byte[0]))
}

/// Waits until the peer has closed its side of the connection. Does not read.
pub(crate) async fn peer_closed(stream: &TcpStream) {
    // A closed socket reports readiness for every read interest. Tokio's sockets do not watch for urgent data, so only a close
    // completes this wait.
    stream.ready(Interest::PRIORITY).await.ok();
}

/// Sends up to `count` bytes of the file from `position`, and advances `position` by the number of bytes sent.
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
