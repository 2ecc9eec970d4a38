//! The import after a restore. It copies the restored records from the source to the new timeline. It skips the downloaded
//! partitions, whose leaders upload their records themselves.
//!
//! | module | job |
//! |---|---|
//! | `copy` | finds the offsets that the new timeline lacks, and copies inherited chunks |
//! | `rebuild` | builds new chunks from journals, and from chunks whose transactions the restore changes |
//! | `demand` | rebuilds chunks at once if a read waits for them |
//! | `finish` | on the active controller: imports all partitions, renews the pins and ends the import |
//!
//! During the import, listings and reads also find the inherited chunks in the source. Afterwards, the new timeline has its own
//! chunks for all restored offsets. The import writes nothing to the source except pins.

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
use milena_core::remote::{Chunk, PartitionCut, Timeline, is_importing};
use milena_protocol::{LeaderEpoch, Offset};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::metrics::bucket::metered_opener;
use crate::object_storage::RemoteStorage;
use crate::quorum::QuorumHandle;
use crate::replica::partition::{Partition, TierState};
use crate::runtime::task;

mod copy;
mod demand;
mod finish;
mod rebuild;

/// Limit for [`RemoteStorage::start_delay`].
const START_DELAY_MAX: Duration = Duration::from_secs(5);

/// This process's state for an import. It does nothing unless the cluster metadata shows a running import.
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
    /// Prepares this node for an import, in case the cluster was restored. Sends no request to the bucket.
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

    /// Returns the source of the restore. Also works before the timeline is verified, and just after the import has ended.
    pub(crate) async fn source(&self) -> Result<Arc<Source>, BackupError> {
        Ok(self.import.get().ok_or_else(not_restored)?.importer().await?.source.clone())
    }

    pub(crate) fn running_import(&self) -> Option<&Arc<Import>> {
        self.import.get().filter(|import| import.is_running())
    }

    /// Returns how long a starting node waits before it begins the import and the periodic jobs. The delay is zero unless an
    /// import is running. The import and the jobs list the chunks of every partition, and those requests would slow down the
    /// first reads of the restored cluster.
    pub(crate) fn start_delay(&self) -> Duration {
        self.running_import().map_or(Duration::ZERO, |_| self.interval.min(START_DELAY_MAX))
    }

    /// Returns true if the leader of `epoch` can start with an empty baseline, without a listing. It must be the first leader
    /// after the restore. The log must still have its restored remote part, and must never have been compacted.
    pub(crate) fn has_restored_baseline(&self, partition: &Partition, epoch: LeaderEpoch) -> bool {
        let Some(importer) = self.import.get().and_then(|import| import.importer.load_full()) else {
            return false;
        };
        importer.excludes_compacted_copies(partition.key(), epoch, TierState::of(partition).remote)
            && !partition.cleaner().is_or_was_enabled()
    }

    /// During an import, returns an offset of the partition's restored records. A listing cannot show those offsets, because the
    /// import may not have built all chunks yet.
    pub(crate) async fn imported_cut(
        &self,
        key: Key,
        offset: fn(&PartitionCut) -> Offset,
    ) -> Result<Option<Offset>, BucketError> {
        let Some(import) = self.running_import() else { return Ok(None) };
        let importer = import.importer().await.map_err(bucket_error)?;
        Ok(importer.source.remote_cut(key).map(offset))
    }

    /// Awaits `own`, a listing of this timeline. During an import, adds the inherited chunks.
    ///
    /// Do not start `own` before this call. An earlier listing could miss a chunk that the import copies a moment later. If the
    /// import then ended, that chunk would not be added as inherited either.
    pub(crate) async fn with_inherited(
        &self,
        key: Key,
        own: impl Future<Output = Result<Vec<Chunk>, BucketError>>,
    ) -> Result<Vec<Chunk>, BucketError> {
        let Some(import) = self.running_import() else { return own.await };
        let (own, inherited) = try_join(own, import.inherited(key)).await?;
        Ok(merge(own, inherited))
    }

    /// Starts the task that runs the import. It ends as soon as the cluster has no running import. The timeline must be open.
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
        let timeline = Timeline::of(&self.quorum.committed()).ok_or_else(not_restored)?;
        if let Some(importer) = self.importer.load_full().filter(|it| it.own.timeline == timeline) {
            return Ok(importer);
        }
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

    /// Reads a byte range of a chunk, from the source or from the new timeline.
    pub(crate) async fn get(&self, key: Key, chunk: Chunk, range: Range<u64>) -> Result<Bytes, BucketError> {
        let importer = self.importer().await.map_err(bucket_error)?;
        importer.get(key, chunk, range).await
    }
}

impl Importer {
    /// Returns true if the partition cannot have a compacted copy in this timeline. No copy is made while a log has a remote
    /// part. The log has always had one if `epoch` is the first after the restore, and `remote` still ends at the restored end.
    fn excludes_compacted_copies(&self, key: Key, epoch: LeaderEpoch, remote: Range<Offset>) -> bool {
        self.source.plan().epoch.0.checked_add(1) == Some(epoch.0)
            && !remote.is_empty()
            && self.source.remote_cut(key).is_some_and(|cut| cut.restored_end() == remote.end)
    }

    /// Reads a byte range of a chunk. Tries the source first, because the copy in the new timeline may be missing or incomplete.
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

/// Merges two listings. If both have a chunk, keeps the inherited one, because an incomplete copy is listed with the wrong size.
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
