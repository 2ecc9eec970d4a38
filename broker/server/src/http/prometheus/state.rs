//! Metrics that are read at scrape time: the broker state and the metadata.

use std::fmt;
use std::time::UNIX_EPOCH;

use milena_core::lifecycle::State;
use milena_core::metadata::MetadataImage;

use super::disk_call;
use crate::broker::Broker;
use crate::metrics::{Family, Page, family};
use crate::quorum::{self, QuorumLeader};

pub(super) fn write(broker: Option<&Broker>, page: &mut Page<'_>) -> fmt::Result {
    page.gauge(STATE, kafka_state(broker.map(Broker::state).unwrap_or_default()))?;
    page.counter(AUDIT_LOST, broker.map_or(0, |broker| broker.config.audit.lost_lines()))?;
    write_snapshot(broker, page)?;
    write_quorum(&broker.map(|broker| broker.quorum.leader().borrow().clone()).unwrap_or_default(), page)?;
    write_metadata(&broker.map(Broker::image).unwrap_or_default(), page)
}

/// Returns the numeric value of Kafka's `BrokerState`.
fn kafka_state(state: State) -> i64 {
    match state {
        State::NotRunning => 0,
        State::Starting => 1,
        State::Recovery => 2,
        State::Running => 3,
        State::PendingControlledShutdown => 6,
        State::ShuttingDown => 7,
    }
}

/// Writes the metadata snapshot metrics. They are 0 if there is no snapshot, and absent if the disk does not respond.
fn write_snapshot(broker: Option<&Broker>, page: &mut Page<'_>) -> fmt::Result {
    let read = |broker: &Broker| {
        let config = broker.config.clone();
        disk_call::run(&broker.disk_io.dir(&broker.config.metadata_dir), move || {
            quorum::newest_snapshot(&config)
        })
    };
    let Some(newest) = broker.map_or(Some(None), read) else { return Ok(()) };
    let (offset, file) = newest.map_or((0, None), |(offset, file)| (offset.0, Some(file)));
    let written = file.as_ref().and_then(|file| file.modified().ok()?.duration_since(UNIX_EPOCH).ok());
    page.gauge(SNAPSHOT_OFFSET, offset)?;
    page.gauge(SNAPSHOT_SIZE, file.map_or(0, |file| file.len()))?;
    page.gauge(SNAPSHOT_TIME, written.unwrap_or_default().as_secs_f64())
}

fn write_quorum(leader: &QuorumLeader, page: &mut Page<'_>) -> fmt::Result {
    page.gauge(LEADER, leader.id.map_or(-1, |id| i64::from(id.0)))?;
    page.gauge(EPOCH, i64::from(leader.epoch.0))?;
    page.gauge(ACTIVE, i64::from(leader.is_local))
}

fn write_metadata(image: &MetadataImage, page: &mut Page<'_>) -> fmt::Result {
    let counts = image.partition_counts();
    let fenced = image.brokers().filter(|broker| broker.fenced).count();
    page.gauge(OFFSET, image.next_offset().0 - 1)?;
    let level = image.features().get("metadata.version").copied().unwrap_or(0);
    page.gauge(VERSION, i64::from(level))?;
    page.gauge(BROKERS, number(image.brokers().count()))?;
    page.gauge(FENCED_BROKERS, number(fenced))?;
    page.gauge(TOPICS, number(image.topic_count()))?;
    page.gauge(PARTITIONS, number(counts.total))?;
    page.gauge(OFFLINE, number(counts.leaderless))?;
    page.gauge(LAGGING, number(counts.under_replicated))
}

pub(super) fn number(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

const AUDIT_LOST: Family = family("milena_audit_lines_lost", "Audit log lines that could not be written");
const STATE: Family = family(
    "milena_broker_state",
    "Broker state as in Kafka: 0 not a broker, 1 starting, 2 recovering, 3 running, 6 controlled shutdown, 7 stopping",
);
const LEADER: Family = family("milena_quorum_leader", "Node that leads the metadata quorum, -1 if unknown");
const EPOCH: Family = family("milena_quorum_epoch", "Epoch of the metadata quorum");
const ACTIVE: Family = family("milena_active_controller", "1 if this process is the active controller");
const OFFSET: Family =
    family("milena_metadata_offset", "Offset of the last metadata record that this node has applied");
const VERSION: Family = family("milena_metadata_version", "Finalized level of metadata.version");
const SNAPSHOT_OFFSET: Family =
    family("milena_metadata_snapshot_offset", "End offset (exclusive) of the newest metadata snapshot");
const SNAPSHOT_SIZE: Family =
    family("milena_metadata_snapshot_size_bytes", "Size of the newest metadata snapshot");
const SNAPSHOT_TIME: Family = family(
    "milena_metadata_snapshot_timestamp_seconds",
    "Time when the newest metadata snapshot was written, in seconds since the Unix epoch",
);
const BROKERS: Family = family("milena_cluster_brokers", "Registered brokers");
const FENCED_BROKERS: Family = family("milena_cluster_fenced_brokers", "Registered brokers that are fenced");
const TOPICS: Family = family("milena_cluster_topics", "Topics of the cluster");
const PARTITIONS: Family = family("milena_cluster_partitions", "Partitions of the cluster");
const OFFLINE: Family = family("milena_cluster_offline_partitions", "Partitions without a leader");
const LAGGING: Family =
    family("milena_cluster_under_replicated_partitions", "Partitions with replicas that are not in sync");
