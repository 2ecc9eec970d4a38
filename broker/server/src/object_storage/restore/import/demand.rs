//! Builds a chunk as soon as a read needs it, so that the read does not wait for the active controller's import.
//!
//! A *gap* is a range of restored offsets that is in no chunk yet. One rebuild runs at a time. Requests that arrive meanwhile are
//! served together by the next one. It is safe to drop a request, because a waiting read repeats it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::StreamExt as _;
use milena_backup::source::{LISTS_MAX, PARTITIONS_MAX, bucket_error, concurrently};
use milena_bucket::BucketError;
use milena_core::fetcher::Key;
use milena_protocol::Offset;
use milena_sync::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::ImportTask;
use crate::object_storage::RemoteStorage;
use crate::object_storage::tiering::Loading;
use crate::object_storage::tiering::cache::RETRY_PAUSE;
use crate::replica::partition::{Partition, TierState};

/// The time before another attempt to rebuild offsets whose objects are damaged.
const DAMAGE_DELAY: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Demands {
    state: Mutex<State>,
    requested: Notify,
    /// Notifies the waiting reads after each successful rebuild.
    rebuilt: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    /// For each partition, the missing offset that a read needs. Has at most [`PARTITIONS_MAX`] entries.
    wanted: BTreeMap<Key, (Weak<Partition>, Offset)>,
    /// For each partition, the offsets of its most recent failed rebuild, and the time of the next attempt.
    failed: BTreeMap<Key, (Range<Offset>, Instant)>,
}

impl Demands {
    fn fail(&self, key: Key, offsets: Range<Offset>) {
        self.state.lock().failed.insert(key, (offsets, Instant::now() + DAMAGE_DELAY));
    }
}

impl RemoteStorage {
    /// During an import, requests a rebuild of the first gap at or after `offset`, and returns a future that the read can wait
    /// for. Returns `None` if there is no import or no gap, or if a rebuild of this gap has already failed.
    pub(in crate::object_storage) fn request_rebuild(
        &self,
        partition: &Arc<Partition>,
        offset: Offset,
    ) -> Option<Loading> {
        let import = self.running_import()?;
        let mut rebuilt = import.demands.rebuilt.subscribe();
        let gap = self.gap_from(partition, offset)?;
        let (key, mut state) = (partition.key(), import.demands.state.lock());
        let retry_at = state.failed.get(&key).filter(|(offsets, _)| offsets.contains(&gap)).map(|it| it.1);
        if retry_at.is_none_or(|at| at <= Instant::now()) && state.wanted.len() < PARTITIONS_MAX {
            state.wanted.insert(key, (Arc::downgrade(partition), gap));
            import.demands.requested.notify_one();
        }
        let loading: Loading = Box::pin(async move {
            timeout(RETRY_PAUSE, rebuilt.changed()).await.ok();
        });
        retry_at.is_none().then_some(loading)
    }

    fn gap_from(&self, partition: &Partition, offset: Offset) -> Option<Offset> {
        let gap = self.catalog(partition)?.covered_end(offset);
        TierState::of(partition).remote.contains(&gap).then_some(gap)
    }
}

impl ImportTask<'_> {
    /// Rebuilds the requested chunks until the future is dropped.
    pub(super) async fn serve_demands(&self) {
        let mut backoff = self.remote.retry_backoff();
        loop {
            self.import.demands.requested.notified().await;
            match self.rebuild_wanted().await {
                Ok(()) => {
                    backoff.reset(Duration::ZERO);
                    self.import.demands.rebuilt.send_replace(());
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot import the restored records for a reader; retrying");
                    sleep(backoff.advance()).await;
                }
            }
        }
    }

    async fn rebuild_wanted(&self) -> Result<(), BucketError> {
        let importer = self.import.importer().await.map_err(bucket_error)?;
        let mut wanted = self.take_wanted(&self.import.demands);
        wanted.sort_by_cached_key(|(partition, _)| importer.journal_order(partition.key()));
        let mut statuses = concurrently(
            LISTS_MAX,
            wanted.iter().map(|(it, _)| importer.status(it.key(), it.log_start_offset())),
        );
        let (mut gaps, mut partitions) = (Vec::new(), Vec::new());
        for (partition, offset) in &wanted {
            let Some(status) = statuses.next().await.transpose()? else { break };
            self.remote.catalogs.entry(partition).add(partition, &status.chunks);
            if let Some(gap) = status.gaps.into_iter().find(|gap| gap.offsets.contains(offset)) {
                gaps.push(gap);
                partitions.push(partition.clone());
            } else if self.remote.gap_from(partition, *offset) == Some(*offset) {
                // The plan does not include this offset, so no rebuild can provide it.
                self.import.demands.fail(partition.key(), *offset..Offset(i64::MAX));
            }
        }
        let rebuilt = importer.rebuild(&gaps, |index, result| {
            let (partition, gap) = (&partitions[index], &gaps[index]);
            match result {
                Ok(chunk) => self.remote.catalogs.entry(partition).add(partition, &[chunk]),
                Err(error) => {
                    self.remote.report_unreadable(partition, gap.offsets.start, &error);
                    self.import.demands.fail(gap.key, gap.offsets.clone());
                }
            }
        });
        rebuilt.await
    }

    /// Takes the requests of the waiting reads, except those that the previous rebuild has satisfied.
    fn take_wanted(&self, demands: &Demands) -> Vec<(Arc<Partition>, Offset)> {
        let wanted = std::mem::take(&mut demands.state.lock().wanted);
        let open =
            wanted.into_values().filter_map(|(partition, offset)| Some((partition.upgrade()?, offset)));
        open.filter(|(partition, offset)| self.remote.gap_from(partition, *offset) == Some(*offset)).collect()
    }
}
