//! Writes one response without intermediate copies: byte segments with `writev`, file segments with `sendfile`. Small file
//! segments are copied, so that they are sent together with the adjacent bytes. This saves a system call and a packet. With TLS,
//! all file segments are copied, [`ENCRYPTED_BYTES_MAX`] at a time.
//!
//! `sendfile` moves pages from the page cache to the socket. If a page is not resident, this worker blocks while the kernel reads
//! it. Read-ahead keeps that wait short for the sequential reads of consumers.
//!
//! [`WriteTimeouts`] limits the wait for a peer that does not read.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use milena_protocol::{Encoder, FileSlice, Segment};
use tokio::io::AsyncWrite;
use tokio::time::{Instant, timeout};

use super::io_budget::{IoLimits, IoTimeBudget, UNDER_PRESSURE};
use crate::request::memory::ResponseMemory;
use crate::runtime::net::{Stream, TcpStream, poll_send_file};

/// Maximum number of byte segments in one `writev` call.
const SLICES_PER_WRITE_MAX: usize = 64;

/// A file segment of at most this many bytes is copied instead of sent with `sendfile`. One write copies at most
/// [`COPIED_BYTES_MAX`] bytes in total.
const COPIED_SLICE_BYTES_MAX: u64 = 16 * 1024;
const COPIED_BYTES_MAX: u64 = 64 * 1024;

/// Maximum number of bytes that are read from a file at a time for encryption.
const ENCRYPTED_BYTES_MAX: u64 = 64 * 1024;

/// Under memory pressure, stricter write timeouts apply only to connections whose responses hold more than this many bytes.
const EXEMPT_BYTES_MAX: usize = 16 * 1024;

/// Limits how long a peer may take to read a response.
pub(super) struct WriteTimeouts<'a> {
    budget: IoTimeBudget,
    limits: IoLimits,
    /// The memory pool to check for pressure. `None` if this connection holds too little memory to matter.
    memory: Option<&'a ResponseMemory>,
}

impl<'a> WriteTimeouts<'a> {
    /// Creates the timeouts for a connection whose responses hold `held_bytes`. `limits` apply while there is no memory pressure.
    pub(super) fn new(limits: IoLimits, memory: &'a ResponseMemory, held_bytes: usize) -> Self {
        let memory = (held_bytes > EXEMPT_BYTES_MAX).then_some(memory);
        Self { budget: IoTimeBudget::new(limits), limits, memory }
    }

    /// Performs one write within the time budget. Returns the number of bytes written.
    async fn step(
        &mut self,
        mut write: impl FnMut(&mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> io::Result<usize> {
        loop {
            let is_under_pressure = self.memory.is_some_and(ResponseMemory::is_full);
            let limits = if is_under_pressure { UNDER_PRESSURE } else { self.limits };
            let Some(wait) = self.budget.wait(limits) else {
                return Err(io::Error::new(io::ErrorKind::WouldBlock, "peer does not read its responses"));
            };
            let started = Instant::now();
            let written = timeout(wait, poll_fn(&mut write)).await;
            let bytes = written.as_ref().map_or(0, |written| *written.as_ref().unwrap_or(&0));
            self.budget.record_transfer(started.elapsed(), bytes, limits);
            if let Ok(written) = written {
                return written;
            }
        }
    }
}

/// Writes all of `response` and returns the number of bytes written.
pub(super) async fn response(
    stream: &mut Stream,
    response: Encoder,
    mut timeouts: WriteTimeouts<'_>,
) -> io::Result<usize> {
    let (mut written, mut copied) = (0, 0);
    let mut run = VecDeque::new();
    for segment in response.into_segments() {
        match segment {
            Segment::Bytes(bytes) => {
                written += bytes.len();
                run.push_back(bytes);
            }
            Segment::File(slice) if slice.len <= COPIED_SLICE_BYTES_MAX => {
                if copied + slice.len > COPIED_BYTES_MAX {
                    write_run(stream, &mut run, &mut timeouts).await?;
                    copied = 0;
                }
                written += usize::try_from(slice.len).unwrap_or(usize::MAX);
                copied += slice.len;
                run.push_back(slice.read()?);
            }
            Segment::File(slice) => {
                write_run(stream, &mut run, &mut timeouts).await?;
                written += usize::try_from(slice.len).unwrap_or(usize::MAX);
                match stream {
                    Stream::Plain(stream) => send_file(stream, slice, &mut timeouts).await?,
                    Stream::Tls(_) => encrypt_file(stream, &slice, &mut timeouts).await?,
                }
            }
        }
    }
    write_run(stream, &mut run, &mut timeouts).await?;
    if let Stream::Tls(stream) = stream {
        let flushed = |context: &mut Context<'_>| Pin::new(&mut *stream).poll_flush(context).map_ok(|()| 0);
        timeouts.step(flushed).await?;
    }
    Ok(written)
}

async fn write_run(
    stream: &mut Stream,
    run: &mut VecDeque<Bytes>,
    timeouts: &mut WriteTimeouts<'_>,
) -> io::Result<()> {
    while !run.is_empty() {
        let slices: Vec<IoSlice<'_>> =
            run.iter().take(SLICES_PER_WRITE_MAX).map(|bytes| IoSlice::new(bytes)).collect();
        let mut taken =
            timeouts.step(|context| Pin::new(&mut *stream).poll_write_vectored(context, &slices)).await?;
        while let Some(first) = run.front_mut() {
            if first.len() > taken {
                first.advance(taken);
                break;
            }
            taken -= first.len();
            run.pop_front();
        }
        if taken == 0 && run.front().is_some_and(Bytes::is_empty) {
            run.pop_front();
        }
    }
    Ok(())
}

async fn encrypt_file(
    stream: &mut Stream,
    slice: &FileSlice,
    timeouts: &mut WriteTimeouts<'_>,
) -> io::Result<()> {
    let mut position = slice.position;
    let end = slice.position + slice.len;
    while position < end {
        let len = (end - position).min(ENCRYPTED_BYTES_MAX);
        let piece = FileSlice { file: slice.file.clone(), position, len };
        write_run(stream, &mut VecDeque::from([piece.read()?]), timeouts).await?;
        position += len;
    }
    Ok(())
}

async fn send_file(stream: &TcpStream, slice: FileSlice, timeouts: &mut WriteTimeouts<'_>) -> io::Result<()> {
    let mut position = slice.position;
    let end = slice.position + slice.len;
    while position < end {
        let count = usize::try_from(end - position).unwrap_or(usize::MAX);
        let sent = timeouts.step(|context| poll_send_file(stream, context, &slice, &mut position, count));
        // The frame size was already sent, so fail instead of letting the peer wait for the rest.
        if sent.await? == 0 {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "cannot send records: the log segment is shorter than expected",
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;

    const RELAXED: IoLimits = IoLimits { pause_max: Duration::from_secs(600), bytes_per_second_min: 1 };

    /// Runs a write that never makes progress. Returns the elapsed time if it fails within the test's time limit.
    async fn stalled(memory: &Arc<ResponseMemory>, held_bytes: usize) -> Option<Duration> {
        let mut timeouts = WriteTimeouts::new(RELAXED, memory, held_bytes);
        let started = Instant::now();
        let end =
            timeout(UNDER_PRESSURE.pause_max + Duration::from_millis(500), timeouts.step(|_| Poll::Pending))
                .await;
        end.is_ok_and(|written| written.is_err()).then(|| started.elapsed())
    }

    #[tokio::test]
    async fn slow_reader_is_disconnected_sooner_under_memory_pressure() {
        let (full, free) = (ResponseMemory::new(100_000), ResponseMemory::new(100_001));
        let _held = [&full, &free].map(|memory| memory.charge(100_000));
        let (large, small, no_pressure) =
            tokio::join!(stalled(&full, 100_000), stalled(&full, EXEMPT_BYTES_MAX), stalled(&free, 100_000));
        assert!(large.is_some_and(|elapsed| elapsed >= UNDER_PRESSURE.pause_max));
        assert_eq!(small, None, "small responses are exempt");
        assert_eq!(no_pressure, None, "there is no memory pressure");
    }
}
