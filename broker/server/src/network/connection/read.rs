//! Reads the frames of a connection within the memory budget.
//!
//! Small frames arrive in a read buffer, which an idle connection does not hold. If its pool is full, the buffer shrinks to
//! [`FREE_BYTES_MAX`], so that small requests never wait. A frame that exceeds the buffer waits for memory of its own. A length
//! prefix alone reserves nothing.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use milena_protocol::DecodeError;
use milena_protocol::frames::{self, RequestFrame};
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, timeout};

use super::in_flight::front_if_any;
use super::io_budget::{ARRIVAL, IoTimeBudget, UNDER_PRESSURE};
use super::{Connection, authentication};
use crate::memory::{Account, Charge, Purpose};
use crate::request::Close;
use crate::request::session::AuthState;
use crate::runtime::net::Stream;

/// The size of a read buffer that the charge of the connection covers.
const FREE_BYTES_MAX: usize = 512;
/// A frame up to this size is charged at once, so that it never waits while it holds memory. It fits a batch of the default limit.
const WHOLE_FRAME_BYTES_MAX: usize = 1088 * 1024;
/// Maximum size of a request header. The client id can have half of it.
const HEADER_BYTES_MAX: usize = 64 * 1024;
/// Number of bytes by which the read buffer grows at a time, until the client has sent a larger frame.
const READ_CHUNK_BYTES: usize = 16 * 1024;
/// If the previous frame was larger than [`READ_CHUNK_BYTES`], the read buffer grows by the size of that frame, up to this limit.
/// A client's frames have similar sizes, so most arrive in one read, in a buffer that is just large enough.
const READ_AHEAD_BYTES_MAX: usize = 128 * 1024;
/// The buffer grows by this much more than the previous frame. A read that leaves space shows that the socket is empty, which
/// saves another read and its buffer.
const SPARE_BYTES: usize = 1024;
/// A frame needs memory of its own after more than this many of its bytes have arrived.
const BUFFERED_FRAME_BYTES_MAX: usize = 64 * 1024;
/// Frames up to this size are copied, so that a waiting request does not keep the whole read buffer alive.
const COPIED_FRAME_BYTES_MAX: usize = READ_CHUNK_BYTES / 8;

/// The first bytes of a TLS handshake.
const TLS_HANDSHAKE: [u8; 2] = [0x16, 3];

#[derive(Default)]
pub(super) struct ReadBuffer {
    pub(super) bytes: BytesMut,
    charge: Option<Charge>,
    /// Size of the last whole frame, its prefix included.
    last_frame_bytes: usize,
}

impl ReadBuffer {
    /// Reserves space for up to `missing` bytes. Returns false if the buffer is full and may not grow.
    fn reserve(&mut self, account: &Account, missing: usize) -> bool {
        let room =
            missing.min((self.last_frame_bytes + SPARE_BYTES).clamp(READ_CHUNK_BYTES, READ_AHEAD_BYTES_MAX));
        let (len, held) = (self.bytes.len(), self.charge.as_ref().map_or(0, Charge::bytes));
        if account.has_room(Purpose::ReadBuffers, (len + room).saturating_sub(held)) {
            self.bytes.reserve(room);
            self.charge = Some(account.charge(Purpose::ReadBuffers, held.max(self.bytes.capacity())));
        } else {
            self.bytes.reserve(FREE_BYTES_MAX.saturating_sub(len));
        }
        self.bytes.capacity() > len
    }

    /// Reads once, and reserves space only when the stream is readable. Cancel safe.
    pub(super) async fn read(&mut self, stream: &mut Stream, account: &Account) -> std::io::Result<usize> {
        if self.bytes.capacity() == self.bytes.len() {
            stream.readable().await?;
            self.reserve(account, usize::MAX);
        }
        stream.read_buf(&mut self.bytes).await
    }
}

/// Parses the header of a request.
pub(super) fn parse_request(frame: &Bytes) -> Result<RequestFrame, DecodeError> {
    let end = frame.len().min(HEADER_BYTES_MAX);
    let request = frames::parse_request(frame.slice(..end))?;
    Ok(RequestFrame { body: frame.slice(end - request.body.len()..), ..request })
}

impl Connection<'_> {
    /// Removes a complete frame from the buffer. If there is none, reserves space for the next read.
    pub(super) async fn next_frame(&mut self) -> Result<Option<(Bytes, Option<Charge>)>, Close> {
        let Some(prefix) = self.buffer.bytes.first_chunk::<4>() else {
            if self.buffer.bytes.is_empty() {
                (self.buffer.bytes, self.buffer.charge) = (BytesMut::new(), None);
            }
            return Ok(None);
        };
        let declared = i32::from_be_bytes(*prefix);
        let bytes_max = match self.requires_authentication {
            true => authentication::frame_bytes_max(
                &self.origin.session,
                &self.broker.config.properties,
                self.frame_bytes_max,
            ),
            false => self.frame_bytes_max,
        };
        let length =
            usize::try_from(declared).ok().filter(|length| *length <= bytes_max).ok_or_else(|| {
                let is_tls = prefix.starts_with(&TLS_HANDSHAKE) && matches!(self.stream, Stream::Plain(_));
                Close::with_reason(if is_tls {
                    "the client uses TLS, but this listener is plaintext".to_owned()
                } else {
                    format!("request of {declared} bytes is outside the allowed range of 0 to {bytes_max}")
                })
            })?;
        let budget_bytes = self.account.budget().frame();
        if length > budget_bytes && !self.account.is_node() {
            let reason = format!(
                "request of {length} bytes exceeds the memory budget of {budget_bytes} bytes for one frame"
            );
            return Err(Close::with_reason(reason));
        }
        let (arrived, mut charge) = (self.buffer.bytes.len(), None);
        if arrived < 4 + length {
            if arrived <= BUFFERED_FRAME_BYTES_MAX && self.buffer.reserve(&self.account, 4 + length - arrived)
            {
                return Ok(None);
            }
            charge = Some(Box::pin(self.receive_charged(length)).await?).filter(|it| !it.is_empty());
        }
        self.buffer.last_frame_bytes = 4 + length;
        self.slot.active();
        self.buffer.bytes.advance(4);
        let frame = self.buffer.bytes.split_to(length);
        let is_small = frame.len() <= COPIED_FRAME_BYTES_MAX;
        if self.buffer.bytes.is_empty() {
            (self.buffer.bytes, self.buffer.charge) = (BytesMut::new(), None);
        }
        Ok(Some((if is_small { Bytes::copy_from_slice(&frame) } else { frame.freeze() }, charge)))
    }

    /// Receives the rest of a large frame and charges the buffer growth to the request memory. Requests in flight are completed
    /// first, because this frame may need the memory that they hold.
    async fn receive_charged(&mut self, length: usize) -> Result<Charge, Close> {
        while let Some(completed) = front_if_any(&mut self.in_flight, &self.account).await {
            self.respond(completed).await?;
        }
        let is_ready = self.origin.session.auth_state() == AuthState::Ready;
        let mut charge = self.account.charge(if is_ready { Purpose::Requests } else { Purpose::Logins }, 0);
        let mut budget = IoTimeBudget::new(ARRIVAL);
        while self.buffer.bytes.len() < 4 + length {
            let missing = 4 + length - self.buffer.bytes.len();
            if self.buffer.bytes.capacity() == self.buffer.bytes.len() {
                // The buffer of a larger frame doubles, so a client that stops sending holds at most twice what it has sent.
                let arrived = self.buffer.bytes.len();
                let room = if length <= WHOLE_FRAME_BYTES_MAX { missing } else { missing.min(arrived) };
                charge.grow(if charge.is_empty() { arrived + room } else { room }).await;
                self.buffer.bytes.reserve(room);
                self.buffer.charge = None;
            }
            if self.receive(length, &charge, &mut budget).await? == 0 {
                return Err(Close::with_reason(format!(
                    "stream ended with {missing} bytes of a frame missing"
                )));
            }
            self.read_at = Instant::now();
        }
        Ok(charge)
    }

    /// Reads once, and never past the end of the frame. If the buffer also held a byte of the next frame, the large buffer could
    /// not be freed after this request. Only the time spent waiting for the client counts against the budget, not the wait for
    /// memory.
    async fn receive(
        &mut self,
        length: usize,
        charge: &Charge,
        budget: &mut IoTimeBudget,
    ) -> Result<usize, Close> {
        loop {
            let limits = if charge.is_awaited() { UNDER_PRESSURE } else { ARRIVAL };
            let Some(wait) = budget.wait(limits) else {
                return Err(Close::with_reason(format!("frame of {length} bytes took too long to arrive")));
            };
            let started = Instant::now();
            let missing = 4 + length - self.buffer.bytes.len();
            let mut rest = (&mut self.buffer.bytes).limit(missing);
            let read = timeout(wait, self.stream.read_buf(&mut rest)).await;
            let bytes = read.as_ref().map_or(0, |read| *read.as_ref().unwrap_or(&0));
            budget.record_transfer(started.elapsed(), bytes, limits);
            if let Ok(read) = read {
                return read.map_err(Close::from_io);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_of_the_previous_size_does_not_fill_the_buffer() {
        let capacity = |last_frame_bytes, missing| {
            let mut buffer = ReadBuffer { last_frame_bytes, ..ReadBuffer::default() };
            assert!(buffer.reserve(&Account::default(), missing));
            buffer.bytes.capacity()
        };
        assert!(capacity(33_000, usize::MAX) > 33_000);
        assert_eq!(capacity(33_000, 20_000), 20_000, "the rest of a frame needs no spare bytes");
        assert_eq!(capacity(1 << 20, usize::MAX), READ_AHEAD_BYTES_MAX);
    }
}
