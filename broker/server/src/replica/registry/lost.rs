//! Logs that are gone: their directory is missing, or somebody emptied it.
//!
//! A new log in their place would pass for a replica that holds nothing and may lead. So it waits until another replica
//! leads, from which it is filled, or until this broker is elected to begin anew. Meanwhile the partition is not served
//! here, and the directory may still come back.
//!
//! The controller sees by the registration which directories are missing. It cannot see that one is empty: the broker
//! reports those logs as [`LOST`] before it lets itself be unfenced.
//!
//! | the record names | the log is gone if |
//! |---|---|
//! | a directory of this broker | `replication-offset-checkpoint` or `.milena_made` lists the log, or the first one is gone |
//! | the same, after the machine has ended | `replication-offset-checkpoint` lists records of the log, or is gone |
//! | the same, in a copy that was put back | that, or another replica counts |
//! | another directory | all directories of this broker can be read |
//! | [`LOST`] | always |
//! | [`CLOSED`] or [`INCOMPLETE`] | all directories of this broker can be read |
//! | none yet | never: no log was made |
//!
//! A log that is not gone by these rules, and not found, waits for a directory that has failed.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use milena_core::metadata::directory::{CLOSED, INCOMPLETE, LOST, is_reserved};
use milena_core::metadata::{MetadataImage, PartitionImage};
use milena_protocol::{NodeId, Offset, PartitionIndex, TopicId};
use milena_storage::PartitionKey;

use super::checkpoints::File;
use super::{Inner, Partitions, key};
use crate::quorum::QuorumHandle;
use crate::rpc::update_queue::Key;

/// The lowest stored high watermark that counts as proof of a log after a power loss too.
const HAD_RECORDS: Offset = Offset(1);

/// The logs that the start missed.
#[derive(Debug, Default)]
pub(super) struct LostLogs {
    all: Mutex<BTreeSet<Key>>,
    /// Those that the controller has to be told of.
    reported: Mutex<BTreeSet<Key>>,
}

impl LostLogs {
    fn all(&self) -> MutexGuard<'_, BTreeSet<Key>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn reported(&self) -> MutexGuard<'_, BTreeSet<Key>> {
        self.reported.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Partitions {
    /// Resolves when the metadata shows every log that was reported as lost or offline. This broker may then be unfenced.
    pub(crate) async fn await_loss_reports(&self, quorum: &QuorumHandle) {
        let reported = self.0.lost.reported().clone();
        if !reported.is_empty() {
            tracing::warn!(
                logs = reported.len(),
                "logs are gone from directories that were emptied; other replicas have to fill them"
            );
        }
        quorum.committed_where(|image| reported.iter().all(|key| self.0.is_known(image, key))).await;
        quorum.committed_where(|image| self.0.shows_offline_replicas(image)).await;
    }
}

impl Inner {
    /// Notes a log of the metadata that the start did not find, if it was here before.
    pub(super) fn missed(
        &self,
        topic: TopicId,
        name: &str,
        (index, assigned): (PartitionIndex, &PartitionImage),
    ) {
        let key = PartitionKey { topic: name.to_owned(), index };
        let directory = assigned.directory(self.node_id).unwrap_or_default();
        let home = self.dirs.all().iter().find(|dir| dir.id == directory);
        let was_offline = [CLOSED, INCOMPLETE].contains(&directory);
        let is_lost = match home {
            // A log that was never made is missed by nobody: the last replica that counts makes it.
            Some(home) => {
                let had = || home.had(&key, &(topic, index));
                home.is_online() && had().unwrap_or_else(|| others_count(self.node_id, assigned))
            }
            None => {
                directory == LOST
                    || (was_offline || !is_reserved(directory))
                        && self.dirs.all().iter().all(|dir| dir.is_online())
            }
        };
        if !is_lost {
            // A move names its target before the log is there. The partition epoch shows whether there can have been one.
            let may_have_moved = home.is_some_and(|home| home.is_online()) && assigned.partition_epoch > 0;
            if let Some(failed) = self.dirs.all().iter().find(|dir| !dir.is_online())
                && may_have_moved
            {
                self.await_directory(topic, key, failed);
            }
            return;
        }
        self.lost.all().insert((topic, index));
        if let Some(home) = home {
            // Until the metadata has the loss, this line tells the next start that the log existed.
            let mut checkpoints = home.checkpoints();
            let committed = checkpoints.offset(File::HighWatermarks, &key).unwrap_or_default();
            checkpoints.set(File::HighWatermarks, &key, committed.max(HAD_RECORDS));
        }
        if (home.is_some() || was_offline) && !may_begin(self.node_id, assigned) {
            self.lost.reported().insert((topic, index));
            self.assignments.submit((topic, index), LOST);
        }
    }

    pub(super) fn is_missing(&self, key: &Key) -> bool {
        self.lost.all().contains(key)
    }

    /// Removes the checkpoint lines of the lost logs that may be created now, all at once.
    pub(super) fn forget_lost(&self, image: &MetadataImage) {
        self.lost.all().retain(|id| {
            let Some((topic, assigned)) = self.assignment(image, id) else { return false };
            let may_begin = may_begin(self.node_id, assigned);
            if may_begin {
                self.dirs.all().iter().for_each(|dir| dir.checkpoints().remove(&key(topic, id.1)));
            }
            !may_begin
        });
    }

    /// Whether a log may be made here now.
    pub(super) fn may_make(&self, key: &Key, assigned: &PartitionImage) -> bool {
        !self.lost.all().contains(key) || may_begin(self.node_id, assigned)
    }

    pub(super) fn is_known(&self, image: &MetadataImage, (topic, index): &Key) -> bool {
        let partition = image.topic_by_id(*topic).and_then(|topic| topic.partition(*index));
        let directory = partition.and_then(|partition| partition.directory(self.node_id));
        // The report of a log that was created meanwhile replaces the report of its loss.
        directory.is_none_or(|directory| directory == LOST) || !self.is_missing(&(*topic, *index))
    }
}

/// Whether the controller takes the replica of `node` to have all committed records.
pub(super) fn is_electable(node: NodeId, assigned: &PartitionImage) -> bool {
    assigned.isr.contains(&node) || assigned.eligible_leader_replicas.contains(&node)
}

/// Whether another replica has all committed records.
pub(super) fn others_count(node: NodeId, assigned: &PartitionImage) -> bool {
    assigned.isr.iter().chain(&assigned.eligible_leader_replicas).any(|other| *other != node)
}

/// Whether an empty log does no harm: it is filled from the leader, or all agree that it is the first one.
fn may_begin(node: NodeId, assigned: &PartitionImage) -> bool {
    let is_known = || assigned.directory(node) == Some(LOST);
    assigned.leader == node
        || assigned.leader != NodeId::NONE && (is_known() || !is_electable(node, assigned))
}
