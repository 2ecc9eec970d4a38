//! Replicas of this broker that do not serve, and their return.
//!
//! | state | cause | the controller is told | ends |
//! |---|---|---|---|
//! | not created | a new log could not be created | [`CLOSED`], if another replica can lead | when a retry succeeds |
//! | unopened | recovery failed | [`CLOSED`] | when a retry succeeds |
//! | closed | a change failed and was not undone | [`CLOSED`] | as unopened, once the metadata shows the report |
//! | incomplete | the log ends below its high watermark | [`INCOMPLETE`] | once the metadata shows the report |
//!
//! A closed replica waits for the metadata because it must not lead again in the same epoch: its log and its pending ISR
//! change are no longer the same. An incomplete one keeps its stored high watermark until then, so the next start finds the
//! loss too. Retries back off up to [`RETRY_TURNS_MAX`] turns of [`Partitions::resume`].

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError};

use milena_core::metadata::directory::{CLOSED, INCOMPLETE, LOST};
use milena_core::metadata::{MetadataImage, PartitionImage, TopicImage};
use milena_protocol::TopicId;
use milena_storage::{PartitionKey, StorageError};

use super::checkpoints::File;
use super::hosting::{LogToOpen, Recovery};
use super::{Hosted, Inner, LogDir, Partitions, lost};
use crate::exchange::Key;
use crate::partition::Partition;

/// The most turns between two attempts to open a log.
const RETRY_TURNS_MAX: u32 = 30;

pub(super) struct OfflineReplica {
    pub(super) key: PartitionKey,
    pub(super) dir: Arc<LogDir>,
    pub(super) state: State,
    /// `None` for a log that is to be created.
    recovery: Option<Recovery>,
    failed_attempts: u32,
    turns_to_wait: u32,
}

pub(super) enum State {
    NotCreated,
    Unopened,
    Closed,
    Incomplete(Arc<Partition>),
}

impl OfflineReplica {
    pub(super) fn needs_recovery_in(&self, dir: &LogDir) -> bool {
        std::ptr::eq(&*self.dir, dir) && matches!(self.state, State::Unopened)
    }
}

impl Partitions {
    /// One turn of the work that follows failures: takes closed logs offline, probes full directories, informs the
    /// controller, and retries the logs that are due. Blocks.
    pub(super) fn resume(&self) {
        let disk = &*self.0.disk;
        let was_full = |dir: &&Arc<LogDir>| dir.health.is_full();
        let full: Vec<_> =
            self.dirs().iter().filter(was_full).inspect(|dir| _ = dir.health.probe(disk)).collect();
        let has_closed =
            self.dirs().iter().filter(|dir| dir.has_closed_logs.swap(false, Ordering::Acquire)).count() > 0;
        if full.is_empty() && !has_closed && self.0.offline().is_empty() {
            return;
        }
        let _changes = self.0.lock_changes();
        let mut hosted = Hosted::clone(&self.0.hosted.load());
        let closed: Vec<_> = hosted.partitions().filter(|it| it.close_cause().is_some()).cloned().collect();
        closed.iter().for_each(|partition| self.0.take_offline(&mut hosted, partition));
        for partition in hosted.partitions().filter(|it| full.iter().any(|dir| it.is_in(dir))) {
            self.0.report_directory(&hosted.image, partition);
        }
        for replica in self.0.offline().values_mut() {
            let has_space_again =
                full.iter().any(|dir| Arc::ptr_eq(dir, &replica.dir) && !dir.health.is_full());
            replica.turns_to_wait = if has_space_again { 0 } else { replica.turns_to_wait.saturating_sub(1) };
        }
        let has_opened = self.0.reopen(&mut hosted);
        self.0.hosted.store(Arc::new(hosted));
        if has_opened {
            self.0.reopened.notify_one();
        }
    }
}

impl Inner {
    pub(super) fn offline(&self) -> MutexGuard<'_, BTreeMap<Key, OfflineReplica>> {
        self.offline.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens or creates a log. If it cannot serve, it is offline from now on.
    pub(super) fn open_or_take_offline(&self, log: &LogToOpen<'_>) -> Option<Arc<Partition>> {
        let (id, key) = ((log.topic.id, log.index), log.key());
        let mut recovery = log.recovery;
        let state = match self.open_partition(log) {
            Ok(partition) if !log.has_lost_records(&partition) => {
                self.offline().remove(&id);
                return Some(Arc::new(partition));
            }
            Ok(partition) => {
                let log_end = partition.log_end_offset().0;
                tracing::error!(
                    topic = key.topic,
                    partition = key.index.0,
                    log_end,
                    "log has lost committed records; reporting it to the controller"
                );
                State::Incomplete(Arc::new(partition))
            }
            Err(error) => {
                let of_storage = error.downcast_ref::<StorageError>();
                if of_storage.is_none_or(|error| !log.dir.health.report(error)) {
                    let error = format!("{error:#}");
                    tracing::error!(
                        topic = key.topic,
                        partition = key.index.0,
                        error,
                        "cannot open log, it stays offline until a retry succeeds"
                    );
                }
                // A check of the whole log truncates it at the damage, so another replica must have the records.
                if let (Some(recovery), Some(StorageError::Corrupt { .. })) = (&mut recovery, of_storage) {
                    recovery.is_clean = false;
                    recovery.checks_whole_log =
                        log.assigned().is_some_and(|it| lost::others_count(self.node_id, it));
                }
                if recovery.is_some() { State::Unopened } else { State::NotCreated }
            }
        };
        let mut offline = self.offline();
        let failed_attempts = offline.get(&id).map_or(0, |before| before.failed_attempts).saturating_add(1);
        let backoff = 2_u32.saturating_pow(failed_attempts.saturating_sub(2)).min(RETRY_TURNS_MAX);
        let turns_to_wait = if matches!(state, State::Incomplete(_)) { 0 } else { backoff };
        offline.insert(
            id,
            OfflineReplica { key, dir: log.dir.clone(), state, recovery, failed_attempts, turns_to_wait },
        );
        None
    }

    /// Takes a partition out of service after its log was closed or its directory failed.
    pub(super) fn take_offline(&self, hosted: &mut Hosted, partition: &Partition) {
        self.cancel_move(partition);
        partition.abandon();
        hosted.remove_partition(partition);
        let dir = partition.dir();
        dir.checkpoints().update(&File::ALL, partition);
        let is_damaged = partition.close_cause().is_some_and(|cause| cause.is_damage);
        let recovery = Some(Recovery { rebuilds_aborted_index: is_damaged, ..Recovery::default() });
        let (key, state) = (partition.key.clone(), State::Closed);
        let replica = OfflineReplica { key, dir, state, recovery, failed_attempts: 0, turns_to_wait: 0 };
        self.offline().insert((partition.topic_id, partition.index), replica);
    }

    /// Keeps a replica offline whose log may be in the directory `failed`.
    pub(super) fn await_directory(&self, topic_id: TopicId, key: PartitionKey, failed: &Arc<LogDir>) {
        failed.takes_log();
        let (id, dir, state) = ((topic_id, key.index), failed.clone(), State::Unopened);
        self.offline().insert(
            id,
            OfflineReplica { key, dir, state, recovery: None, failed_attempts: 0, turns_to_wait: 0 },
        );
    }

    /// Deletes the offline replicas that `image` no longer places on this broker.
    pub(super) fn forget_unassigned(&self, image: &MetadataImage) {
        let is_gone = |id: &Key, _: &mut OfflineReplica| self.assignment(image, id).is_none();
        let gone: Vec<_> = self.offline().extract_if(.., is_gone).collect();
        for ((topic_id, _), OfflineReplica { key, dir, .. }) in gone {
            dir.loses_log();
            dir.checkpoints().remove(&key);
            self.condemned.add_unrenamed(&dir.folder, key, topic_id);
        }
    }

    /// Reports the offline replicas to the controller, and opens those that are due. Returns whether any serves again.
    pub(super) fn reopen(&self, hosted: &mut Hosted) -> bool {
        let image = hosted.image.clone();
        let mut due = Vec::new();
        for (id, replica) in self.offline().iter().filter(|(_, replica)| replica.dir.is_online()) {
            let Some((topic, assigned)) = self.assignment(&image, id) else { continue };
            let may_open = self.is_reported(replica, assigned) || matches!(replica.state, State::Unopened);
            if may_open && replica.turns_to_wait == 0 {
                let recovered =
                    if let State::Incomplete(it) = &replica.state { Some(it.clone()) } else { None };
                if let Some(partition) = &recovered {
                    replica.dir.checkpoints().lower(&replica.key, partition.log_end_offset());
                }
                due.push((topic, id.1, replica.dir.clone(), replica.recovery, recovered));
            }
        }
        let mut has_opened = false;
        for (topic, index, dir, recovery, recovered) in due {
            let log =
                LogToOpen { topic, index, config: self.topic_config(&image, &topic.name), dir, recovery };
            let opened = match recovered {
                Some(partition) => self.lower_checkpoints(&partition).ok().map(|()| partition),
                None => self.open_or_take_offline(&log),
            };
            if let (Some(partition), Some(assigned)) = (opened, log.assigned()) {
                self.offline().remove(&(topic.id, index));
                partition.configure(log.config.clone());
                self.take_role(&image, &partition, assigned);
                self.report_directory(&image, &partition);
                hosted.insert_partition(partition);
                has_opened = true;
            }
        }
        self.report_offline(&image);
        has_opened
    }

    pub(super) fn report_offline(&self, image: &MetadataImage) {
        for (id, replica) in self.offline().iter() {
            let Some((_, assigned)) = self.assignment(image, id) else { continue };
            // The controller learns of a failed directory from the heartbeats, but the metadata may name another one.
            let is_named = |dir: &Arc<LogDir>| assigned.directory(self.node_id) == Some(dir.id);
            if !replica.dir.is_online() && !self.dirs.online().any(is_named) {
                continue;
            }
            let directory = match replica.state {
                State::NotCreated if !self.can_another_lead(image, assigned) => replica.dir.id,
                State::Incomplete(_) if !self.is_reported(replica, assigned) => INCOMPLETE,
                State::Incomplete(_) => continue,
                State::NotCreated | State::Unopened | State::Closed => CLOSED,
            };
            if assigned.directory(self.node_id) != Some(directory) && !self.is_lost(assigned) {
                self.assignments.submit(*id, directory);
            }
        }
    }

    /// Whether `image` shows the report of every offline replica that must not be elected.
    pub(super) fn are_offline_replicas_reported(&self, image: &MetadataImage) -> bool {
        self.offline().iter().filter(|(_, replica)| replica.dir.is_online()).all(|(id, replica)| {
            self.assignment(image, id).is_none_or(|(_, assigned)| self.is_reported(replica, assigned))
        })
    }

    fn is_reported(&self, replica: &OfflineReplica, assigned: &PartitionImage) -> bool {
        let directory = assigned.directory(self.node_id);
        self.is_lost(assigned)
            || match replica.state {
                State::NotCreated => true,
                State::Unopened | State::Closed => matches!(directory, Some(CLOSED | INCOMPLETE)),
                State::Incomplete(_) => directory == Some(INCOMPLETE),
            }
    }

    /// The controller keeps [`LOST`] for a replica outside of the ISR, whatever its broker reports.
    fn is_lost(&self, assigned: &PartitionImage) -> bool {
        assigned.directory(self.node_id) == Some(LOST) && !assigned.isr.contains(&self.node_id)
    }

    /// The metadata of a partition that has a replica on this broker.
    pub(super) fn assignment<'a>(
        &self,
        image: &'a MetadataImage,
        (topic, index): &Key,
    ) -> Option<(&'a TopicImage, &'a PartitionImage)> {
        let topic = image.topic_by_id(*topic)?;
        Some((topic, topic.partition(*index).filter(|it| it.replicas.contains(&self.node_id))?))
    }
}
