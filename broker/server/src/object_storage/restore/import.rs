//! The *import*: after a restore, it moves the records that are not on any disk from the source into the new timeline.
//!
//! | module | job |
//! |---|---|
//! | `copy` | finds the offsets that the new timeline lacks, and copies inherited chunks |
//! | `rebuild` | builds new chunks from journals, and from chunks that the restore changes |
//! | `demand` | rebuilds at once for a waiting reader |
//! | `finish` | on the active controller: imports everything, renews the pins and ends the import |
//!
//! During the import, listings and reads also see the source's inherited chunks, under the same names. Afterwards the new
//! timeline has ordinary chunks for all restored offsets. Only pins are ever written to the source.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use futures::future::{join, try_join};
use milena_backup::source::bucket_error;
use milena_backup::{Backup, BackupError, Source};
use milena_bucket::{Bucket, BucketError, Opener};
use milena_core::fetcher::Key;
use milena_core::remote::{Chunk, Timeline, is_importing};
use milena_protocol::{LeaderEpoch, Offset};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::metrics::bucket::metered_opener;
use crate::object_storage::RemoteStorage;
use crate::object_storage::backup::coverage::is_or_was_compacted;
use crate::quorum::QuorumHandle;
use crate::replica::partition::{Partition, TierState};
use crate::runtime::task;

mod copy;
mod demand;
mod finish;
mod rebuild;

/// Limit for [`RemoteStorage::start_delay`].
const START_DELAY_MAX: Duration = Duration::from_secs(5);

/// This process's part in an import. It is idle unless the metadata shows one.
pub(crate) struct Import {
    bucket: Arc<dyn Bucket>,
    opener: Opener,
    quorum: QuorumHandle,
    backs_up: bool,
    importer: ArcSwapOption<Importer>,
    /// Has one permit, so that concurrent callers open the source once.
    opening: Semaphore,
    demands: demand::Demands,
}

/// The background work of an import on this node.
struct ImportTask<'a> {
    remote: &'a RemoteStorage,
    import: &'a Import,
}

/// The new timeline and its source.
struct Importer {
    own: Backup,
    source: Arc<Source>,
}

impl RemoteStorage {
    /// Lets this service take part in an import. Sends no request.
    pub(crate) fn enable_import(&self, config: &Config, quorum: &QuorumHandle) {
        let import = Import {
            bucket: self.bucket.clone(),
            opener: metered_opener(config.opener(), self.metrics.clone()),
            quorum: quorum.clone(),
            backs_up: config.backs_up(),
            importer: ArcSwapOption::empty(),
            opening: Semaphore::new(1),
            demands: demand::Demands::default(),
        };
        self.import.get_or_init(|| Arc::new(import));
    }

    /// Returns the source of the restore. Needs no verified timeline, and also works if the import has just ended.
    pub(crate) async fn source(&self) -> Result<Arc<Source>, BackupError> {
        Ok(self.import.get().ok_or_else(not_restored)?.importer().await?.source.clone())
    }

    pub(crate) fn running_import(&self) -> Option<&Arc<Import>> {
        self.import.get().filter(|import| import.is_running())
    }

    /// Returns how long a starting node postpones the import and the periodic jobs. Both list all partitions, which would delay
    /// the first clients of a restored cluster. Journals, the jobs that they request, and readers do not wait.
    pub(crate) fn start_delay(&self) -> Duration {
        self.running_import().map_or(Duration::ZERO, |_| self.interval.min(START_DELAY_MAX))
    }

    /// Returns true if the plan proves that the leader in `epoch` would find no compacted copy and no cleaned records.
    pub(crate) fn has_restored_baseline(&self, partition: &Partition, epoch: LeaderEpoch) -> bool {
        let Some(importer) = self.import.get().and_then(|import| import.importer.load_full()) else {
            return false;
        };
        importer.excludes_compacted_copies(partition.key(), epoch, TierState::of(partition).remote)
            && !is_or_was_compacted(partition)
    }

    /// Returns the offset from which a running import stores the partition's records. Listings may not show them yet.
    pub(crate) async fn import_start(&self, key: Key) -> Result<Option<Offset>, BucketError> {
        let Some(import) = self.running_import() else { return Ok(None) };
        let importer = import.importer().await.map_err(bucket_error)?;
        Ok(importer.source.remote_cut(key).map(|cut| cut.log_start))
    }

    /// Adds the inherited chunks to `own`, a listing of the partition that has not begun yet.
    pub(crate) async fn with_inherited(
        &self,
        key: Key,
        own: impl Future<Output = Result<Vec<Chunk>, BucketError>>,
    ) -> Result<Vec<Chunk>, BucketError> {
        let Some(import) = self.running_import() else { return own.await };
        let (own, inherited) = try_join(own, import.inherited(key)).await?;
        Ok(merge(own, inherited))
    }

    /// Starts a task that ends when the cluster has no import. The timeline must be open.
    pub(crate) fn start_import(self: &Arc<Self>, stop: CancellationToken) {
        let remote = self.clone();
        task::spawn_essential("import", async move {
            stop.run_until_cancelled(remote.run_import()).await;
        });
    }

    async fn run_import(&self) {
        let Some(import) = self.import.get() else { return };
        let task = ImportTask { remote: self, import };
        tokio::select! {
            biased;
            _ = import.quorum.committed_where(|image| !is_importing(image)) => {}
            _ = join(task.serve_demands(), task.import_while_active()) => {}
        }
        import.importer.store(None);
    }
}

impl Import {
    fn is_running(&self) -> bool {
        is_importing(&self.quorum.committed())
    }

    async fn importer(&self) -> Result<Arc<Importer>, BackupError> {
        let _permit = self.opening.acquire().await;
        if let Some(importer) = self.importer.load_full() {
            return Ok(importer);
        }
        let timeline = Timeline::of(&self.quorum.committed()).ok_or_else(not_restored)?;
        let own = Backup { bucket: self.bucket.clone(), timeline };
        let plan = own.plan().await?.ok_or_else(not_restored)?;
        let source = Source::open(self.bucket.clone(), &self.opener, plan).await?;
        let importer = Arc::new(Importer { own, source });
        if self.is_running() {
            self.importer.store(Some(importer.clone()));
        }
        Ok(importer)
    }

    async fn inherited(&self, key: Key) -> Result<Vec<Chunk>, BucketError> {
        let importer = self.importer().await.map_err(bucket_error)?;
        let inherited = importer.source.inherited(key).await?;
        Ok(inherited.into_iter().map(|it| it.0).collect())
    }

    /// Reads a range of an own or inherited chunk.
    pub(crate) async fn get(&self, key: Key, chunk: Chunk, range: Range<u64>) -> Result<Bytes, BucketError> {
        let importer = self.importer().await.map_err(bucket_error)?;
        importer.get(key, chunk, range).await
    }
}

impl Importer {
    /// A leader with a remote part uploads no compacted copy. The first leader has had one since the restore if its end is unchanged.
    fn excludes_compacted_copies(&self, key: Key, epoch: LeaderEpoch, remote: Range<Offset>) -> bool {
        self.source.plan().epoch.0.checked_add(1) == Some(epoch.0)
            && !remote.is_empty()
            && self.source.remote_cut(key).is_some_and(|cut| cut.restored_end() == remote.end)
    }

    /// Tries the original before its copy, which may not exist or be complete yet.
    async fn get(&self, key: Key, chunk: Chunk, range: Range<u64>) -> Result<Bytes, BucketError> {
        let (mut holders, mut failure) = (self.source.holders(key, chunk), None);
        holders.push(&self.own);
        for Backup { bucket, timeline } in holders {
            match bucket.get(&timeline.chunk_key(key, &chunk), Some(range.clone())).await {
                Ok(bytes) => return Ok(bytes),
                Err(BucketError::NotFound) => {}
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        Err(failure.unwrap_or(BucketError::NotFound))
    }
}

/// Joins two listings. An inherited chunk hides its copy, because an incomplete copy is listed with another size.
fn merge(mut own: Vec<Chunk>, inherited: Vec<Chunk>) -> Vec<Chunk> {
    let names: BTreeSet<Chunk> = inherited.iter().map(|chunk| Chunk { size_bytes: 0, ..*chunk }).collect();
    own.retain(|chunk| !names.contains(&Chunk { size_bytes: 0, ..*chunk }));
    own.extend(inherited);
    own
}

fn not_restored() -> BackupError {
    BackupError::Rejected("the cluster's timeline has no restore plan".to_owned())
}

#[cfg(test)]
mod tests;
