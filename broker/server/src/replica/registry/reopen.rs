//! Periodic failure handling: takes closed logs offline, probes full directories, and reopens offline logs.
//!
//! Log recovery can be slow, so it runs without any lock, and a separate task reports failures to the controller. No
//! log is created under the name of a log that is being opened.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_core::metadata::MetadataImage;
use milena_storage::PartitionKey;

use super::hosting::LogToOpen;
use super::offline::State;
use super::{Inner, LogDir, Partitions};
use crate::replica::partition::{Following, Partition};
use crate::rpc::update_queue::Key;

impl Partitions {
    /// Takes the closed logs of `dir` offline, probes it if it is full, and informs the controller. Blocks.
    pub(super) fn report_failures_in(&self, dir: &Arc<LogDir>) {
        let was_full = dir.health.is_full();
        if was_full && dir.health.probe(&*self.0.disk) {
            self.0
                .offline
                .lock()
                .values_mut()
                .filter(|it| Arc::ptr_eq(&it.dir, dir))
                .for_each(|it| it.ticks_to_wait = 0);
        }
        if dir.has_closed_logs.swap(false, Ordering::Acquire) {
            let _changes = dir.changes.lock();
            self.0.take_offline(dir, |partition| partition.failures().close_cause().is_some());
        }
        if was_full || self.0.has_offline_in(dir) {
            self.0.change_hosted(|hosted| {
                if was_full {
                    self.0.report_replicas_in(dir, hosted, &hosted.image, |_| true);
                }
            });
            self.start_job(dir);
        }
    }

    /// Runs one round of retries: opens the offline logs of `dir` whose backoff has expired. Blocks.
    pub(super) fn reopen_logs_in(&self, dir: &Arc<LogDir>) {
        let mut due = Vec::new();
        for (id, replica) in self.0.offline.lock().iter_mut().filter(|(_, it)| Arc::ptr_eq(&it.dir, dir)) {
            replica.ticks_to_wait = replica.ticks_to_wait.saturating_sub(1);
            due.extend((replica.ticks_to_wait == 0).then_some(*id));
        }
        if due.iter().filter_map(|id| self.0.reopen(dir, id)).count() > 0 {
            self.start_job(dir);
        }
    }
}

impl Inner {
    fn reopen(&self, dir: &Arc<LogDir>, id: &Key) -> Option<()> {
        let changes = (dir.changes.lock(), self.changes.lock());
        let image = self.hosted.load().image.clone();
        let (topic, assigned) = self.assignment(&image, id)?;
        let recovery = {
            let mut offline = self.offline.lock();
            let replica = offline.get_mut(id).filter(|it| {
                Arc::ptr_eq(&it.dir, dir)
                    && !matches!(it.state, State::Incomplete(_))
                    && self.may_return(assigned, it)
            })?;
            replica.is_opening = true;
            replica.recovery
        };
        drop(changes);
        let config = self.topic_config(&image, &topic.name);
        let log = LogToOpen {
            topic,
            index: id.1,
            config,
            dir: dir.clone(),
            recovery,
            trust: self.trust(&image, dir, id),
        };
        let opened = self.open_partition(&log);
        let _changes = dir.changes.lock();
        self.return_to_service(dir, || Vec::from_iter(self.serve_or_take_offline(&log, opened)));
        Some(())
    }

    /// Whether a retry is opening a log of this name.
    pub(super) fn is_opening(&self, key: &PartitionKey) -> bool {
        self.offline.lock().values().any(|replica| replica.is_opening && replica.key == *key)
    }

    /// Brings each log of `dir` that lost committed records back online if the metadata allows it. One checkpoint write covers
    /// all of these logs. The caller must hold the directory's `changes` lock.
    pub(super) fn accept_incomplete(&self, dir: &Arc<LogDir>) {
        let changes = self.changes.lock();
        let (hosted, mut accepted) = (self.hosted.load_full(), Vec::new());
        for (id, replica) in self.offline.lock().iter_mut().filter(|(_, it)| Arc::ptr_eq(&it.dir, dir)) {
            if let (State::Incomplete(partition), Some((_, assigned))) =
                (&replica.state, self.assignment(&hosted.image, id))
                && self.may_return(assigned, replica)
            {
                dir.checkpoints().lower(&replica.key, partition.log_end_offset());
                debug_assert!(!replica.is_opening, "one task at a time opens a replica");
                accepted.push(partition.clone());
                replica.is_opening = true;
            }
        }
        drop(changes);
        if accepted.is_empty() {
            return;
        }
        // After a failed write, the log stays offline until the next attempt.
        let is_stored =
            |it: &Arc<Partition>| it.forget_lost_batches().is_ok() && self.lower_checkpoints(it).is_ok();
        let (stored, failed): (Vec<_>, Vec<_>) = accepted.into_iter().partition(is_stored);
        self.return_to_service(dir, || {
            let mut offline = self.offline.lock();
            for partition in failed {
                offline.entry(partition.id()).and_modify(|it| it.is_opening = false);
            }
            stored.iter().for_each(|partition| _ = offline.remove(&partition.id()));
            stored
        });
    }

    /// Like [`Inner::start_serving`], for partitions that were offline.
    fn return_to_service(&self, dir: &LogDir, opened: impl FnOnce() -> Vec<Arc<Partition>>) {
        let is_serving = self.start_serving(dir, |image| {
            let opened = opened();
            opened
                .iter()
                .for_each(|partition| partition.configure(self.topic_config(image, partition.topic())));
            opened
        });
        if is_serving {
            self.reopened.notify_one();
        }
    }

    /// Publishes the partitions that `opened` returns under the registry's lock. Checks the metadata and the directory again,
    /// because they may have changed while the logs were being opened. Returns true if any partition serves. The caller must hold
    /// the directory's `changes` lock.
    pub(super) fn start_serving(
        &self,
        dir: &LogDir,
        opened: impl FnOnce(&MetadataImage) -> Vec<Arc<Partition>>,
    ) -> bool {
        debug_assert!(dir.changes.is_locked(), "the caller holds the directory's `changes` lock");
        let (mut serving, mut unassigned) = (Vec::new(), Vec::new());
        self.change_hosted(|hosted| {
            // No other thread uses these partitions, so their locks are free.
            for partition in opened(&hosted.image) {
                match self.assignment(&hosted.image, &partition.id()) {
                    Some((_, assigned)) if dir.is_online() => {
                        self.report_assigned(&hosted.image, &partition, assigned);
                        hosted.insert_partition(partition.clone());
                        serving.push(partition);
                    }
                    Some(_) => {
                        partition.abandon();
                        self.add_closed(&partition);
                    }
                    None => {
                        if hosted.image.topic_by_id(partition.topic_id()).is_none() {
                            self.traffic.remove(partition.topic_id());
                        }
                        unassigned.push(partition);
                    }
                }
            }
        });
        // A role change can sync the log. The directory's lock delays the roles of later images until this loop ends.
        let hosted = self.hosted.load_full();
        for partition in &serving {
            if let Some((_, assigned)) = self.assignment(&hosted.image, &partition.id()) {
                self.take_role(&hosted.image, partition, assigned);
            }
            dir.activity.add(partition.id());
        }
        self.delete(dir, unassigned);
        !serving.is_empty()
    }

    /// Clears the power loss flag of each directory whose logs are all online again.
    pub(super) fn clear_power_losses(&self) {
        if !self.is_recovered.load(Ordering::Acquire) {
            // Startup has not opened all logs yet.
            return;
        }
        let is_recovered = |dir: &&Arc<LogDir>| {
            let _changes = self.changes.lock();
            // Only the check of a copy finds that a log is mixed, so the next start must repeat it.
            let is_mixed = |it: &Arc<Partition>| Following::of(it).mixed_after().is_some();
            !self.has_offline_in(dir) && !self.hosted.load_full().partitions().any(is_mixed)
        };
        for dir in
            self.dirs.online().filter(|dir| dir.has_power_loss() || dir.is_unchecked()).filter(is_recovered)
        {
            self.dirs.clear_power_loss(&*self.disk, dir);
        }
    }
}
