//! Simulated listeners and streams, with the same API as tokio's.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{ListenerState, Resolve, Segment, Socket, SocketKey, WINDOW_BYTES};
use crate::{CURRENT, HostId, with};

/// Maximum size of a segment. A write is split into segments of random size up to this limit.
const SEGMENT_BYTES_MAX: u64 = 64 * 1024;

fn current_host() -> HostId {
    CURRENT.get().expect("the network is only used from a host's task")
}

/// Accepts connections to one port of its host.
#[derive(Debug)]
pub struct TcpListener {
    host: HostId,
    address: SocketAddr,
}

impl TcpListener {
    /// Listens on a port of this host.
    ///
    /// # Errors
    /// `AddrInUse` if the port already has a listener.
    pub async fn bind(address: impl Resolve) -> io::Result<Self> {
        let (host, address) = (current_host(), address.resolve()?);
        with(|world| match world.network.listening.entry((host, address.port())) {
            std::collections::btree_map::Entry::Occupied(_) => Err(io::ErrorKind::AddrInUse.into()),
            std::collections::btree_map::Entry::Vacant(vacant) => {
                vacant.insert(ListenerState::default());
                Ok(Self { host, address })
            }
        })
    }

    /// Accepts the next connection. Returns it with the peer's address.
    ///
    /// # Errors
    /// `NotConnected` if the listener no longer exists, because the host lost power.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        poll_fn(|context| {
            with(|world| {
                let network = &mut world.network;
                let Some(listening) = network.listening.get_mut(&(self.host, self.address.port())) else {
                    return Poll::Ready(Err(io::ErrorKind::NotConnected.into()));
                };
                while let Some(id) = listening.backlog.pop_front() {
                    if let Some(ends) = network.connections.get(&id) {
                        return Poll::Ready(Ok((TcpStream::new(SocketKey { id, side: 1 }), ends[0].address)));
                    }
                }
                listening.waiting = Some(context.waker().clone());
                Poll::Pending
            })
        })
        .await
    }

    /// Returns the address of the listener.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

impl Drop for TcpListener {
    fn drop(&mut self) {
        with(|world| {
            let listening = world.network.listening.remove(&(self.host, self.address.port()));
            for id in listening.into_iter().flat_map(|listening| listening.backlog) {
                world.send(SocketKey { id, side: 1 }, Segment::Rst);
                world.close(SocketKey { id, side: 1 });
            }
        });
    }
}

/// Owns one end of a connection, and closes that end on drop. The read half and the write half of a split stream share one
/// handle.
#[derive(Debug)]
struct SocketHandle(SocketKey);

impl Drop for SocketHandle {
    fn drop(&mut self) {
        with(|world| world.close(self.0));
    }
}

impl SocketHandle {
    fn end<R>(&self, act: impl FnOnce(&mut Socket) -> R) -> Option<R> {
        let SocketKey { id, side } = self.0;
        with(|world| world.network.connections.get_mut(&id).map(|ends| act(&mut ends[side])))
    }

    fn poll_read(&self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let SocketKey { id, side } = self.0;
        with(|world| {
            let Some(ends) = world.network.connections.get_mut(&id) else {
                return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
            };
            let end = &mut ends[side];
            let Some(first) = end.arrived.front_mut() else {
                if end.is_reset {
                    return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
                }
                if end.has_received_fin {
                    return Poll::Ready(Ok(()));
                }
                end.reader = Some(context.waker().clone());
                return Poll::Pending;
            };
            let count = first.len().min(buffer.remaining());
            buffer.put_slice(&first[..count]);
            first.advance(count);
            if first.is_empty() {
                end.arrived.pop_front();
            }
            let peer = &mut ends[1 - side];
            peer.unread_bytes = peer.unread_bytes.saturating_sub(count);
            peer.writer.take().into_iter().for_each(std::task::Waker::wake);
            Poll::Ready(Ok(()))
        })
    }

    fn poll_write(&self, context: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let SocketKey { id, side } = self.0;
        with(|world| {
            let bytes_max = usize::try_from(world.random.between(1024, SEGMENT_BYTES_MAX)).unwrap_or(1024);
            let Some(ends) = world.network.connections.get_mut(&id) else {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            };
            let end = &mut ends[side];
            if end.is_reset || end.has_sent_fin {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            }
            if end.unread_bytes >= WINDOW_BYTES {
                end.writer = Some(context.waker().clone());
                return Poll::Pending;
            }
            let bytes = gathered(slices, bytes_max);
            let count = bytes.len();
            if count > 0 {
                end.unread_bytes += count;
                world.send(self.0, Segment::Data(bytes));
            }
            Poll::Ready(Ok(count))
        })
    }

    fn finish(&self) {
        let SocketKey { id, side } = self.0;
        with(|world| {
            let Some(ends) = world.network.connections.get_mut(&id) else { return };
            if !std::mem::replace(&mut ends[side].has_sent_fin, true) {
                world.send(self.0, Segment::Fin);
            }
        });
    }
}

fn gathered(slices: &[IoSlice<'_>], bytes_max: usize) -> Bytes {
    let mut bytes = BytesMut::new();
    for slice in slices {
        let room = bytes_max - bytes.len();
        bytes.extend_from_slice(&slice[..slice.len().min(room)]);
    }
    bytes.freeze()
}

/// One end of a connection.
#[derive(Debug)]
pub struct TcpStream(SocketHandle);

impl TcpStream {
    fn new(socket: SocketKey) -> Self {
        Self(SocketHandle(socket))
    }

    /// Connects to an address. Waits without a timeout if the peer does not respond.
    ///
    /// # Errors
    /// `ConnectionRefused` if there is no listener, and name resolution errors.
    pub async fn connect(address: impl Resolve) -> io::Result<Self> {
        let (from, to) = (current_host(), address.resolve()?);
        let id = with(|world| world.connect(from, to))?;
        let stream = Self::new(SocketKey { id, side: 0 });
        let poll_connected = |context: &mut Context<'_>| -> Poll<io::Result<()>> {
            let poll = stream.0.end(|end| {
                if end.is_reset {
                    return Poll::Ready(Err(io::ErrorKind::ConnectionRefused.into()));
                }
                if end.is_established {
                    return Poll::Ready(Ok(()));
                }
                end.reader = Some(context.waker().clone());
                Poll::Pending
            });
            poll.unwrap_or_else(|| Poll::Ready(Err(io::ErrorKind::ConnectionRefused.into())))
        };
        poll_fn(poll_connected).await?;
        Ok(stream)
    }

    /// Does nothing, because simulated segments are never delayed for coalescing.
    pub fn set_nodelay(&self, _: bool) -> io::Result<()> {
        Ok(())
    }

    /// Resolves when a read would not wait.
    ///
    /// # Errors
    /// Never fails. The next read reports any error.
    pub async fn readable(&self) -> io::Result<()> {
        let waits = |end: &mut Socket, context: &mut Context<'_>| {
            if end.is_reset || end.has_received_fin || !end.arrived.is_empty() {
                return Poll::Ready(Ok(()));
            }
            end.reader = Some(context.waker().clone());
            Poll::Pending
        };
        poll_fn(|context| self.0.end(|end| waits(end, context)).unwrap_or(Poll::Ready(Ok(())))).await
    }

    /// Splits the stream into a read half and a write half that share the socket.
    pub fn into_split(self) -> (OwnedReadHalf, OwnedWriteHalf) {
        let handle = Arc::new(self.0);
        (OwnedReadHalf(handle.clone()), OwnedWriteHalf(handle))
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.0.poll_read(context, buffer)
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.0.poll_write(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.poll_write(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.finish();
        Poll::Ready(Ok(()))
    }
}

/// The read half of a stream.
#[derive(Debug)]
pub struct OwnedReadHalf(Arc<SocketHandle>);

impl AsyncRead for OwnedReadHalf {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.0.poll_read(context, buffer)
    }
}

/// The write half of a stream.
#[derive(Debug)]
pub struct OwnedWriteHalf(Arc<SocketHandle>);

impl AsyncWrite for OwnedWriteHalf {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.0.poll_write(context, &[IoSlice::new(bytes)])
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.finish();
        Poll::Ready(Ok(()))
    }
}

impl Drop for OwnedWriteHalf {
    fn drop(&mut self) {
        self.0.finish();
    }
}
