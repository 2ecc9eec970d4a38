//! The rules for a log that may be old or may have lost writes ([`Doubt`]). They apply until the replica is in sync again.
//!
//! | the partition | the log |
//! |---|---|
//! | has another leader | follows; it is copied again if the leader has compacted the records after its end |
//! | has no leader, and this replica led last | is offline until the controller has compared it with the other logs |
//! | the same, but only writes were lost after the ISR had shrunk to this replica | leads, because a single in-sync replica syncs its records |
//!
//! An old copy that is written over a log can leave it *mixed*: a compacted log then has values without their tombstones, and any
//! log can lack the leader epochs of later records. A mixed log is copied again to follow. A comparison counts only its records
//! before a gap that is above the copy's checkpoints, or can hide an epoch. If a mixed copy is still the longest, it serves only the
//! follower with the longest log, which then replaces it as the leader. A marker file keeps that rule across restarts.
//!
//! A log that has lost writes can be a snapshot of any age, so it gets the same rules as a restored one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use milena_core::controller::ReportedLog;
use milena_core::metadata::directory::INCOMPLETE;
use milena_core::metadata::{BrokerImage, MetadataImage, PartitionImage};
use milena_core::remote::awaits_first_leader;
use milena_protocol::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId};
use milena_storage::{Doubt, Log, StorageError, Verdict};

use super::hosting::BEYOND_ANY_END;
use super::lost::is_electable;
use super::offline::State;
use super::{Inner, LogDir, Partitions, live_replica};
use crate::replica::log_dir::File;
use crate::replica::partition::{Following, Mixed, Partition};
use crate::rpc::update_queue::Key;
use crate::runtime::task;

/// A start can miss a copy that was made this long before a kill, and was written over its directory.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);
/// The fencing and the next registration of a leader change its partition. A follower that joins and leaves adds two changes.
const CHANGES_OF_A_RESTART: i32 = 2;

/// How far one log is trusted when it is opened.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Trust {
    pub(super) is_unconfirmed: bool,
    pub(super) is_restored: bool,
    pub(super) is_overwritten: bool,
    pub(super) awaits_comparison: bool,
}

impl Trust {
    /// Marks an opened log, given its checkpointed offsets.
    pub(super) fn apply(
        self,
        partition: &Partition,
        (node, assigned): (NodeId, &PartitionImage),
        cleaned_to: Option<Offset>,
        high_watermark: Option<Offset>,
    ) -> Result<(), StorageError> {
        let (following, log) = (Following::of(partition), partition.log());
        if !self.is_unconfirmed && !log.is_marked_mixed() || log.start_offset() == log.end_offset() {
            return Ok(());
        }
        following.require_confirmation();
        let is_compacted = partition.config().cleanup_compact || cleaned_to.is_some();
        let compacted = is_compacted.then(|| self.mixed_after(&log, cleaned_to, high_watermark)).flatten();
        let unknown_epochs = if self.is_restored { log.unknown_epochs_from()? } else { None };
        let is_mixed = log.is_marked_mixed() || self.is_overwritten && may_lack_remote_epochs(&log);
        let (end, ends) = (log.end_offset(), [compacted, unknown_epochs, is_mixed.then(|| log.end_offset())]);
        let Some(mut after) = ends.into_iter().flatten().min() else { return Ok(()) };
        let is_copy = self.is_restored || self.is_overwritten || log.is_marked_mixed();
        if is_copy && assigned.replicas.len() > 1 {
            after = Mixed(partition).mark(Some(after).filter(|it| *it < end))?.map_or(end, |it| it.min(end));
        }
        following.set_mixed(after, assigned.replicas.iter().copied().filter(|it| is_copy && *it != node));
        following
            .awaits_election
            .store(self.awaits_comparison || !is_electable(node, assigned), Ordering::Relaxed);
        Ok(())
    }

    /// Returns the offset up to which a compacted log is consistent, if it may be mixed.
    fn mixed_after(
        self,
        log: &Log,
        cleaned_to: Option<Offset>,
        high_watermark: Option<Offset>,
    ) -> Option<Offset> {
        // Damage in a copy can hide a gap. In any other log, it is left to the repair.
        let unreadable = self.is_restored.then(|| log.end_offset());
        let compacted =
            |from: Option<Offset>| log.first_compacted(from.unwrap_or_default()).unwrap_or(unreadable);
        let trusted_end = cleaned_to.min(high_watermark).filter(|_| !self.is_overwritten);
        (log.has_accepted_gap() || compacted(trusted_end).is_some()).then(|| {
            // One checkpoint can lag behind the log, but a gap above both is from a later state.
            let is_certain = self.is_restored && high_watermark.is_some();
            is_certain
                .then(|| compacted(cleaned_to.max(high_watermark)))
                .flatten()
                .unwrap_or(log.end_offset())
        })
    }
}

/// Returns true unless the local batches of a tiered log continue the last leader epoch of its chunks.
fn may_lack_remote_epochs(log: &Log) -> bool {
    let local_start = log.local_start_offset();
    log.start_offset() < local_start
        && (local_start == log.end_offset()
            || log.epoch_of(local_start + -1) != log.epoch_of(local_start)
            || !log.suspects(true).is_empty())
}

impl Partitions {
    /// Returns true if a directory has all writes of the run that it knows.
    pub(crate) fn has_intact_dir(&self) -> bool {
        self.dirs().iter().any(|dir| dir.evidence.intact_run().is_some())
    }

    /// Compares the directories with the last registration of this broker. Call it before the next one.
    pub(crate) fn compare_runs(&self, registered: Option<&BrokerImage>) {
        self.0.dirs.compare_runs(registered);
    }

    /// Renews the run marker of each directory periodically. Never completes.
    pub(crate) async fn renew_markers(&self) {
        let renew = async |dir: &Arc<LogDir>| loop {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            let (partitions, dir) = (self.clone(), dir.clone());
            task::spawn_blocking(task::report_panic("run markers", move || partitions.0.renew_marker(&dir)))
                .await
                .ok();
        };
        futures::future::join_all(self.dirs().iter().chain(self.0.dirs.metadata_only()).map(renew)).await;
    }

    /// Returns the ends of this broker's logs that only an unclean election can choose. Also returns the other brokers of those
    /// partitions for which this one awaits a comparison. The logs in `kept` no longer count as mixed.
    pub(crate) fn log_ends(
        &self,
        kept: &BTreeSet<(TopicId, PartitionIndex, LeaderEpoch)>,
    ) -> (Vec<ReportedLog>, BTreeSet<NodeId>) {
        let (hosted, node) = (self.0.hosted.load_full(), self.0.node_id);
        let (mut logs, mut awaited) = (Vec::new(), BTreeSet::new());
        for topic in hosted.image.topics() {
            let is_leaderless =
                |it: &PartitionImage| it.leader == NodeId::NONE && it.replicas.contains(&node);
            for (partition, assigned) in topic.partitions().filter(|(_, it)| is_leaderless(it)) {
                let (id, is_missing) = ((topic.id, partition), self.0.is_missing(&(topic.id, partition)));
                let offline = self.0.offline.lock();
                let (log, is_damaged) = match (hosted.get(&id), offline.get(&id)) {
                    (Some(open), _) if !is_electable(node, assigned) => (Some(open), false),
                    (None, Some(replica)) if let State::Incomplete(open) = &replica.state => {
                        awaited.extend(
                            assigned.replicas.iter().filter(|it| **it != node && replica.awaits_comparison),
                        );
                        (
                            Some(open),
                            !replica.awaits_comparison
                                && replica.recovery.is_some_and(|it| it.has_kept_writes),
                        )
                    }
                    (None, None) if is_missing => (None, false),
                    _ => continue,
                };
                if let Some(log) =
                    log.filter(|_| kept.contains(&(topic.id, partition, assigned.leader_epoch)))
                {
                    Following::of(log).keep();
                }
                let mixed_after = log.and_then(|it| Following::of(it).mixed_after());
                let end = log.map_or(Offset::NONE, |it| mixed_after.unwrap_or(it.log_end_offset()));
                logs.push(ReportedLog {
                    topic_id: topic.id.0,
                    partition,
                    leader_epoch: assigned.leader_epoch.0,
                    last_epoch: log.and_then(|it| it.log().epoch_of(Offset(end.0 - 1))).map_or(-1, |it| it.0),
                    end,
                    holes_end: log.and_then(|it| holes_end(&it.log(), end)).unwrap_or_default(),
                    is_mixed: mixed_after.is_some(),
                    size_bytes: log.map_or(0, |it| it.size_bytes().cast_signed()),
                    is_damaged,
                    truncated_end: log.and_then(|it| truncated_end(it)).unwrap_or_default(),
                });
            }
        }
        (logs, awaited)
    }
}

/// Returns an offset below which the log may lack records, given the end that it reports.
fn holes_end(log: &Log, end: Offset) -> Option<Offset> {
    let may_have_holes = end < log.end_offset() || log.has_accepted_gap() || !log.suspects(true).is_empty();
    may_have_holes.then(|| log.active_base_offset().max(Offset(1)))
}

/// Returns the stored high watermark of a copy from which recovery has removed batches.
fn truncated_end(partition: &Partition) -> Option<Offset> {
    let dir = partition.dir();
    let is_truncated = dir.doubt() >= Doubt::Copied && partition.log().has_lost_batches();
    let stored = dir.checkpoints().offset(File::HighWatermarks, partition.name());
    stored.filter(|it| is_truncated && *it != BEYOND_ANY_END)
}

impl Inner {
    pub(super) fn trust(&self, image: &MetadataImage, dir: &LogDir, id: &Key) -> Trust {
        let Some((_, assigned)) = self.assignment(image, id).filter(|_| dir.doubt() > Doubt::None) else {
            return Trust::default();
        };
        if self.was_recovered(image, Some(assigned)) {
            return Trust::default();
        }
        // The stored metadata says nothing about an earlier snapshot of another directory.
        let led_alone = dir.evidence.verdict().0 == Verdict::LostWrites
            && dir.doubt() < Doubt::Copied
            && self.dirs.is_as_new_as_metadata(dir)
            && self.led_alone.get(id).is_some_and(|it| assigned.partition_epoch <= it + CHANGES_OF_A_RESTART);
        Trust {
            is_unconfirmed: true,
            is_restored: dir.doubt() >= Doubt::Copied,
            is_overwritten: dir.evidence.is_overwritten(),
            awaits_comparison: assigned.last_leader() == Some(self.node_id)
                && assigned.replicas.len() > 1
                && !led_alone
                && !awaits_first_leader(image, assigned),
        }
    }

    /// Confirms the log of an in-sync replica. Closes a mixed copy instead, once another replica can lead.
    pub(super) fn confirm_or_hand_over(
        &self,
        image: &MetadataImage,
        partition: &Partition,
        assigned: &PartitionImage,
    ) {
        let (following, name) = (Following::of(partition), partition.name());
        let can_follow = |node| {
            live_replica(image, assigned, node).is_some()
                || image.is_active(node) && assigned.directory(node) == Some(INCOMPLETE)
        };
        if !following.awaits_replica() {
            following.confirm_unless(|_| false);
        } else if self.can_another_lead(image, assigned) {
            partition.close_to_reopen("it may have old segments, and another replica has all its records");
        } else if assigned.leader == self.node_id {
            if !partition.progress().is_leader {
                Mixed(partition).prove();
            }
            // Only an unclean election leaves replicas out.
            let is_elected = following.awaits_election.swap(false, Ordering::Relaxed);
            Mixed(partition).await_only(|node| {
                assigned.target().any(|it| it == node) && (!is_elected || can_follow(node))
            });
            match (
                following.awaits_replica(),
                assigned.replicas.iter().all(|it| *it == self.node_id || can_follow(*it)),
            ) {
                (true, true) => {
                    tracing::info!(partition = %name, "the log may have old segments; reads wait until another replica is in sync")
                }
                (true, false) => {
                    tracing::warn!(partition = %name, "the log may have old segments, so reads wait; start the other replicas, or reassign the partition")
                }
                (false, _) => {}
            }
        }
        Mixed(partition).unmark();
    }

    fn renew_marker(&self, dir: &Arc<LogDir>) {
        if dir.has_power_loss() {
            self.clear_power_losses();
        }
        if dir.doubt() == Doubt::Unconfirmed && self.is_recovered.load(Ordering::Acquire) {
            let _changes = self.changes.lock();
            let hosted = self.hosted.load_full();
            if !self.has_offline_in(dir) && !hosted.partitions().any(|it| Following::of(it).is_unconfirmed())
            {
                dir.lower_doubt(Doubt::None);
            }
        }
        dir.renew_marker(&*self.disk);
    }
}
