//! Reports the changes of partitions to the fetches and fetch sessions that watch them, so that a fetch skips idle partitions.
//!
//! A subscription reports one change and then ends. The reader reads the partition again, and subscribes with that result.
//!
//! While an idle follower is subscribed, each fetch in its session shows that it is still caught up. The partition keeps the time
//! of the last such fetch when the subscription ends, and the follower's lag counts from there.
//!
//! Lock order: `Partition::state`, [`Subscriptions`], `Shared::changed`. None is held during a disk call.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use milena_core::acl::Acls;
use milena_core::fetcher::Key;
use milena_core::partition::Replica;
use milena_core::principal::Principal;
use milena_protocol::{NodeId, Offset, Timestamp};
use milena_sync::Mutex;
use tokio::sync::Notify;

use super::{FollowerId, Isolation, Partition, Progress, Read, ReadRequest};
use crate::runtime::task;

/// The inputs of a fetch that affect the results of all its partitions.
#[derive(PartialEq)]
pub(crate) struct FetchScope {
    pub(crate) follower: Option<FollowerId>,
    pub(crate) isolation: Isolation,
    pub(crate) leader_only: bool,
    pub(crate) selects_replicas: bool,
    /// `None` if the fetch needs no authorization for its topics.
    pub(crate) permissions: Option<Permissions>,
}

/// The inputs of a consumer's authorization.
pub(crate) struct Permissions {
    pub(crate) principal: Arc<Principal>,
    pub(crate) address: IpAddr,
    pub(crate) acls: Acls,
}

impl PartialEq for Permissions {
    fn eq(&self, other: &Self) -> bool {
        self.principal == other.principal
            && self.address == other.address
            && self.acls.is_clone_of(&other.acls)
    }
}

/// Collects the changes of the partitions in one fetch or fetch session.
pub(crate) struct Watcher {
    pub(crate) scope: FetchScope,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    follower: Option<FollowerId>,
    /// The positions of the changed partitions. Each subscription adds at most one, and each fetch takes all.
    changed: Mutex<Vec<u64>>,
    notify: Notify,
    fetched_at: AtomicI64,
    is_dropped: AtomicBool,
}

impl Watcher {
    pub(crate) fn new(scope: FetchScope) -> Self {
        Self { shared: Arc::new(Shared { follower: scope.follower, ..Shared::default() }), scope }
    }

    /// Records that the follower has repeated its fetch of all subscribed partitions.
    pub(crate) fn fetched(&self, now: Timestamp) {
        self.shared.fetched_at.store(now.0, Ordering::Release);
    }

    /// Takes the positions of the changed partitions.
    pub(crate) fn take_changed(&self) -> Vec<u64> {
        std::mem::take(&mut *self.shared.changed.lock())
    }

    /// Waits for a change, and takes the positions of the changed partitions. Cancel safe.
    pub(crate) async fn changed(&self) -> Vec<u64> {
        loop {
            let changed = self.take_changed();
            if !changed.is_empty() {
                return changed;
            }
            self.shared.notify.notified().await;
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.shared.is_dropped.store(true, Ordering::Relaxed);
    }
}

impl Shared {
    fn report(self: &Arc<Self>, position: u64) {
        if !self.is_dropped.load(Ordering::Relaxed) {
            self.changed.lock().push(position);
            let shared = self.clone();
            task::after_brief(move || shared.notify.notify_one());
        }
    }
}

/// The subscriptions to one partition. There is at most one for each [`Watcher`].
#[derive(Default)]
pub(super) struct Subscriptions {
    open: Vec<Subscription>,
    /// For each follower, the time of the last fetch that an ended subscription covered.
    idle_fetches: Vec<(NodeId, Timestamp)>,
    /// The log start offset at the last publication.
    log_start: Offset,
}

struct Subscription {
    watcher: Arc<Shared>,
    position: u64,
    is_idle: bool,
}

impl Subscription {
    fn idle_fetch(&self) -> Option<(NodeId, Timestamp)> {
        let follower = self.watcher.follower.filter(|_| self.is_idle)?;
        Some((follower.node, Timestamp(self.watcher.fetched_at.load(Ordering::Acquire))))
    }
}

impl Subscriptions {
    fn end_if(&mut self, ends: impl Fn(&Subscription) -> bool, on_end: impl Fn(&Subscription)) {
        for ended in self.open.extract_if(.., |subscription| ends(subscription)) {
            if let Some((node, at)) = ended.idle_fetch() {
                match self.idle_fetches.iter_mut().find(|(known, _)| *known == node) {
                    Some((_, last)) => *last = at.max(*last),
                    None => self.idle_fetches.push((node, at)),
                }
            }
            on_end(&ended);
        }
    }

    fn report_if(&mut self, is_affected: impl Fn(&Subscription) -> bool) {
        self.end_if(is_affected, |ended| ended.watcher.report(ended.position));
    }

    fn remove(&mut self, watcher: &Watcher) {
        self.end_if(|it| Arc::ptr_eq(&it.watcher, &watcher.shared), |_| ());
    }

    fn add(&mut self, subscription: Subscription) {
        if self.open.len() == self.open.capacity() {
            self.end_if(|it| it.watcher.is_dropped.load(Ordering::Relaxed), |_| ());
            self.open.reserve_exact(self.open.len().max(1));
        }
        let is_same = |it: &Subscription| Arc::ptr_eq(&it.watcher, &subscription.watcher);
        debug_assert!(!self.open.iter().any(is_same), "a watcher has one subscription to a partition");
        self.open.push(subscription);
    }

    /// Reports the publication of `state` to the watchers that it affects.
    pub(super) fn report_change(
        &mut self,
        state: &Replica,
        log_start: Offset,
        before: &Progress,
        after: &Progress,
    ) {
        let view = |it: &Progress| {
            (it.high_watermark, it.last_stable_offset, it.leader_epoch, it.is_leader, it.is_follower)
        };
        let affects_all =
            std::mem::replace(&mut self.log_start, log_start) != log_start || view(before) != view(after);
        self.report_if(|it| {
            let affects_follower = |id: FollowerId| {
                before.log_end != after.log_end
                    || it.is_idle && !state.is_follower_idle(id.node, id.broker_epoch)
            };
            affects_all || it.watcher.follower.is_some_and(affects_follower)
        });
    }

    /// Passes the times of the skipped fetches to the replica state.
    pub(super) fn apply_idle_fetches(&mut self, state: &mut Replica) {
        let ended = std::mem::take(&mut self.idle_fetches);
        for (node, at) in self.open.iter().filter_map(Subscription::idle_fetch).chain(ended) {
            state.on_idle_fetch(node, at);
        }
    }
}

/// The partitions that have changed since their last [`Partition::watch_next_change`].
#[derive(Default)]
pub(crate) struct ChangedPartitions(Mutex<BTreeSet<Key>>);

impl ChangedPartitions {
    pub(crate) fn take(&self) -> BTreeSet<Key> {
        std::mem::take(&mut *self.0.lock())
    }
}

/// Receives the next change of one partition.
#[derive(Default)]
pub(super) struct NextChange(Mutex<Option<Arc<ChangedPartitions>>>);

impl NextChange {
    pub(super) fn report(&self, key: Key) {
        if let Some(changed) = self.0.lock().take() {
            changed.0.lock().insert(key);
        }
    }
}

impl Read {
    /// Returns true if the reader that sent `request` already has all records that it may read.
    pub(crate) fn is_at_end(&self, request: &ReadRequest) -> bool {
        let end = match request.isolation {
            Isolation::LogEnd => self.log_end,
            Isolation::Uncommitted => self.high_watermark,
            Isolation::Committed => self.last_stable_offset,
        };
        request.offset == end && self.records.is_empty() && self.diverged.is_none()
    }

    fn is_current(&self, partition: &Partition, request: &ReadRequest) -> bool {
        let now = partition.progress();
        (now.high_watermark, now.last_stable_offset) == (self.high_watermark, self.last_stable_offset)
            && (now.log_end, partition.log_start_offset()) == (self.log_end, self.log_start_offset)
            && !now.has_failed
            && partition.check_reader(request.current_leader_epoch, request.leader_only).is_ok()
            && partition.dir.load().health.check_read().is_ok()
    }
}

impl Partition {
    /// Reports `position` to `watcher` as soon as `read` may no longer be the result of `request`. Returns true if the partition
    /// is idle: fetches can skip it until that report.
    pub(crate) fn subscribe(
        &self,
        watcher: &Watcher,
        position: u64,
        request: &ReadRequest,
        read: &Read,
    ) -> bool {
        let follower = watcher.scope.follower.map(|follower| (follower, self.lock()));
        let mut subscriptions = self.subscriptions.lock();
        subscriptions.remove(watcher);
        // Changes are published before they are reported under this lock, so none falls between the check and the subscription.
        if !read.is_current(self, request) {
            watcher.shared.report(position);
            return false;
        }
        let is_idle = read.is_at_end(request)
            && follower.as_ref().is_none_or(|(id, state)| state.is_follower_idle(id.node, id.broker_epoch));
        subscriptions.add(Subscription { watcher: watcher.shared.clone(), position, is_idle });
        is_idle
    }

    /// Ends the subscription of `watcher` without a report.
    pub(crate) fn unsubscribe(&self, watcher: &Watcher) {
        self.subscriptions.lock().remove(watcher);
    }

    /// Returns the published state. The next change adds this partition to `changed`, before any client can see that change.
    pub(crate) fn watch_next_change(&self, changed: &Arc<ChangedPartitions>) -> Progress {
        let _state = self.lock();
        *self.next_change.0.lock() = Some(changed.clone());
        self.progress()
    }

    /// Reports to all watchers that reads have started to fail.
    pub(crate) fn report_unreadable(&self) {
        self.next_change.report(self.key());
        self.subscriptions.lock().report_if(|_| true);
    }
}

#[cfg(test)]
mod tests;
