//! Handles OFFSET_MOVED_TO_TIERED_STORAGE (KIP-405): the follower skips the records that are in the bucket.
//!
//! The fetcher requests the leader's offsets and pauses the partition. A lookup in the bucket then runs concurrently with the
//! fetches of the other partitions, and its result is queued as a truncation. After a failure, the partition is fetched again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use milena_bucket::BucketError;
use milena_core::fetcher::Key;
use milena_protocol::{ErrorCode, LeaderEpoch};
use milena_storage::log::Resume;
use tokio::time::Instant;

use super::{FetcherTask, State};
use crate::object_storage::RemoteStorage;
use crate::object_storage::tiering::LeaderTier;
use crate::replica::partition::{Partition, TruncationTarget};
use crate::replica::registry::Truncation;
use crate::replication::fetcher::link::NOTHING_TIERED;

/// Maximum number of concurrent lookups of one fetcher.
const LOOKUPS_MAX: usize = 8;
/// A fetcher logs at most one failed lookup in this time.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// Resolves to the state with which a log continues, or to the cause of the failure.
type Finding = BoxFuture<'static, Result<Resume, LookupError>>;

#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum LookupError {
    #[error("this broker needs remote.log.storage.system.enable and object.storage.url")]
    NoBucket,
    #[error(transparent)]
    Bucket(#[from] BucketError),
}

/// The lookups of a fetcher, at most one per partition.
#[derive(Default)]
pub(super) struct Lookups {
    queued: BTreeMap<Key, Arc<Lookup>>,
    running: BTreeMap<Key, Arc<Lookup>>,
    warned_at: Option<Instant>,
}

struct Lookup {
    partition: Arc<Partition>,
    epoch: LeaderEpoch,
    leader: LeaderTier,
}

impl Lookups {
    /// The result of a running lookup is ignored afterwards.
    pub(super) fn remove(&mut self, key: Key) {
        self.queued.remove(&key);
        self.running.remove(&key);
    }

    fn start_next(&mut self) -> Option<Arc<Lookup>> {
        let (key, lookup) = self.queued.pop_first()?;
        self.running.insert(key, lookup.clone());
        Some(lookup)
    }
}

impl FetcherTask {
    /// Handles the leader's offsets for a partition whose fetch offset has moved to the bucket.
    pub(super) fn on_leader_tier(&self, key: Key, epoch: LeaderEpoch, leader: Result<LeaderTier, ErrorCode>) {
        let mut state = self.state.lock();
        let Some(partition) = state.targets.partitions.get(&key).cloned() else { return };
        if !state.fetcher.pause_if_moved(key, epoch) {
            return;
        }
        match leader {
            Ok(leader) => {
                state.lookups.queued.insert(key, Arc::new(Lookup { partition, epoch, leader }));
                self.lookup_queued.notify_one();
            }
            Err(NOTHING_TIERED) => {
                state.fetcher.skip_tiered(key, 0);
                state.on_position(&partition, epoch, Err(partition.rejected()));
            }
            Err(code) => state.fail_lookup(&partition, epoch, code.name()),
        }
    }

    /// Runs the queued lookups until the future is dropped.
    pub(super) async fn run_lookups(&self, find: impl Fn(Arc<Partition>, LeaderTier) -> Finding) {
        let mut running = FuturesUnordered::new();
        loop {
            while running.len() < LOOKUPS_MAX {
                let Some(lookup) = self.state.lock().lookups.start_next() else { break };
                let finding = find(lookup.partition.clone(), lookup.leader);
                running.push(async move { (lookup, finding.await) });
            }
            tokio::select! {
                biased;
                Some((lookup, found)) = running.next() => {
                    self.state.lock().end_lookup(&lookup, found);
                    self.lookup_ended.notify_one();
                }
                () = self.lookup_queued.notified() => {}
            }
        }
    }
}

impl State {
    fn end_lookup(&mut self, lookup: &Arc<Lookup>, found: Result<Resume, LookupError>) {
        let (partition, leader_epoch) = (lookup.partition.clone(), lookup.epoch);
        let key = partition.key();
        if !self.lookups.running.get(&key).is_some_and(|it| Arc::ptr_eq(it, lookup)) {
            return;
        }
        self.lookups.remove(key);
        match found {
            Ok(resume) => {
                let target = TruncationTarget::Resume(Arc::new(resume));
                self.queue_truncation(key, Truncation { partition, leader_epoch, target });
            }
            Err(error) => self.fail_lookup(&partition, leader_epoch, &error.to_string()),
        }
    }

    fn fail_lookup(&mut self, partition: &Arc<Partition>, epoch: LeaderEpoch, error: &str) {
        if self.lookups.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            self.lookups.warned_at = Some(Instant::now());
            tracing::warn!(
                topic = %partition.topic(), partition = partition.index().0, error,
                "cannot continue a replica after its tiered records, trying again"
            );
        }
        self.on_position(partition, epoch, Err(partition.rejected()));
    }
}

pub(super) fn find_in(
    remote: Option<Arc<RemoteStorage>>,
    partition: Arc<Partition>,
    leader: LeaderTier,
) -> Finding {
    Box::pin(async move {
        let remote = remote.ok_or(LookupError::NoBucket)?;
        Ok(remote.find_resume(&partition, leader).await?)
    })
}
