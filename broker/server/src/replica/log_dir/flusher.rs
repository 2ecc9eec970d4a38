//! Group commit: makes the appends of all waiting partitions of a log directory durable with one sync of its [`Wal`].
//!
//! One thread commits the waiting requests, and repeats that for the requests that arrived in the meantime. Logs that cannot use
//! the WAL are synced directly by other threads, so that they do not delay the next commit. A partition has at most one
//! request as leader and one for each fetch in flight.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use milena_storage::{Log, StorageError, Wal};
use milena_sync::Mutex;
use tokio::sync::oneshot;

use super::{Failure, LogDir};
use crate::disk_io::Pool;
use crate::runtime::clock::now;
use crate::runtime::task;

/// The size of the WAL file. It is small in tests, so that they reuse its halves.
const WAL_BYTES: usize = match (cfg!(test), cfg!(feature = "simulation")) {
    (true, _) => 2 << 10,
    (false, true) => 16 << 10,
    (false, false) => 8 << 20,
};
/// Maximum number of threads that sync single logs of one directory.
const DIRECT_SYNCS_MAX: usize = 16;
/// If requests arrived during a commit for a fetcher, the next commit waits for the same duration, up to this limit. The fetchers
/// that were just answered can then share it. Without fetchers, the wait would only lower the rate of pipelined producers.
const COMMIT_DELAY_MAX: Duration = Duration::from_micros(500);
/// The pause after a failed maintenance of the WAL, for example on a full disk.
const MAINTENANCE_BACKOFF_MS: i64 = 10_000;

/// The WAL of a log directory, and the requests that wait for it.
#[derive(derive_more::Debug)]
#[debug("Flusher")]
pub(crate) struct Flusher {
    pub(crate) wal: Wal,
    /// `None` unless a thread is committing.
    waiting: Mutex<Option<Vec<SyncRequest>>>,
    direct_syncs: Arc<Pool>,
    /// The earliest time of the next maintenance, or `i64::MAX` while one runs.
    maintains_at: AtomicI64,
}

/// A partition, as the flusher uses it.
pub(crate) trait SyncTarget: Send + Sync {
    fn current_log(&self) -> Arc<Log>;
    /// Syncs the log's own files, if the WAL cannot make it durable. Blocks.
    fn sync_directly(&self) -> Result<(), Failure>;
    fn end_sync(self: Arc<Self>, waiter: Waiter, synced: Result<(), Failure>);
}

struct SyncRequest {
    partition: Arc<dyn SyncTarget>,
    waiter: Waiter,
}

/// The receiver of the result of a sync.
pub(crate) enum Waiter {
    /// The leader's appends, which watch the published state.
    Appends,
    Fetcher(oneshot::Sender<Result<(), Failure>>),
}

impl Flusher {
    pub(crate) fn new(dir: &Path) -> Self {
        Self {
            wal: Wal::new(dir, WAL_BYTES),
            waiting: Mutex::default(),
            direct_syncs: Pool::new("log flush", DIRECT_SYNCS_MAX),
            maintains_at: AtomicI64::new(0),
        }
    }

    /// Takes the waiting requests. If there are none, the calling thread must stop committing.
    fn next_group(&self) -> Option<Vec<SyncRequest>> {
        let mut waiting = self.waiting.lock();
        debug_assert!(waiting.is_some(), "only the committing thread takes requests");
        let group = waiting.take().filter(|group| !group.is_empty())?;
        *waiting = Some(Vec::new());
        Some(group)
    }
}

impl LogDir {
    /// Queues a sync of all earlier appends to `partition`. Never blocks.
    pub(crate) fn request_sync(self: Arc<Self>, partition: Arc<dyn SyncTarget>, waiter: Waiter) {
        // A test without a runtime calls `commit_now` instead.
        if cfg!(test) && tokio::runtime::Handle::try_current().is_err() {
            return;
        }
        let mut waiting = self.flusher.waiting.lock();
        let was_idle = waiting.is_none();
        waiting.get_or_insert_default().push(SyncRequest { partition, waiter });
        drop(waiting);
        if was_idle {
            // The other appends of the same request or fetch then share the sync.
            let commit = task::report_panic("group commit", move || commit_waiting(&self));
            task::after_brief(move || drop(task::spawn_blocking(commit)));
        }
    }

    /// Runs the steps of a requested sync on the calling thread.
    #[cfg(test)]
    pub(crate) fn commit_now(&self, partition: Arc<dyn SyncTarget>) -> Result<(), Failure> {
        maintain(self);
        let synced =
            if commit(self, &[partition.current_log()])[0] { Ok(()) } else { partition.sync_directly() };
        partition.end_sync(Waiter::Fetcher(oneshot::channel().0), synced);
        synced
    }
}

fn commit_waiting(dir: &Arc<LogDir>) {
    let flusher = &dir.flusher;
    while let Some(group) = flusher.next_group() {
        let started_at = Instant::now();
        let logs: Vec<_> = group.iter().map(|request| request.partition.current_log()).collect();
        let are_durable = commit(dir, &logs);
        debug_assert!(are_durable.len() == group.len(), "each request gets a result");
        let delays_next = are_durable.contains(&true)
            && group.iter().any(|request| matches!(request.waiter, Waiter::Fetcher(_)))
            && flusher.waiting.lock().as_ref().is_some_and(|waiting| !waiting.is_empty());
        for (SyncRequest { partition, waiter }, is_durable) in group.into_iter().zip(are_durable) {
            if is_durable {
                partition.end_sync(waiter, Ok(()));
            } else {
                flusher.direct_syncs.submit(Box::new(move || {
                    let synced = partition.sync_directly();
                    partition.end_sync(waiter, synced);
                }));
            }
        }
        if flusher.wal.needs_maintenance() && flusher.maintains_at.load(Ordering::Acquire) <= now().0 {
            flusher.maintains_at.store(i64::MAX, Ordering::Release);
            let dir = dir.clone();
            task::spawn_blocking(task::report_panic("WAL maintenance", move || maintain(&dir)));
        }
        // The simulation has only one thread.
        if !cfg!(feature = "simulation") && delays_next {
            std::thread::sleep(started_at.elapsed().min(COMMIT_DELAY_MAX));
        }
    }
}

/// Returns for each log whether the WAL has made it durable.
fn commit(dir: &LogDir, logs: &[Arc<Log>]) -> Vec<bool> {
    // In a failed directory, the WAL may have the only copy of some records, so it must not be overwritten.
    if dir.is_online() {
        match dir.flusher.wal.commit(logs) {
            Ok(are_durable) => return are_durable,
            Err(error) if error.is_transient() => {}
            Err(error) => report(dir, &error),
        }
    }
    vec![false; logs.len()]
}

fn maintain(dir: &LogDir) {
    let maintained = dir.flusher.wal.maintain().inspect_err(|error| report(dir, error));
    let next = if maintained.is_ok() { 0 } else { now().0.saturating_add(MAINTENANCE_BACKOFF_MS) };
    dir.flusher.maintains_at.store(next, Ordering::Release);
}

fn report(dir: &LogDir, error: &StorageError) {
    // A disk that has no space for the WAL may still have space for records.
    if error.is_transient() || !dir.health.report(error) {
        tracing::warn!(%error, "cannot use the WAL; syncing each log separately");
    }
}
