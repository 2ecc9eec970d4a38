//! Merges the reports of all brokers into the description of a mirror.
//!
//! The metadata gives the topics, their states and the stored failures. A partition's progress counts only if its current leader
//! reports it. Errors and the source ends of promoted topics come from the sync broker.

use std::collections::BTreeMap;

use bytestring::ByteString;
use milena_protocol::messages::describe_mirrors::{DescribedMirror, DescribedPartition, DescribedTopic};
use milena_protocol::{NodeId, Offset, PartitionIndex};

use super::{Copies, SyncState, TopicCopy, cluster_values, copies, sync_broker};
use crate::metadata::MetadataImage;
use crate::mirror::{IoError, MirrorSettings, TopicState};

/// The state of a partition that has diverged from its source.
pub const FAILED: &str = "failed";

/// The partitions of each topic.
pub type Progress = BTreeMap<ByteString, Vec<DescribedPartition>>;
/// The report of each broker, or the reason why it is missing.
pub type Reports = BTreeMap<NodeId, Result<Vec<DescribedMirror>, IoError>>;

/// Builds one broker's report from the partitions that it leads. Only the sync broker has a `state`.
pub fn report(
    name: &ByteString,
    copies: &Copies,
    mut led: Progress,
    state: Option<&SyncState>,
) -> DescribedMirror {
    let mut mirror = DescribedMirror { name: name.clone(), ..Default::default() };
    if let Some(state) = state {
        mirror.topics_pattern = state.topics_pattern.clone();
        mirror.error = state.error().map(Into::into);
        mirror.warnings = state.findings.warnings.iter().map(|it| it.as_str().into()).collect();
        mirror.skipped_topics =
            state.skipped_topics.iter().filter(|it| !copies.contains_key(*it)).cloned().collect();
        mirror.last_sync_ms = state.last_sync.map_or(-1, |at| at.0);
    }
    for (name, copy) in copies {
        let mut partitions = led.remove(name).unwrap_or_default();
        // Without its cause, a stored failure cannot be stored again after a user has deleted it.
        partitions
            .iter_mut()
            .filter(|it| copy.mirrored.failures.contains_key(&it.index))
            .for_each(|it| it.error = None);
        if let Some(state) = state.filter(|_| copy.is(TopicState::Promoted)) {
            let indexes = copy.mirrored.ends.keys();
            partitions = indexes
                .map(|index| promoted(copy, *index, state.promotion.source_end(copy.id, *index)))
                .collect();
        }
        let error = state.and_then(|state| state.promotion.note(copy)).map(ByteString::from);
        if error.is_some() || !partitions.is_empty() {
            let state = copy.mirrored.state.as_str().into();
            mirror.topics.push(DescribedTopic { name: name.clone(), state, error, partitions });
        }
    }
    mirror
}

/// Describes the mirror `name` with all its partitions in index order.
pub fn merge(image: &MetadataImage, name: &ByteString, reports: &Reports) -> DescribedMirror {
    let syncing = sync_broker(image).unwrap_or(NodeId::NONE);
    let mut mirror = DescribedMirror { name: name.clone(), ..Default::default() };
    let (mut reported, mut notes) = (BTreeMap::new(), BTreeMap::new());
    for (node, report) in reports {
        let Some(report) = report.iter().flatten().find(|it| it.name == *name) else { continue };
        for topic in &report.topics {
            reported.extend(topic.partitions.iter().map(|it| ((*node, topic.name.clone(), it.index), it)));
        }
        mirror.warnings.extend_from_slice(&report.warnings);
        if *node == syncing {
            notes.extend(report.topics.iter().map(|it| (it.name.clone(), it.error.clone())));
            mirror.error.clone_from(&report.error);
            mirror.skipped_topics.clone_from(&report.skipped_topics);
            mirror.last_sync_ms = report.last_sync_ms;
            mirror.topics_pattern = report.topics_pattern.clone();
        }
    }
    if let Some(Err(error)) = reports.get(&syncing) {
        mirror.error = Some(format!("cannot get the sync status from broker {syncing}: {error}").into());
    }
    add_settings(&mut mirror, image);
    for (name, copy) in copies(image, name) {
        let assigned = image.topic(&name).into_iter().flat_map(|topic| topic.partitions());
        let partitions = assigned.map(|(index, assigned)| {
            let from = |node: NodeId| reported.get(&(node, name.clone(), index)).copied();
            if copy.is(TopicState::Promoted) {
                return promoted(&copy, index, from(syncing).map(|it| it.source_end));
            }
            let mut partition =
                from(assigned.leader).cloned().unwrap_or_else(|| unreported(index, assigned.leader, reports));
            if let Some(cause) = copy.mirrored.failures.get(&index) {
                (partition.state, partition.error) = (FAILED.into(), Some(cause.clone()));
            } else if partition.state != FAILED {
                partition.state = copy.mirrored.state.as_str().into();
            }
            partition
        });
        let (partitions, error) = (partitions.collect(), notes.remove(&name).flatten());
        mirror.topics.push(DescribedTopic {
            name,
            state: copy.mirrored.state.as_str().into(),
            error,
            partitions,
        });
    }
    mirror
}

fn add_settings(mirror: &mut DescribedMirror, image: &MetadataImage) {
    match MirrorSettings::parse(&mirror.name, &cluster_values(image)) {
        Ok(settings) => {
            // The sync broker restarts its task some time after a change. Until then, it reports on the previous pattern.
            if mirror.topics_pattern != settings.topics_pattern() {
                mirror.last_sync_ms = -1;
            }
            mirror.bootstrap_servers = settings.bootstrap_servers.join(",").into();
            mirror.topics_pattern = settings.topics_pattern().into();
            mirror.groups_pattern = settings.groups_pattern().into();
            mirror.acls = settings.acls;
        }
        Err(error) => mirror.error = Some(super::shortened(error).into()),
    }
}

/// The end of a promoted partition is the end of its copied records, so that local writes do not hide a late write at the source.
pub fn promoted(copy: &TopicCopy, index: PartitionIndex, source_end: Option<Offset>) -> DescribedPartition {
    let mut partition = DescribedPartition {
        index,
        state: TopicState::Promoted.as_str().into(),
        source_end: source_end.unwrap_or(Offset::NONE),
        end: copy.mirrored.ends.get(&index).copied().unwrap_or(Offset::ZERO),
        is_final: true,
        ..Default::default()
    };
    let DescribedPartition { source_end, end, .. } = partition;
    if let Some(cause) = copy.mirrored.failures.get(&index) {
        partition.error = Some(format!("the partition had failed before the failover: {cause}").into());
        if source_end <= end {
            // A lag of 0 would suggest a complete copy.
            partition.source_end = Offset::NONE;
        }
    } else if source_end > end {
        let error = format!(
            "the source has records that were not copied: it ends at {source_end}, the copy stopped at {end}"
        );
        partition.error = Some(error.into());
    }
    partition
}

fn unreported(index: PartitionIndex, leader: NodeId, reports: &Reports) -> DescribedPartition {
    let error = match reports.get(&leader) {
        None => Some("the partition has no leader".into()),
        Some(Err(error)) => Some(format!("cannot get the progress from broker {leader}: {error}").into()),
        // The leader has not applied the same metadata yet.
        Some(Ok(_)) => None,
    };
    DescribedPartition { index, error, ..Default::default() }
}
