//! Topic and partition metrics: traffic and log sizes. Limited to [`PARTITIONS_MAX`] partitions.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use milena_core::config::broker::coordinators;

use crate::broker::Broker;
use crate::metrics::{Family, Page, Traffic, family};
use crate::repair::Repairs;
use crate::replica::partition::{InSync, Partition};

/// Maximum number of partitions on the page. Partitions are sorted by topic name, and those beyond the limit are omitted. The
/// limit affects only series with a `topic` label.
pub(super) const PARTITIONS_MAX: usize = 20_000;

/// A metric family and the function that reads its value.
type TopicMetric = (Family, fn(&Traffic) -> &AtomicU64);
type PartitionMetric = (Family, fn(&Partition) -> i64);

const TOPICS: [TopicMetric; 7] = [
    (family("milena_topic_received_bytes", "Bytes of batches appended"), |traffic| &traffic.received_bytes),
    (family("milena_topic_received_records", "Records appended"), |traffic| &traffic.received_records),
    (family("milena_topic_sent_bytes", "Bytes of batches read by clients"), |traffic| &traffic.sent_bytes),
    (family("milena_topic_produce_requests", "Writes to a partition, as a part of a Produce"), |traffic| {
        &traffic.produces
    }),
    (family("milena_topic_failed_produce_requests", "Writes that were rejected"), |traffic| {
        &traffic.failed_produces
    }),
    (family("milena_topic_fetch_requests", "Reads of a partition, as a part of a Fetch"), |traffic| {
        &traffic.fetches
    }),
    (family("milena_topic_failed_fetch_requests", "Reads that were rejected"), |traffic| {
        &traffic.failed_fetches
    }),
];

const PARTITIONS: [PartitionMetric; 5] = [
    (family("milena_partition_size_bytes", "Bytes of the log, indexes not counted"), |partition| {
        i64::try_from(partition.size_bytes()).unwrap_or(i64::MAX)
    }),
    (family("milena_partition_segments", "Segments of the log"), |partition| {
        i64::try_from(partition.log().segment_count()).unwrap_or(i64::MAX)
    }),
    (family("milena_partition_log_start_offset", "The first offset that can be read"), |partition| {
        partition.log_start_offset().0
    }),
    (family("milena_partition_log_end_offset", "The offset that the next record gets"), |partition| {
        partition.log_end_offset().0
    }),
    (family("milena_partition_high_watermark", "The offset after the last committed record"), |partition| {
        partition.high_watermark().0
    }),
];

const HOSTED: Family = family("milena_partitions", "Partitions with a replica on this broker");
const LED: Family = family("milena_partitions_led", "Partitions that this broker leads");
const PRODUCER_IDS: Family =
    family("milena_producer_ids", "Idempotent producers with state, summed over all partitions");

const UNCLEANABLE: Family = family(
    "milena_uncleanable_partitions",
    "Compacted logs that the cleaner skips after an error or for lack of space",
);

const UNAVAILABLE_TOTAL: Family = family(
    "milena_unavailable_replicas",
    "Replicas on this broker that cannot serve requests or cannot append",
);
const UNAVAILABLE: Family = family(
    "milena_replica_unavailable",
    "1 for each replica on this broker that cannot serve requests or cannot append",
);

const DAMAGED_TOTAL: Family =
    family("milena_damaged_replicas", "Replicas on this broker with damage that is not repaired yet");
const DAMAGED: Family = family(
    "milena_replica_damaged",
    "1 for each replica on this broker with damage that is not repaired yet",
);
const REPAIRS: Family = family("milena_log_repairs", "Finished repairs of damaged segments");
const REPAIRED: Family = family(
    "milena_replica_repair_timestamp_seconds",
    "When each replica was last repaired, for the last 100 repairs",
);
const SCRUBBED: Family =
    family("milena_log_scrubbed_bytes", "Bytes of segments that the scrubber and checks have read");

const UNDER_REPLICATED: Family = family(
    "milena_under_replicated_partitions",
    "Partitions led by this broker that have an out-of-sync replica",
);
const UNDER_MIN_ISR: Family = family(
    "milena_under_min_isr_partitions",
    "Partitions led by this broker with fewer in-sync replicas than min.insync.replicas",
);
const AT_MIN_ISR: Family = family(
    "milena_at_min_isr_partitions",
    "Partitions led by this broker with exactly min.insync.replicas in-sync replicas",
);

const LATE_TRANSACTIONS: Family = family(
    "milena_late_transaction_partitions",
    "Partitions led by this broker with a transaction open 5 minutes longer than transaction.max.timeout.ms",
);
/// As in Kafka, a transaction is late when it has exceeded the maximum transaction timeout by this much.
const LATE_AFTER_MS: i64 = 5 * 60_000;

pub(super) fn write(broker: Option<&Broker>, page: &mut Page<'_>) -> fmt::Result {
    let mut all = broker.map(|broker| broker.partitions.all()).unwrap_or_default();
    page.gauge(HOSTED, count(all.len()))?;
    page.gauge(LED, count(all.iter().filter(|partition| partition.progress().is_leader).count()))?;
    page.gauge(PRODUCER_IDS, count(all.iter().map(|partition| partition.producer_count()).sum()))?;
    page.gauge(UNCLEANABLE, count(all.iter().filter(|it| it.cleaner().is_uncleanable()).count()))?;
    let in_sync: Vec<_> = all.iter().map(|partition| partition.in_sync()).collect();
    let counted =
        |value_of: fn(&InSync) -> bool| count(in_sync.iter().filter(|in_sync| value_of(in_sync)).count());
    page.gauge(UNDER_REPLICATED, counted(|in_sync| in_sync.is_under_replicated))?;
    page.gauge(UNDER_MIN_ISR, counted(|in_sync| in_sync.is_under_min))?;
    page.gauge(AT_MIN_ISR, counted(|in_sync| in_sync.is_at_min))?;
    let timeout_ms_max =
        broker.map_or(0, |broker| broker.config.properties.int(&coordinators::TRANSACTION_MAX_TIMEOUT_MS));
    let silence_ms_max = i64::from(timeout_ms_max) + LATE_AFTER_MS;
    let late = all.iter().filter(|partition| partition.has_late_transaction(silence_ms_max));
    page.gauge(LATE_TRANSACTIONS, count(late.count()))?;
    write_unavailable(broker, page)?;
    write_damage(broker.map(|it| &*it.repairs), page)?;
    sort_and_limit(&mut all);
    write_topics(&all, page)?;
    let numbers: Vec<String> = all.iter().map(|partition| partition.index().to_string()).collect();
    for (family, value_of) in PARTITIONS {
        let series = all.iter().zip(&numbers).map(|(partition, number)| {
            ([("topic", &**partition.topic()), ("partition", number.as_str())], value_of(partition))
        });
        page.gauges(family, series)?;
    }
    Ok(())
}

/// Keeps the first [`PARTITIONS_MAX`] partitions, ordered by topic and index.
pub(super) fn sort_and_limit(all: &mut Vec<Arc<Partition>>) {
    let order = |a: &Arc<Partition>, b: &Arc<Partition>| (a.topic(), a.index()).cmp(&(b.topic(), b.index()));
    if all.len() > PARTITIONS_MAX {
        all.select_nth_unstable_by(PARTITIONS_MAX, order);
        all.truncate(PARTITIONS_MAX);
    }
    all.sort_unstable_by(order);
}

fn write_unavailable(broker: Option<&Broker>, page: &mut Page<'_>) -> fmt::Result {
    let mut replicas = broker.map(|broker| broker.partitions.unavailable()).unwrap_or_default();
    page.gauge(UNAVAILABLE_TOTAL, count(replicas.len()))?;
    replicas.truncate(PARTITIONS_MAX);
    let numbers: Vec<String> = replicas.iter().map(|replica| replica.key.index.to_string()).collect();
    let series = replicas.iter().zip(&numbers).map(|(replica, number)| {
        let (topic, reason) = (replica.key.topic.as_str(), replica.reason.label());
        ([("topic", topic), ("partition", number.as_str()), ("reason", reason)], 1_i64)
    });
    page.gauges(UNAVAILABLE, series)
}

fn write_damage(repairs: Option<&Repairs>, page: &mut Page<'_>) -> fmt::Result {
    let (damaged, history) = repairs.map(|it| (it.damaged(), it.history())).unwrap_or_default();
    let damaged: BTreeMap<_, _> =
        damaged.into_iter().map(|it| ((it.topic, it.partition.to_string()), 1)).collect();
    let repaired = history
        .into_iter()
        .map(|it| ((it.topic, it.partition.to_string()), it.repaired_ms / 1_000))
        .collect();
    page.gauge(DAMAGED_TOTAL, count(damaged.len()))?;
    for (family, values) in [(DAMAGED, damaged), (REPAIRED, repaired)] {
        let series = values
            .iter()
            .map(|((topic, index), value)| ([("topic", &**topic), ("partition", &**index)], *value));
        page.gauges(family, series.take(PARTITIONS_MAX))?;
    }
    page.counter(REPAIRS, repairs.map_or(0, |it| it.repair_count.load(Ordering::Relaxed)))?;
    page.counter(SCRUBBED, repairs.map_or(0, |it| it.scrubbed_bytes.load(Ordering::Relaxed)))
}

fn write_topics(all: &[Arc<Partition>], page: &mut Page<'_>) -> fmt::Result {
    for (family, value_of) in TOPICS {
        let series = all.chunk_by(|a, b| a.topic() == b.topic()).map(|partitions| {
            ([("topic", &**partitions[0].topic())], value_of(partitions[0].traffic()).load(Ordering::Relaxed))
        });
        page.counters(family, series)?;
    }
    Ok(())
}

fn count(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
