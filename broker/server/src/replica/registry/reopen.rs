//! Periodic failure handling: takes closed logs offline, probes full directories, and reopens offline logs.
//!
//! Log recovery can be slow, so it runs without the `changes` lock, and a separate task reports failures to the controller. No
//! log is created under the name of a log that is being opened.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_storage::PartitionKey;

use super::hosting::LogToOpen;
use super::offline::State;
use super::{HostedPartitions, Inner, LogDir, Partitions};
use crate::replica::partition::Partition;
use crate::rpc::update_queue::Key;

impl Partitions {
    /// Takes closed logs offline, probes full directories and informs the controller. Blocks.
    pub(super) fn report_failures(&self) {
        let full: Vec<_> = self.dirs().iter().filter(|dir| dir.health.is_full()).collect();
        for dir in full.iter().filter(|dir| dir.health.probe(&*self.0.disk)) {
            self.0
                .offline()
                .values_mut()
                .filter(|it| Arc::ptr_eq(&it.dir, dir))
                .for_each(|it| it.ticks_to_wait = 0);
        }
        self.0.dirs.retry_mark(&*self.0.disk);
        let has_closed =
            self.dirs().iter().filter(|dir| dir.has_closed_logs.swap(false, Ordering::Acquire)).count() > 0;
        if full.is_empty() && !has_closed && self.0.offline().is_empty() {
            return;
        }
        self.0.change_hosted(|hosted| {
            let closed: Vec<_> =
                hosted.partitions().filter(|it| it.close_cause().is_some()).cloned().collect();
            closed.iter().for_each(|partition| self.0.take_offline(hosted, partition));
            for partition in hosted.partitions().filter(|it| full.iter().any(|dir| it.is_in(dir))) {
                self.0.report_directory(&hosted.image, partition);
            }
        });
    }

    /// Runs one round of retries: opens the offline logs whose backoff has expired. Blocks.
    pub(super) fn reopen_logs(&self) {
        let mut due = Vec::new();
        for (id, replica) in self.0.offline().iter_mut() {
            replica.ticks_to_wait = replica.ticks_to_wait.saturating_sub(1);
            due.extend((replica.ticks_to_wait == 0).then_some(*id));
        }
        due.iter().for_each(|id| _ = self.0.reopen(id));
    }
}

impl Inner {
    fn reopen(&self, id: &Key) -> Option<()> {
        let changes = self.lock_changes();
        let image = self.hosted.load().image.clone();
        let (topic, assigned) = self.assignment(&image, id)?;
        let (dir, recovery) = {
            let mut offline = self.offline();
            let replica = offline
                .get_mut(id)
                .filter(|it| !matches!(it.state, State::Incomplete(_)) && self.may_return(assigned, it))?;
            replica.is_opening = true;
            (replica.dir.clone(), replica.recovery)
        };
        drop(changes);
        let log =
            LogToOpen { topic, index: id.1, config: self.topic_config(&image, &topic.name), dir, recovery };
        let opened = self.open_partition(&log);
        self.change_hosted(|hosted| {
            if let Some(partition) = self.serve_or_take_offline(&log, opened) {
                self.return_to_service(hosted, partition);
            }
            self.delete_unassigned(&hosted.image);
        });
        Some(())
    }

    /// Whether a retry is opening a log of this name.
    pub(super) fn is_opening(&self, key: &PartitionKey) -> bool {
        self.offline().values().any(|replica| replica.is_opening && replica.key == *key)
    }

    /// Applies `change` to the hosted partitions, updates the offline replicas to match the image, and publishes the result.
    pub(super) fn change_hosted(&self, change: impl FnOnce(&mut HostedPartitions)) {
        let _changes = self.lock_changes();
        let mut hosted = HostedPartitions::clone(&self.hosted.load());
        change(&mut hosted);
        self.accept_incomplete(&mut hosted);
        self.report_offline(&hosted.image);
        self.clear_power_losses();
        let has_reopened = std::mem::take(&mut hosted.has_reopened);
        self.hosted.store(Arc::new(hosted));
        if has_reopened {
            self.reopened.notify_one();
        }
    }

    /// Brings each log that lost committed records back online if the metadata allows it. One checkpoint write covers all of
    /// these logs.
    fn accept_incomplete(&self, hosted: &mut HostedPartitions) {
        let mut accepted = Vec::new();
        for (id, replica) in self.offline().iter() {
            if let (State::Incomplete(partition), Some((_, assigned))) =
                (&replica.state, self.assignment(&hosted.image, id))
                && self.may_return(assigned, replica)
            {
                replica.dir.checkpoints().lower(&replica.key, partition.log_end_offset());
                accepted.push(partition.clone());
            }
        }
        // After a failed write, the log stays offline until the next attempt.
        let is_stored =
            |it: &Arc<Partition>| it.forget_lost_batches().is_ok() && self.lower_checkpoints(it).is_ok();
        for partition in accepted.into_iter().filter(is_stored) {
            self.offline().remove(&(partition.topic_id, partition.index));
            self.return_to_service(hosted, partition);
        }
    }

    /// Puts a reopened partition back into service. Checks the metadata and the directory again, because they may have changed
    /// while the log was being opened.
    fn return_to_service(&self, hosted: &mut HostedPartitions, partition: Arc<Partition>) {
        let Some((topic, assigned)) = self.assignment(&hosted.image, &(partition.topic_id, partition.index))
        else {
            return self.delete(&[partition]);
        };
        if !partition.dir().is_online() {
            return self.take_offline(hosted, &partition);
        }
        partition.configure(self.topic_config(&hosted.image, &topic.name));
        self.take_role(&hosted.image, &partition, assigned);
        self.report_directory(&hosted.image, &partition);
        hosted.insert_partition(partition);
        hosted.has_reopened = true;
    }

    /// Clears the power loss flag of each directory whose logs are all online again.
    pub(super) fn clear_power_losses(&self) {
        if !self.is_recovered.load(Ordering::Acquire) {
            // Startup has not opened all logs yet.
            return;
        }
        let is_recovered = |dir: &&Arc<LogDir>| !self.offline().values().any(|it| Arc::ptr_eq(&it.dir, dir));
        for dir in self.dirs.online().filter(|dir| dir.has_power_loss()).filter(is_recovered) {
            self.dirs.clear_power_loss(&*self.disk, dir);
        }
    }
}
