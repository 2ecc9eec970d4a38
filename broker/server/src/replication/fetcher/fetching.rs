//! The task of one fetcher. It performs the I/O for [`milena_core::fetcher::Fetcher`].
//!
//! The task connects, fetches and executes the resulting steps. After a connection failure it reconnects, with a backoff that
//! grows to `replica.fetch.backoff.ms`. Adding partitions cancels a fetch that is waiting for records at the leader. After a
//! leader failure, the affected partitions are therefore fetched from their new leader immediately. A fetch is cancelled at
//! most once per `replica.fetch.wait.max.ms`, and never in a large session, which the next request would have to rebuild.
//!
//! Partitions in a stalled directory leave the session until the stall ends, so that the leader sees them lag.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use milena_client::ClientError;
use milena_core::clamp;
use milena_core::fetcher::{Fetcher, FetcherSettings, Key, Logs, Position, SKIP_ATTEMPTS, StepError};
use milena_protocol::messages::fetch::FetchRequest;
use milena_protocol::{LeaderEpoch, NodeId, Offset};
use milena_sync::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::link::{Link, Links};
use crate::object_storage::RemoteStorage;
use crate::replica::partition::Following;
use crate::replica::partition::{Partition, TierState, TruncationTarget};
use crate::replica::registry::{Partitions, Truncation};
use crate::replica::throttle::Throttle;
use crate::runtime::backoff::Backoff;
use crate::runtime::clock::now;

mod resume;
mod starts;
mod steps;

/// The initial backoff after a connection failure.
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// One fetcher task and the partitions that it fetches from one leader.
pub(super) struct FetcherTask {
    leader: NodeId,
    settings: FetcherSettings,
    state: Arc<Mutex<State>>,
    /// Notified when partitions are added or the last partition is removed.
    changed: Notify,
    start_queued: Notify,
    lookup_queued: Notify,
    lookup_ended: Notify,
}

struct State {
    fetcher: Fetcher,
    targets: Targets,
    /// The truncations that have not started. Their partitions are paused.
    truncations: BTreeMap<Key, Truncation>,
    /// The lookups in the bucket. Their partitions are paused too.
    lookups: resume::Lookups,
    /// The number of all stalls and of current stalls, before the last request.
    stalls: (u64, u64),
    is_over: bool,
}

/// The partitions to fetch.
struct Targets {
    partitions: HashMap<Key, Arc<Partition>>,
    throttle: Arc<Throttle>,
    /// The partitions whose log start offset must be stored before it is reported.
    unstored_starts: RefCell<BTreeSet<Key>>,
}

impl Logs for Targets {
    fn log_start(&self, key: Key) -> Option<Offset> {
        let partition = self.partitions.get(&key).filter(|it| !it.dir().io.is_stalled())?;
        let stored = partition.stored_start();
        if stored < partition.log_start_offset() {
            self.unstored_starts.borrow_mut().insert(key);
        }
        Some(stored)
    }

    fn is_throttled(&self, key: Key) -> bool {
        let is_throttled =
            self.partitions.get(&key).is_some_and(|partition| partition.is_throttled_follower());
        is_throttled && self.throttle.is_exceeded()
    }
}

impl FetcherTask {
    pub(super) fn new(leader: NodeId, settings: FetcherSettings, throttle: Arc<Throttle>) -> Self {
        let targets = Targets { partitions: HashMap::new(), throttle, unstored_starts: RefCell::default() };
        let state = State {
            fetcher: Fetcher::new(settings),
            targets,
            truncations: BTreeMap::new(),
            lookups: resume::Lookups::default(),
            stalls: (0, 0),
            is_over: false,
        };
        Self {
            leader,
            settings,
            state: Arc::new(Mutex::new(state)),
            changed: Notify::new(),
            start_queued: Notify::new(),
            lookup_queued: Notify::new(),
            lookup_ended: Notify::new(),
        }
    }

    /// Returns true if the task has stopped or is about to stop. Partitions added after that are not fetched.
    pub(super) fn is_over(&self) -> bool {
        self.state.lock().is_over
    }

    /// Returns true if the partition is already followed in `epoch`. A reopened log counts as a different partition.
    pub(super) fn follows(&self, key: Key, partition: &Arc<Partition>, epoch: LeaderEpoch) -> bool {
        let state = self.state.lock();
        state.fetcher.follows(key, epoch) && state.is_target(key, partition)
    }

    /// With `may_skip`, a new replica of a tiered topic starts after the records in the bucket (KIP-1023).
    pub(super) fn follow(&self, key: Key, partition: Arc<Partition>, epoch: LeaderEpoch, may_skip: bool) {
        debug_assert!(key == partition.key(), "results return under the key of their partition");
        let mut state = self.state.lock();
        if state.targets.partitions.get(&key).is_some_and(|before| !Arc::ptr_eq(before, &partition)) {
            // The log was closed and reopened. Discard the fetch position and the failure state of the closed log.
            state.fetcher.unfollow(key);
        }
        state.truncations.remove(&key);
        state.lookups.remove(key);
        let position = partition.position();
        match position {
            Some(position) => state.fetcher.follow(key, partition.topic().clone(), epoch, position),
            // Fetching resumes when the log is reopened.
            None => state.fetcher.unfollow(key),
        }
        let is_new = partition.log_start_offset() == partition.log_end_offset()
            && !Following::of(&partition).is_in_sync();
        if may_skip && is_new && TierState::of(&partition).offloads {
            state.fetcher.skip_tiered(key, SKIP_ATTEMPTS);
        }
        state.targets.partitions.insert(key, partition.clone());
        // Uncommitted records without a leader epoch cannot be compared with the leader's.
        let committed = partition.high_watermark().max(partition.local_start_offset());
        let lacks_epochs =
            position.is_some_and(|it| it.last_epoch == LeaderEpoch::NONE && it.log_end > committed);
        let target = match position.is_some() && Following::of(&partition).mixed_after().is_some() {
            true => Some(TruncationTarget::All(partition.log_start_offset())),
            false => lacks_epochs.then_some(TruncationTarget::ToHighWatermarkIfNoEpochs),
        };
        if let Some(target) = target {
            state.queue_truncation(key, Truncation { partition, leader_epoch: epoch, target });
        }
        self.changed.notify_one();
    }

    /// Removes a partition. Returns true if it was the last one, in which case the task stops.
    pub(super) fn remove(&self, key: Key) -> bool {
        let mut state = self.state.lock();
        state.fetcher.unfollow(key);
        state.targets.partitions.remove(&key);
        state.truncations.remove(&key);
        state.lookups.remove(key);
        state.is_over |= state.fetcher.is_empty();
        if state.is_over {
            self.changed.notify_one();
        }
        state.is_over
    }

    /// Runs until no partition is left or `stop` is cancelled.
    pub(super) async fn run(
        &self,
        links: &Links,
        partitions: &Partitions,
        remote: Option<Arc<RemoteStorage>>,
        stop: &CancellationToken,
    ) {
        let find = move |partition, leader| resume::find_in(remote.clone(), partition, leader);
        tokio::select! {
            biased;
            () = self.connect_and_fetch(links, partitions, stop) => {}
            () = self.run_lookups(find) => {}
            () = self.keep_storing_starts(partitions) => {}
        }
    }

    async fn connect_and_fetch(&self, links: &Links, partitions: &Partitions, stop: &CancellationToken) {
        let mut backoff = Backoff::new(PAUSE_MIN, clamp::millis(self.settings.backoff_ms).max(PAUSE_MIN));
        while !self.is_over() {
            let attempt = async {
                let link = links.connect(self.leader).await?;
                tracing::debug!(leader = self.leader.0, "connected to a leader");
                self.fetch_over(&link, links, partitions, &mut backoff).await
            };
            let Some(ended) = stop.run_until_cancelled(attempt).await else { return };
            self.state.lock().fetcher.on_lost();
            if let Err(error) = ended {
                links.lost(self.leader, &error);
                tracing::warn!(leader = self.leader.0, %error, "cannot fetch from a leader, trying again");
                if stop.run_until_cancelled(tokio::time::sleep(backoff.advance())).await.is_none() {
                    return;
                }
            }
        }
    }

    /// Fetches over one connection until it fails or a fetch is cancelled. Only a response resets the reconnect `backoff`, because
    /// a leader can accept connections and still fail every fetch.
    async fn fetch_over(
        &self,
        link: &Link,
        links: &Links,
        partitions: &Partitions,
        backoff: &mut Backoff,
    ) -> Result<(), ClientError> {
        let wait_max = clamp::millis(self.settings.wait_ms_max);
        let opened = Instant::now();
        while !self.is_over() {
            self.reset(link).await?;
            self.queue_lookups(link).await?;
            self.truncate(partitions).await;
            self.state.lock().check_stalls(partitions);
            let Some(request) = self.next_request(links.broker_epoch()) else {
                self.idle().await;
                continue;
            };
            let response = tokio::select! {
                biased;
                response = link.fetch(&request) => response?,
                () = self.is_interrupted(opened + wait_max) => return Ok(()),
            };
            backoff.reset(Duration::ZERO);
            self.keep_replaced(&response);
            let steps = self.state.lock().fetcher.on_response(now(), response);
            self.do_steps(steps).await;
        }
        Ok(())
    }

    fn next_request(&self, broker_epoch: i64) -> Option<FetchRequest> {
        let mut state = self.state.lock();
        let State { fetcher, targets, .. } = &mut *state;
        let mut request = fetcher.next_fetch(now(), broker_epoch, targets)?;
        if !targets.unstored_starts.get_mut().is_empty() {
            self.start_queued.notify_one();
            request.max_wait_ms = request.max_wait_ms.min(starts::INTERVAL_MS);
        }
        Some(request)
    }

    /// Waits until there may be a partition to fetch.
    async fn idle(&self) {
        let now = now();
        let deadline = self.state.lock().fetcher.next_deadline(now);
        let left = deadline.map_or(self.settings.backoff_ms, |at| at.ms_since(now));
        let left = Duration::from_millis(u64::try_from(left).unwrap_or(1));
        tokio::select! {
            biased;
            _ = tokio::time::timeout(left, self.changed.notified()) => {}
            () = self.lookup_ended.notified() => {}
        }
    }

    /// Completes when partitions are added while the fetch is waiting for records at the leader, but not before `earliest`.
    async fn is_interrupted(&self, earliest: Instant) {
        tokio::time::sleep_until(earliest).await;
        loop {
            self.changed.notified().await;
            if self.state.lock().fetcher.may_cancel() {
                return;
            }
        }
    }

    /// Requests the leader's log start and end offsets for partitions whose fetch offset is out of range.
    async fn reset(&self, link: &Link) -> Result<(), ClientError> {
        let requested = self.state.lock().fetcher.resetting(now());
        if requested.is_empty() {
            return Ok(());
        }
        let ends = link.ends(requested).await?;
        let step = |(key, epoch, ends)| self.state.lock().fetcher.on_leader_offsets(now(), key, epoch, ends);
        let steps = ends.into_iter().filter_map(step).collect();
        self.do_steps(steps).await;
        Ok(())
    }

    /// Requests the leader's offsets for partitions whose fetch offset has moved to the bucket.
    async fn queue_lookups(&self, link: &Link) -> Result<(), ClientError> {
        let requested = self.state.lock().fetcher.moved(now());
        if !requested.is_empty() {
            let tiers = link.tiers(&requested).await?;
            debug_assert!(tiers.len() == requested.len(), "each requested partition gets a result");
            for ((key, _, epoch), leader) in requested.into_iter().zip(tiers) {
                self.on_leader_tier(key, epoch, leader);
            }
        }
        Ok(())
    }
}

impl State {
    fn queue_truncation(&mut self, key: Key, truncation: Truncation) {
        if self.is_target(key, &truncation.partition) && self.fetcher.follows(key, truncation.leader_epoch) {
            self.fetcher.pause(key, truncation.leader_epoch);
            self.truncations.insert(key, truncation);
        }
    }

    /// Passes the result of a step to the fetcher. Ignores the result if the log was closed and replaced in the meantime.
    fn on_position(
        &mut self,
        partition: &Arc<Partition>,
        epoch: LeaderEpoch,
        position: Result<Position, StepError>,
    ) {
        let key = partition.key();
        if self.is_target(key, partition) {
            self.fetcher.on_position(now(), key, epoch, position);
        }
    }

    fn is_target(&self, key: Key, partition: &Arc<Partition>) -> bool {
        self.targets.partitions.get(&key).is_some_and(|it| Arc::ptr_eq(it, partition))
    }

    /// Makes the next request check all partitions if a stall has started or ended.
    fn check_stalls(&mut self, partitions: &Partitions) {
        let dirs = partitions.dirs().iter();
        let stalls = dirs.fold((0, 0), |(total, current), dir| {
            (total + dir.io.stall_count(), current + u64::from(dir.io.is_stalled()))
        });
        if std::mem::replace(&mut self.stalls, stalls) != stalls {
            self.fetcher.mark_all();
        }
    }
}

/// Returns true if the replica has taken the role of a follower in `epoch`.
pub(super) fn follows_in(partition: &Partition, epoch: LeaderEpoch) -> bool {
    let progress = partition.progress();
    progress.is_follower && progress.leader_epoch == epoch
}

#[cfg(test)]
mod tests;
