//! Handles lost logs: their log directory is missing or was emptied.
//!
//! An empty log created in place of a lost one would look like a valid replica and could become the leader. The broker therefore
//! creates the empty log only when another broker is the leader, or when the controller elects this broker despite the loss.
//! Until then, this broker does not serve the partition, and the missing directory can still be restored.
//!
//! The controller detects missing directories from the registration, but it cannot detect an emptied one. The broker therefore
//! reports the logs of an emptied directory as [`LOST`] before it requests unfencing.
//!
//! | directory in the metadata | a log that is not found is lost if |
//! |---|---|
//! | a directory of this broker | `replication-offset-checkpoint` or `.milena_made` lists the log, or the checkpoint file is missing |
//! | the same, after a machine crash | `replication-offset-checkpoint` shows that the log had records, or the file is missing |
//! | the same, restored from a copy | as above, or another replica has all committed records |
//! | another directory | all directories of this broker can be read |
//! | [`LOST`] | always |
//! | [`CLOSED`] or [`INCOMPLETE`] | all directories of this broker can be read |
//! | not assigned yet | never, because no log was created |
//!
//! If a missing log is not lost according to this table, it stays offline until the failed directory is available again.

use std::collections::BTreeSet;

use milena_core::metadata::directory::{CLOSED, INCOMPLETE, LOST, is_reserved};
use milena_core::metadata::{MetadataImage, PartitionImage};
use milena_protocol::{NodeId, Offset, PartitionIndex, TopicId};
use milena_storage::PartitionKey;
use milena_sync::Mutex;

use super::{Inner, Partitions, key};
use crate::quorum::QuorumHandle;
use crate::replica::log_dir::File;
use crate::rpc::update_queue::Key;

/// A stored high watermark of at least this value proves that the log existed, even after a power loss.
pub(super) const HAD_RECORDS: Offset = Offset(1);

/// The logs that were found to be lost at startup.
#[derive(Debug, Default)]
pub(super) struct LostLogs {
    all: Mutex<BTreeSet<Key>>,
    /// The lost logs that must be reported to the controller.
    reported: Mutex<BTreeSet<Key>>,
}

impl Partitions {
    /// Waits until the metadata contains all of this broker's reports of lost and offline logs. The broker may then be unfenced.
    pub(crate) async fn await_loss_reports(&self, quorum: &QuorumHandle) {
        let reported = self.0.lost.reported.lock().clone();
        if !reported.is_empty() {
            tracing::warn!(
                logs = reported.len(),
                "logs are missing from emptied directories; they must be replicated again from other brokers"
            );
        }
        quorum.committed_where(|image| reported.iter().all(|key| self.0.is_known(image, key))).await;
        quorum.committed_where(|image| self.0.shows_offline_replicas(image)).await;
    }
}

impl Inner {
    /// Handles a log that is in the metadata but was not found at startup. Records it as lost if it existed here before.
    pub(super) fn handle_missing_log(
        &self,
        topic: TopicId,
        name: &str,
        index: PartitionIndex,
        assigned: &PartitionImage,
    ) {
        let key = PartitionKey { topic: name.to_owned(), index };
        let directory = assigned.directory(self.node_id).unwrap_or_default();
        let log_dir = self.dirs.all().iter().find(|dir| dir.id == directory);
        let was_offline = [CLOSED, INCOMPLETE].contains(&directory);
        let is_lost = match log_dir {
            // A log that was never created is not lost. If it is unknown whether the log existed, it counts as lost only if
            // another replica is electable. Without another electable replica, this broker creates an empty log.
            Some(log_dir) => {
                let had = || log_dir.had_log(&key, &(topic, index));
                log_dir.is_online() && had().unwrap_or_else(|| has_other_electable(self.node_id, assigned))
            }
            None => {
                directory == LOST
                    || (was_offline || !is_reserved(directory))
                        && self.dirs.all().iter().all(|dir| dir.is_online())
            }
        };
        if !is_lost {
            // The log may still be in a failed directory, because the metadata shows the target of a move before the log is
            // there. A move is possible only if the partition epoch is above 0.
            let may_have_moved =
                log_dir.is_some_and(|log_dir| log_dir.is_online()) && assigned.partition_epoch > 0;
            if let Some(failed) = self.dirs.all().iter().find(|dir| !dir.is_online())
                && may_have_moved
            {
                self.await_directory(topic, key, failed);
            }
            return;
        }
        self.lost.all.lock().insert((topic, index));
        if let Some(log_dir) = log_dir {
            // Keep a checkpoint line for the log. Until the metadata records the loss, the next startup needs that line to know
            // that the log existed.
            let mut checkpoints = log_dir.checkpoints();
            let committed = checkpoints.offset(File::HighWatermarks, &key).unwrap_or_default();
            checkpoints.set(File::HighWatermarks, &key, committed.max(HAD_RECORDS));
        }
        if (log_dir.is_some() || was_offline) && !may_start_empty(self.node_id, assigned) {
            self.lost.reported.lock().insert((topic, index));
            self.assignments.submit((topic, index), LOST);
        }
    }

    pub(super) fn is_missing(&self, key: &Key) -> bool {
        self.lost.all.lock().contains(key)
    }

    /// Finds all lost logs that may now be recreated empty. Removes their checkpoint lines and stops tracking them as lost.
    pub(super) fn clear_lost_logs(&self, image: &MetadataImage) {
        self.lost.all.lock().retain(|id| {
            let Some((topic, assigned)) = self.assignment(image, id) else { return false };
            let may_begin = may_start_empty(self.node_id, assigned);
            if may_begin {
                self.dirs.all().iter().for_each(|dir| dir.checkpoints().remove(&key(topic, id.1)));
            }
            !may_begin
        });
    }

    /// Returns true if the log may be created on this broker now.
    pub(super) fn may_create(&self, key: &Key, assigned: &PartitionImage) -> bool {
        !self.lost.all.lock().contains(key) || may_start_empty(self.node_id, assigned)
    }

    pub(super) fn is_known(&self, image: &MetadataImage, (topic, index): &Key) -> bool {
        let partition = image.topic_by_id(*topic).and_then(|topic| topic.partition(*index));
        let directory = partition.and_then(|partition| partition.directory(self.node_id));
        // Do not wait for `LOST` if the log was created in the meantime. The report of its new directory replaces the report of
        // its loss.
        directory.is_none_or(|directory| directory == LOST) || !self.is_missing(&(*topic, *index))
    }
}

/// Returns true if the controller assumes that the replica on `node` has all committed records.
pub(super) fn is_electable(node: NodeId, assigned: &PartitionImage) -> bool {
    assigned.isr.contains(&node) || assigned.eligible_leader_replicas.contains(&node)
}

/// Whether another replica has all committed records.
pub(super) fn has_other_electable(node: NodeId, assigned: &PartitionImage) -> bool {
    assigned.isr.iter().chain(&assigned.eligible_leader_replicas).any(|other| *other != node)
}

/// Returns true if an empty log is safe: it will be filled from the leader, or this replica was elected as the leader.
fn may_start_empty(node: NodeId, assigned: &PartitionImage) -> bool {
    let is_known = || assigned.directory(node) == Some(LOST);
    assigned.leader == node
        || assigned.leader != NodeId::NONE && (is_known() || !is_electable(node, assigned))
}
