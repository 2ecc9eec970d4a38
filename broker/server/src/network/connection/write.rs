//! Writes one response without intermediate copies: byte segments with `writev`, file segments with `sendfile`. Small file
//! segments are copied, so that they are sent together with the adjacent bytes. This saves a system call and a packet. With TLS,
//! all file segments are copied, [`CACHED_BYTES_MAX`] at a time.
//!
//! The handler has loaded the file segments into the page cache, but pages can be evicted before they are sent. A segment is
//! therefore tested again, and a reader thread of its directory copies the parts that are missing. If that directory stalls, the
//! write fails, because a part of the response may already be sent.
//!
//! [`WriteTimeouts`] limits the wait for a peer that does not read.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes};
use milena_protocol::{FileSlice, Segment};
use milena_storage::disk::page_cache;
use tokio::io::AsyncWrite;
use tokio::time::{Instant, timeout};

use super::in_flight::Outgoing;
use super::io_budget::{IoLimits, IoTimeBudget, OVER_BUDGET, UNDER_PRESSURE};
use crate::disk_io::DiskIo;
use crate::memory::{Charge, Purpose};
use crate::runtime::net::{Stream, TcpStream, UNSENT_BYTES_MAX, poll_send_file};

/// Maximum number of byte segments in one `writev` call.
const SLICES_PER_WRITE_MAX: usize = 64;

/// A file segment of at most this many bytes is copied instead of sent with `sendfile`. One write copies at most
/// [`COPIED_BYTES_MAX`] bytes in total.
const COPIED_SLICE_BYTES_MAX: u64 = 16 * 1024;
const COPIED_BYTES_MAX: u64 = 64 * 1024;

/// Maximum number of bytes that are copied at a time from the page cache, and by a reader thread.
const CACHED_BYTES_MAX: u64 = 64 * 1024;
const UNCACHED_BYTES_MAX: u64 = 256 * 1024;
const _: () = assert!(COPIED_SLICE_BYTES_MAX <= CACHED_BYTES_MAX && CACHED_BYTES_MAX <= UNCACHED_BYTES_MAX);

/// Other tasks may run after a file segment has been copied for this long.
const BUSY_TIME_MAX: Duration = Duration::from_micros(250);

/// One test of the page cache covers at most this many bytes, and is repeated if the peer takes this long to read them.
const TESTED_BYTES_MAX: u64 = 1024 * 1024;
const TEST_AGE_MAX: Duration = Duration::from_millis(20);

/// Under memory pressure, stricter write timeouts apply only to connections whose responses hold more than this many bytes.
const EXEMPT_BYTES_MAX: usize = 16 * 1024;

/// The part of a response that is in the socket or in a copy at one time.
const TRANSFER_BYTES_MAX: usize = UNSENT_BYTES_MAX as usize + 2 * CACHED_BYTES_MAX as usize;

/// Limits how long a peer may take to read a response.
struct WriteTimeouts<'a> {
    budget: IoTimeBudget,
    limits: IoLimits,
    /// The memory of the response, and that of its transfer from files.
    charges: [&'a Charge; 2],
}

impl<'a> WriteTimeouts<'a> {
    /// `limits` apply while no other request waits for the memory.
    fn new(limits: IoLimits, charges: [&'a Charge; 2]) -> Self {
        Self { budget: IoTimeBudget::new(limits), limits, charges }
    }

    fn current_limits(&self) -> IoLimits {
        let [response, transfer] = self.charges;
        let (account, is_large) = (&response.account, response.bytes() > EXEMPT_BYTES_MAX);
        let pool = account.pool(Purpose::Responses);
        let is_limited = is_large && account.budget().limit().is_some() && !account.is_node();
        // Many requests can start before the first response is charged.
        if is_limited && response.is_scarce() && pool.used() > 2 * pool.limit + response.bytes() {
            return OVER_BUDGET;
        }
        let is_awaited = is_large && response.is_awaited() || !transfer.is_empty() && transfer.is_awaited();
        if is_awaited { UNDER_PRESSURE } else { self.limits }
    }

    /// Performs one write within the time budget. Returns the number of bytes written.
    async fn step(
        &mut self,
        mut write: impl FnMut(&mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> io::Result<usize> {
        loop {
            let limits = self.current_limits();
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

/// Writes all of `response`, and the responses that have joined it.
pub(super) async fn response(
    stream: &mut Stream,
    Outgoing { response, joined, charge }: Outgoing,
    disks: &DiskIo,
    limits: IoLimits,
) -> io::Result<()> {
    let (mut transfer, file_bytes) =
        (charge.account.charge(Purpose::Transfers, 0), response.len() - response.bytes_in_memory());
    if file_bytes > EXEMPT_BYTES_MAX {
        transfer.grow(file_bytes.min(TRANSFER_BYTES_MAX)).await;
    }
    let mut timeouts = WriteTimeouts::new(limits, [&charge, &transfer]);
    let mut copied = 0;
    let mut run = VecDeque::new();
    for segment in response.into_segments().into_iter().chain(joined) {
        match segment {
            Segment::Bytes(bytes) => run.push_back(bytes),
            Segment::File(slice) if slice.len <= COPIED_SLICE_BYTES_MAX => {
                if copied + slice.len > COPIED_BYTES_MAX {
                    write_run(stream, &mut run, &mut timeouts).await?;
                    copied = 0;
                }
                copied += slice.len;
                run.push_back(copy_prefix(&slice, disks).await?);
            }
            Segment::File(slice) => {
                write_run(stream, &mut run, &mut timeouts).await?;
                write_file(stream, slice, disks, &mut timeouts).await?;
            }
        }
    }
    write_run(stream, &mut run, &mut timeouts).await?;
    if let Stream::Tls(stream) = stream {
        let flushed = |context: &mut Context<'_>| Pin::new(&mut *stream).poll_flush(context).map_ok(|()| 0);
        timeouts.step(flushed).await?;
    }
    Ok(())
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

/// Copies at least one byte from the start of `slice`, and the whole slice if it is small.
async fn copy_prefix(slice: &FileSlice, disks: &DiskIo) -> io::Result<Bytes> {
    match page_cache::copy(&slice.prefix(CACHED_BYTES_MAX)) {
        Some(bytes) => Ok(bytes),
        None => disks.dir_of(slice).copy(slice.prefix(UNCACHED_BYTES_MAX)).await,
    }
}

/// Fails if the file was truncated. The frame size was already sent, so the peer would otherwise wait for the rest.
async fn write_file(
    stream: &mut Stream,
    mut rest: FileSlice,
    disks: &DiskIo,
    timeouts: &mut WriteTimeouts<'_>,
) -> io::Result<()> {
    if let Stream::Plain(stream) = stream {
        send_cached(stream, &mut rest, timeouts).await?;
    }
    let mut yielded_at = Instant::now();
    while rest.len > 0 {
        let bytes = copy_prefix(&rest, disks).await?;
        rest.advance(bytes.len() as u64);
        write_run(stream, &mut VecDeque::from([bytes]), timeouts).await?;
        // Encrypting a whole response for a fast peer would delay the other connections of this thread by milliseconds.
        if rest.len > 0 && yielded_at.elapsed() >= BUSY_TIME_MAX {
            tokio::task::yield_now().await;
            yielded_at = Instant::now();
        }
    }
    Ok(())
}

/// Sends bytes from the start of `rest` with `sendfile` and removes them, until a part is not cached or the file ends.
async fn send_cached(
    stream: &TcpStream,
    rest: &mut FileSlice,
    timeouts: &mut WriteTimeouts<'_>,
) -> io::Result<()> {
    let (mut tested, mut tested_at) = (rest.prefix(0), Instant::now());
    while rest.len > 0 {
        let send = |context: &mut Context<'_>| {
            let is_readable = if tested.len == 0 || tested_at.elapsed() >= TEST_AGE_MAX {
                (tested, tested_at) = (rest.prefix(TESTED_BYTES_MAX), Instant::now());
                page_cache::is_cached(&tested)
            } else {
                // On XFS, `sendfile` waits for a running write to the file, which may wait for the disk. This read fails instead.
                page_cache::copy(&tested.prefix(1)).is_some()
            };
            if !is_readable {
                return Poll::Ready(Ok(0));
            }
            let (mut position, count) = (tested.position, usize::try_from(tested.len).unwrap_or(usize::MAX));
            poll_send_file(stream, context, &tested, &mut position, count)
        };
        let sent = timeouts.step(send).await? as u64;
        if sent == 0 {
            break;
        }
        tested.advance(sent);
        rest.advance(sent);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::memory::Account;

    const RELAXED: IoLimits = IoLimits { pause_max: Duration::from_secs(600), bytes_per_second_min: 1 };

    /// Runs a write that never makes progress. Returns the elapsed time if it fails within the test's time limit.
    async fn stalled(account: &Account, held_bytes: usize) -> Option<Duration> {
        let charges = [account.charge(Purpose::Responses, held_bytes), account.charge(Purpose::Transfers, 0)];
        let mut timeouts = WriteTimeouts::new(RELAXED, charges.each_ref());
        let started = Instant::now();
        let end =
            timeout(UNDER_PRESSURE.pause_max + Duration::from_millis(500), timeouts.step(|_| Poll::Pending))
                .await;
        end.is_ok_and(|written| written.is_err()).then(|| started.elapsed())
    }

    #[cfg(not(feature = "simulation"))]
    #[tokio::test]
    async fn evicted_slice_is_sent_and_truncated_slice_fails() {
        use std::os::unix::fs::FileExt as _;

        use tokio::io::AsyncReadExt as _;

        let contents: Vec<u8> = (0..=250).cycle().take(3_000_000).collect();
        let file = Arc::new(tempfile::tempfile().unwrap());
        file.write_all_at(&contents, 0).unwrap();
        file.sync_data().unwrap();
        rustix::fs::fadvise(&*file, 2 * TESTED_BYTES_MAX, None, rustix::fs::Advice::DontNeed).unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut peer = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let send = async {
            let mut stream = Stream::Plain(listener.accept().await.unwrap().0);
            let (none, disks) = (Account::default().charge(Purpose::Transfers, 0), DiskIo::default());
            let mut timeouts = WriteTimeouts::new(RELAXED, [&none; 2]);
            let slice = FileSlice { file, position: 1, len: 2_999_999 };
            write_file(&mut stream, slice.clone(), &disks, &mut timeouts).await.unwrap();
            write_file(&mut stream, FileSlice { position: 3_000_000, ..slice }, &disks, &mut timeouts).await
        };
        let mut received = Vec::new();
        let (truncated, read) = tokio::join!(send, peer.read_to_end(&mut received));
        assert_eq!(truncated.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        assert_eq!(read.unwrap(), 2_999_999);
        assert!(contents.ends_with(&received));
    }

    #[tokio::test]
    async fn slow_reader_is_disconnected_sooner_under_memory_pressure() {
        let [full, free] = [(); 2].map(|()| Account::default().of_client("a".to_owned()));
        let mut waiting = Box::pin(full.wait_for_room(Purpose::Responses, 1 << 30, false));
        assert!(futures::poll!(&mut waiting).is_pending());
        let (large, small, no_pressure) =
            tokio::join!(stalled(&full, 100_000), stalled(&full, EXEMPT_BYTES_MAX), stalled(&free, 100_000));
        assert!(large.is_some_and(|elapsed| elapsed >= UNDER_PRESSURE.pause_max));
        assert_eq!(small, None, "small responses are exempt");
        assert_eq!(no_pressure, None, "there is no memory pressure");
    }
}
