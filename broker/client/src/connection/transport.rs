//! The I/O task of a connection. It writes request frames and passes each response to the oldest pending call.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use milena_protocol::{Segment, frames};
use milena_sync::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::Instant;

use super::CloseSignal;
use crate::security::explain_tls_error;

/// Limit on the first allocation for a response. Twice the size of the previous response is the limit if that is more. Responses
/// on one connection have similar sizes, so most fit without reallocation.
const READ_CHUNK_BYTES: usize = 16 * 1024;

/// A request to write.
pub(super) struct Call {
    pub(super) frame: Vec<Segment>,
    /// `None` if the request has no response.
    pub(super) reply: Option<Reply>,
}

/// A call that is waiting for its response.
pub(super) struct Reply {
    pub(super) correlation_id: i32,
    pub(super) sender: oneshot::Sender<Bytes>,
    pub(super) deadline: Option<Instant>,
    /// Held until the response arrives, even if the caller has cancelled, because the request is still in flight.
    pub(super) _permit: OwnedSemaphorePermit,
}

/// A queue of the calls whose requests were sent, oldest first. Each call holds an in-flight permit, which bounds the queue.
#[derive(Default)]
pub(super) struct PendingCalls(Mutex<VecDeque<Reply>>);

impl PendingCalls {
    fn push(&self, reply: Reply) {
        self.0.lock().push_back(reply);
    }

    fn pop(&self) -> Option<Reply> {
        self.0.lock().pop_front()
    }

    /// Returns true if the oldest call has timed out after its caller has stopped waiting.
    pub(super) fn has_expired_call(&self) -> bool {
        let is_expired =
            |it: &Reply| it.sender.is_closed() && it.deadline.is_some_and(|at| at <= Instant::now());
        self.0.lock().front().is_some_and(is_expired)
    }
}

/// Runs until the last handle is dropped, the peer closes the connection, or an error occurs. Pending calls then fail.
pub(super) async fn run(
    reader: impl AsyncRead + Unpin,
    writer: impl AsyncWrite + Unpin,
    mut queue: mpsc::Receiver<Call>,
    response_bytes_max: usize,
    end: Arc<CloseSignal>,
    waiting: Arc<PendingCalls>,
) {
    let reason = tokio::select! {
        () = end.requested.notified() => "close was requested".to_owned(),
        result = write(writer, &mut queue, &waiting) => describe(result, "all handles were dropped"),
        result = read(reader, &waiting, response_bytes_max) => describe(result, "the peer closed it"),
    };
    // Record the reason before the pending calls are dropped, so that their callers can read it.
    end.finish(reason);
}

fn describe(result: io::Result<()>, clean_reason: &str) -> String {
    result.map_or_else(|error| explain_tls_error(error).to_string(), |()| clean_reason.to_owned())
}

async fn write(
    mut writer: impl AsyncWrite + Unpin,
    queue: &mut mpsc::Receiver<Call>,
    waiting: &PendingCalls,
) -> io::Result<()> {
    while let Some(Call { frame, reply }) = queue.recv().await {
        if let Some(reply) = reply {
            waiting.push(reply);
        }
        for segment in frame {
            writer.write_all(&segment.into_bytes()?).await?;
        }
        // TLS may buffer the last bytes.
        writer.flush().await?;
    }
    Ok(())
}

async fn read(
    reader: impl AsyncRead + Unpin,
    waiting: &PendingCalls,
    response_bytes_max: usize,
) -> io::Result<()> {
    let mut reader = BufReader::new(reader);
    let mut chunk_bytes = READ_CHUNK_BYTES;
    while let Some(frame) = read_frame(&mut reader, response_bytes_max, chunk_bytes).await? {
        chunk_bytes = frame.len().saturating_mul(2).max(READ_CHUNK_BYTES);
        let correlation_id = frames::correlation_id(&frame).map_err(invalid)?;
        let reply = waiting.pop().ok_or_else(|| invalid("received a response without a pending request"))?;
        if reply.correlation_id != correlation_id {
            return Err(invalid(format!(
                "received correlation id {correlation_id}, expected {}",
                reply.correlation_id
            )));
        }
        // The caller may have cancelled, which is not an error.
        reply.sender.send(frame).ok();
    }
    Ok(())
}

/// Reads one frame. Returns `None` on EOF between frames. The buffer grows with the bytes received, not with the announced size:
/// each step adds `chunk_bytes` or doubles the buffer, whichever is more.
async fn read_frame(
    reader: &mut BufReader<impl AsyncRead + Unpin>,
    response_bytes_max: usize,
    chunk_bytes: usize,
) -> io::Result<Option<Bytes>> {
    let size = match reader.read_i32().await {
        Ok(size) => size,
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error),
    };
    let size = usize::try_from(size).ok().filter(|size| *size <= response_bytes_max);
    let size = size.ok_or_else(|| invalid("the response size is negative or exceeds the limit"))?;
    let mut frame = BytesMut::new();
    let mut rest = reader.take(size as u64);
    while frame.len() < size {
        if frame.len() == frame.capacity() {
            frame.reserve((size - frame.len()).min(chunk_bytes.max(frame.len())));
        }
        if rest.read_buf(&mut frame).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(Some(frame.freeze()))
}

fn invalid(reason: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}
