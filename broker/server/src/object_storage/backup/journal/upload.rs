//! Uploads the journals of a run concurrently, with a limit on their memory.
//!
//! A missing journal makes the later ones useless, so a PUT is retried with the same key and bytes until the broker stops. After
//! a failure, only the oldest journal is retried, and the newer ones wait until it is stored. This limits the CPU time and
//! traffic during an outage, because each attempt can hash and send a whole journal.

use std::sync::Arc;
use std::time::Duration;

use backon::Retryable as _;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use futures::{FutureExt as _, StreamExt as _};
use milena_bucket::{Bucket, BucketError};
use milena_client::backoff;
use milena_protocol::Timestamp;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::sleep;

/// Limit for the journals in the queue. An uploaded journal still counts until all older ones are uploaded too.
pub(super) const UPLOADS_MAX: usize = 16;
/// The journals that are being built or stored have at most the size of this many full ones.
const FULL_JOURNALS_MAX: usize = 3;
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(50);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The progress of the current run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Status {
    /// False until the first run starts. A failure also makes it false, until the next journal is stored.
    pub(super) is_working: bool,
    /// All journals with a lower sequence are stored.
    pub(super) stored_below: u64,
    /// All journals up to this tick are stored.
    pub(super) stored_until: Timestamp,
}

/// Receives the result of each upload. See `RemoteStorage::report_journal`.
type Report = Arc<dyn Fn(Result<Option<Timestamp>, &BucketError>) + Send + Sync>;

/// Sends PUTs to the bucket, and reports their results to `status` and `report`.
#[derive(Clone)]
pub(super) struct Store {
    pub(super) bucket: Arc<dyn Bucket>,
    pub(super) status: watch::Sender<Status>,
    pub(super) report: Report,
}

/// An encoded journal.
pub(super) struct Upload {
    pub(super) key: String,
    pub(super) parts: Vec<Bytes>,
    /// The time of the tick, if this is the tick's last journal.
    pub(super) ends_tick: Option<Timestamp>,
    /// The time up to which all writes are backed up, if this is the tick's last journal and no partition is `Pending`.
    pub(super) covered: Option<Timestamp>,
}

/// The queue of the journals that one run uploads.
pub(super) struct Uploads {
    pub(super) journal_bytes_max: usize,
    queue: mpsc::Sender<(Upload, Permits)>,
    count: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
}

/// A reservation in the upload queue for one journal.
pub(super) struct Room {
    slot: mpsc::OwnedPermit<(Upload, Permits)>,
    permits: Permits,
}

struct Permits {
    count: OwnedSemaphorePermit,
    bytes: OwnedSemaphorePermit,
}

impl Uploads {
    /// Returns the queue, and the future that uploads its journals. The future ends when the queue is dropped and all are stored.
    pub(super) fn new(store: Store, journal_bytes_max: usize) -> (Self, BoxFuture<'static, ()>) {
        store.status.send_replace(Status { is_working: true, ..Status::default() });
        let (queue, queued) = mpsc::channel(UPLOADS_MAX);
        let [count, bytes] = [UPLOADS_MAX, FULL_JOURNALS_MAX * journal_bytes_max]
            .map(|permits| Arc::new(Semaphore::new(permits)));
        (Self { journal_bytes_max, queue, count, bytes }, store.put_all(queued).boxed())
    }

    pub(super) async fn reserve(&self) -> anyhow::Result<Room> {
        let count = self.count.clone().acquire_owned().await?;
        let bytes = self.bytes.clone().acquire_many_owned(self.journal_bytes_max as u32).await?;
        Ok(Room { slot: self.queue.clone().reserve_owned().await?, permits: Permits { count, bytes } })
    }
}

impl Room {
    /// Queues the journal. Journals must be queued in the order of their sequence numbers.
    pub(super) fn fill(mut self, upload: Upload) {
        let size_bytes: usize = upload.parts.iter().map(Bytes::len).sum();
        drop(self.permits.bytes.split(self.permits.bytes.num_permits().saturating_sub(size_bytes)));
        self.slot.send((upload, self.permits));
    }
}

impl Store {
    async fn put_all(self, mut queued: mpsc::Receiver<(Upload, Permits)>) {
        let (store, mut puts, mut sequence) = (&self, FuturesOrdered::new(), 0);
        let put = |(upload, permits): (Upload, Permits), sequence: u64| async move {
            let may_send = move |status: Status| status.is_working || status.stored_below >= sequence;
            store.put_when(&upload.key, upload.parts, may_send).await;
            drop(permits.bytes);
            (upload.ends_tick, upload.covered, permits.count)
        };
        loop {
            tokio::select! {
                biased;
                Some(next) = queued.recv() => {
                    puts.push_back(put(next, sequence));
                    sequence += 1;
                }
                Some((ends_tick, covered, _count)) = puts.next() => store.stored(ends_tick, covered),
                else => return,
            }
        }
    }

    /// Stores an object, and retries until that succeeds.
    pub(super) async fn put(&self, key: &str, parts: Vec<Bytes>) {
        self.put_when(key, parts, |_| true).await;
    }

    /// Like [`Self::put`], but each attempt waits until `may_send` is true.
    async fn put_when(&self, key: &str, parts: Vec<Bytes>, may_send: impl Fn(Status) -> bool) {
        self.retry(|| async {
            // The wait cannot fail, because `self` has a sender.
            self.status.subscribe().wait_for(|status| may_send(*status)).await.ok();
            self.bucket.put(key, parts.clone()).await
        })
        .await;
    }

    /// Repeats `attempt` until it succeeds, and reports each error.
    pub(super) async fn retry<F: Future<Output = Result<(), BucketError>>>(&self, attempt: impl Fn() -> F) {
        let attempts = attempt.retry(backoff(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX)).sleep(sleep);
        attempts.notify(|error, _| self.failed(error)).await.expect("the attempts have no limit");
    }

    fn stored(&self, ends_tick: Option<Timestamp>, covered: Option<Timestamp>) {
        (self.report)(Ok(covered));
        self.status.send_modify(|status| {
            let stored_until = ends_tick.unwrap_or(status.stored_until);
            *status = Status { is_working: true, stored_below: status.stored_below + 1, stored_until };
        });
    }

    pub(super) fn failed(&self, error: &BucketError) {
        (self.report)(Err(error));
        if self.status.send_if_modified(|status| std::mem::take(&mut status.is_working)) {
            tracing::warn!(%error, "cannot write the backup; retrying");
        }
    }
}
