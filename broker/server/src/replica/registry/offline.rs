//! The offline replicas of this broker and their reports to the controller. [`super::reopen`] brings them back online.
//!
//! | state | cause | report to the controller | state ends |
//! |---|---|---|---|
//! | not created | a new log could not be created | [`CLOSED`], if another replica can lead | when a retry succeeds |
//! | unopened | recovery failed, or the log may be in a failed directory | [`CLOSED`] | when a retry succeeds |
//! | closed | a change failed and was not undone | [`CLOSED`] | when the metadata shows the report and a retry succeeds |
//! | incomplete | the log ends below its high watermark, or lost batches to corruption | [`INCOMPLETE`] | when the metadata shows the report (see below) |
//!
//! A closed replica stays offline until the metadata shows its report. It must not lead again in the same epoch, because its log
//! may have changed and its pending ISR change is lost. An incomplete replica keeps its stored high watermark or its marker file
//! until the metadata shows its report, so that the next startup also detects the loss.
//!
//! An incomplete replica also stays offline while the partition has no leader, unless no other replica has a log. The controller
//! then compares the logs. A log that may be old counts as incomplete until that comparison; see [`super::doubt`].

use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_core::metadata::directory::{CLOSED, INCOMPLETE, LOST};
use milena_core::metadata::{MetadataImage, PartitionImage, TopicImage};
use milena_protocol::{NodeId, TopicId};
use milena_storage::{PartitionKey, StorageError};

use super::checkpoints::store_offsets;
use super::hosting::{LogToOpen, Recovery};
use super::{Inner, LogDir, lost};
use crate::replica::log_dir::File;
use crate::replica::partition::{Following, Partition};
use crate::rpc::update_queue::Key;

/// Maximum backoff between two attempts to open a log, in ticks of the periodic task that reopens logs.
const RETRY_TICKS_MAX: u32 = 30;

pub(super) struct OfflineReplica {
    pub(super) key: PartitionKey,
    pub(super) dir: Arc<LogDir>,
    pub(super) state: State,
    /// `None` for a log that is to be created.
    pub(super) recovery: Option<Recovery>,
    /// Number of consecutive failures, including cases in which the log opened but was closed again soon.
    pub(super) failures: u32,
    pub(super) ticks_to_wait: u32,
    /// True while a retry runs without the registry's lock. The replica must not be deleted during that time.
    pub(super) is_opening: bool,
    /// True once the metadata has marked this incomplete replica as [`INCOMPLETE`] or [`LOST`].
    was_reported: bool,
    pub(super) awaits_comparison: bool,
}

pub(super) enum State {
    NotCreated,
    Unopened,
    Closed,
    Incomplete(Arc<Partition>),
}

impl OfflineReplica {
    fn new(
        key: PartitionKey,
        dir: Arc<LogDir>,
        state: State,
        recovery: Option<Recovery>,
        failures: u32,
    ) -> Self {
        let ticks_to_wait = 2_u32.saturating_pow(failures.saturating_sub(2)).min(RETRY_TICKS_MAX);
        Self {
            key,
            dir,
            state,
            recovery,
            failures,
            ticks_to_wait,
            is_opening: false,
            was_reported: false,
            awaits_comparison: false,
        }
    }
}

impl Inner {
    /// Handles the result of opening or creating a log. Returns the partition if it can serve; otherwise records it as offline.
    pub(super) fn serve_or_take_offline(
        &self,
        log: &LogToOpen<'_>,
        opened: anyhow::Result<Partition>,
    ) -> Option<Arc<Partition>> {
        let (id, key, mut recovery) = ((log.topic.id, log.index), log.key(), log.recovery);
        let failures = self.offline.lock().remove(&id).map_or(0, |before| before.failures);
        // A mixed log is emptied to follow, so the controller must first stop counting on its records.
        let is_doubted = |partition: &Partition| {
            let is_one_of_several =
                |it| lost::is_electable(self.node_id, it) && lost::has_other_electable(self.node_id, it);
            log.trust.awaits_comparison
                || Following::of(partition).awaits_replica() && log.assigned().is_some_and(is_one_of_several)
        };
        let state = match opened {
            Ok(partition) if is_doubted(&partition) && !log.has_lost_records(&partition) => {
                State::Incomplete(Arc::new(partition))
            }
            Ok(partition) if !log.has_lost_records(&partition) => {
                partition.failures().inherit(failures);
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
                let storage_error = error.downcast_ref::<StorageError>();
                if storage_error.is_none_or(|error| error.is_unreadable() || !log.dir.health.report(error))
                    && (failures <= 1 || log.dir.io.error_lines.allows())
                {
                    let error = format!("{error:#}");
                    tracing::error!(
                        topic = key.topic,
                        partition = key.index.0,
                        error,
                        "cannot open log, it stays offline until a retry succeeds"
                    );
                }
                if let Some(recovery) = &mut recovery {
                    // The failed attempt may have changed the files, and an administrator may change them before the next
                    // attempt.
                    (recovery.is_clean, recovery.has_topic_id) = (false, false);
                    // A check of the whole log truncates the log at the corruption. Allow the check only if another replica has
                    // all committed records, or if the controller will look for one.
                    let is_compared = |it: &PartitionImage| log.trust.is_restored && it.replicas.len() > 1;
                    let may_truncate = |it| lost::has_other_electable(self.node_id, it) || is_compared(it);
                    recovery.checks_whole_log = matches!(storage_error, Some(StorageError::Corrupt { .. }))
                        && log.assigned().is_some_and(may_truncate);
                }
                if recovery.is_some() { State::Unopened } else { State::NotCreated }
            }
        };
        let replica = OfflineReplica::new(key, log.dir.clone(), state, recovery, failures.saturating_add(1));
        self.offline
            .lock()
            .insert(id, OfflineReplica { awaits_comparison: log.trust.awaits_comparison, ..replica });
        None
    }

    pub(super) fn has_offline_in(&self, dir: &Arc<LogDir>) -> bool {
        self.offline.lock().values().any(|replica| Arc::ptr_eq(&replica.dir, dir))
    }

    /// Takes the selected partitions of `dir` out of service, and returns their number. The caller must hold the directory's
    /// `changes` lock. Blocks.
    pub(super) fn take_offline(&self, dir: &LogDir, is_selected: impl Fn(&Partition) -> bool) -> usize {
        debug_assert!(dir.changes.is_locked(), "the caller holds the directory's `changes` lock");
        let before = self.hosted.load_full();
        let selected: Vec<_> = before.partitions().filter(|it| it.is_in(dir) && is_selected(it)).collect();
        for partition in &selected {
            self.cancel_move(partition);
            partition.abandon();
        }
        self.change_hosted(|hosted| {
            for partition in &selected {
                // Otherwise, its deletion was queued in the meantime.
                if hosted.has_in(dir, partition) {
                    hosted.remove_partition(partition);
                    self.add_closed(partition);
                }
            }
        });
        selected.len()
    }

    /// Records an abandoned partition as offline.
    pub(super) fn add_closed(&self, partition: &Partition) {
        debug_assert!(partition.progress().has_failed, "an offline replica was abandoned first");
        let dir = partition.dir();
        store_offsets(&mut dir.checkpoints(), &File::ALL, partition);
        let is_damaged = partition.failures().close_cause().is_some_and(|cause| cause.is_damage);
        let recovery = Some(Recovery {
            rebuilds_aborted_index: is_damaged,
            checks_whole_log: partition.failures().needs_whole_check.load(Ordering::Relaxed),
            has_kept_writes: true,
            ..Recovery::default()
        });
        let failures = partition.failures().recent().saturating_add(1);
        let replica = OfflineReplica::new(partition.name().clone(), dir, State::Closed, recovery, failures);
        self.offline.lock().insert(partition.id(), replica);
    }

    /// Keeps a replica offline because its log may be in the directory `failed`.
    pub(super) fn await_directory(&self, topic_id: TopicId, key: PartitionKey, failed: &Arc<LogDir>) {
        failed.increment_log_count();
        let id = (topic_id, key.index);
        self.offline.lock().insert(
            id,
            OfflineReplica::new(key, failed.clone(), State::Unopened, Some(Recovery::default()), 0),
        );
    }

    /// Deletes the offline replicas that `image` no longer assigns to this broker.
    pub(super) fn delete_unassigned(&self, image: &MetadataImage) {
        let is_gone = |id: &Key, replica: &mut OfflineReplica| {
            !replica.is_opening && self.assignment(image, id).is_none()
        };
        let gone: Vec<_> = self.offline.lock().extract_if(.., is_gone).collect();
        for ((topic_id, _), OfflineReplica { key, dir, .. }) in gone {
            dir.decrement_log_count();
            dir.checkpoints().remove(&key);
            self.pending_deletes.add_pending_rename(&dir.path, key, topic_id);
        }
    }

    /// Reports each offline replica to the controller, unless `image` already shows its state.
    pub(super) fn report_offline(&self, image: &MetadataImage) {
        for (id, replica) in self.offline.lock().iter_mut() {
            let Some((_, assigned)) = self.assignment(image, id) else { continue };
            // Skip a replica in a failed directory, because heartbeats already report that directory. The replica still needs its
            // own report if the metadata assigns it to an online directory.
            let is_named = |dir: &Arc<LogDir>| assigned.directory(self.node_id) == Some(dir.id);
            if !replica.dir.is_online() && !self.dirs.online().any(is_named) {
                continue;
            }
            replica.was_reported =
                matches!(replica.state, State::Incomplete(_)) && self.shows_report(assigned, replica);
            let directory = match replica.state {
                State::NotCreated if !self.can_another_lead(image, assigned) => replica.dir.id,
                State::Incomplete(_) if replica.was_reported => continue,
                State::Incomplete(_) => INCOMPLETE,
                State::NotCreated | State::Unopened | State::Closed => CLOSED,
            };
            if assigned.directory(self.node_id) != Some(directory) && !self.is_lost(assigned) {
                self.assignments.submit(*id, directory);
            }
        }
    }

    /// Whether `image` contains this broker's reports for all offline replicas that the controller must not elect.
    pub(super) fn shows_offline_replicas(&self, image: &MetadataImage) -> bool {
        self.offline.lock().iter().filter(|(_, replica)| replica.dir.is_online()).all(|(id, replica)| {
            self.assignment(image, id).is_none_or(|(_, assigned)| self.shows_report(assigned, replica))
        })
    }

    /// Whether the metadata allows an offline replica to serve again.
    pub(super) fn may_return(&self, assigned: &PartitionImage, replica: &OfflineReplica) -> bool {
        let may_have_log = |node: &NodeId| *node != self.node_id && assigned.directory(*node) != Some(LOST);
        let awaits_leader = || {
            assigned.leader == NodeId::NONE
                && (replica.awaits_comparison || assigned.replicas.iter().any(may_have_log))
        };
        replica.dir.is_online()
            && match replica.state {
                State::NotCreated | State::Unopened => true,
                State::Closed => self.shows_report(assigned, replica),
                State::Incomplete(_) => self.shows_report(assigned, replica) && !awaits_leader(),
            }
    }

    fn shows_report(&self, assigned: &PartitionImage, replica: &OfflineReplica) -> bool {
        let directory = assigned.directory(self.node_id);
        self.is_lost(assigned)
            || match replica.state {
                State::NotCreated => true,
                State::Unopened | State::Closed => matches!(directory, Some(CLOSED | INCOMPLETE)),
                // Also check `was_reported`, because a manual unclean election replaces `INCOMPLETE` with a directory id.
                State::Incomplete(_) => directory == Some(INCOMPLETE) || replica.was_reported,
            }
    }

    /// Returns true if the metadata marks this replica as [`LOST`] and the replica is outside the ISR. The controller then keeps
    /// [`LOST`], regardless of the broker's reports.
    fn is_lost(&self, assigned: &PartitionImage) -> bool {
        assigned.directory(self.node_id) == Some(LOST) && !assigned.isr.contains(&self.node_id)
    }

    /// Returns the metadata of a partition if it has a replica on this broker.
    pub(super) fn assignment<'a>(
        &self,
        image: &'a MetadataImage,
        (topic, index): &Key,
    ) -> Option<(&'a TopicImage, &'a PartitionImage)> {
        let topic = image.topic_by_id(*topic)?;
        Some((topic, topic.partition(*index).filter(|it| it.replicas.contains(&self.node_id))?))
    }
}
