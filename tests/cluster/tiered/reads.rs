//! Reads records that are only in the bucket.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use anyhow::ensure;
use milena_client::admin::{BatchRead, ConfigChange, ConfigResource, OffsetSpec, ResourceType};
use milena_client::{AcknowledgeType, ShareConsumer};
use milena_protocol::{NodeId, Offset, PartitionIndex, Uuid};
use milena_tests::{ObjectStorage, TestCluster, eventually, transactional};

use super::fixture::{Tiered, has_records, old, recent};
use super::{PARTITION, TOPIC};
use crate::TIMEOUT;
use crate::mirror::data::only;
use crate::retried::{init_producer, open_transaction, produce, retry, send};

/// Topics with one transaction each.
const ABORTED: &str = "aborted";
const COMMITTED: &str = "committed";
const SHARE_GROUP: &str = "workers";

#[test]
fn remote_records_are_read_through_an_election() {
    read_through_an_election(ObjectStorage::directory().unwrap());
}

/// Uses only Kafka's protocol, so it works with any bucket.
pub(super) fn read_through_an_election(storage: ObjectStorage) {
    let mut tiered = Tiered::start_with(storage, 3, &[]);
    write_transaction(&tiered, ABORTED, false);
    write_transaction(&tiered, COMMITTED, true);
    tiered.create_offloaded(TOPIC, 30);
    assert_eq!(read_as_share_group(&tiered.cluster, 29), (0..30).collect::<BTreeSet<i64>>());
    assert_eq!(tiered.offset(OffsetSpec::MaxTimestamp), 29);
    tiered.assert_reads(PARTITION, 0..30);
    check_lookups(&tiered, 30);
    check_transactions(&tiered);

    let first_leader = tiered.leader();
    tiered.cluster.kill(first_leader);
    tiered.append(PARTITION, 30..50, old);
    tiered.await_remote(PARTITION, 0..50);
    tiered.append(PARTITION, 50..60, recent);
    tiered.assert_reads(PARTITION, 0..60);
    assert_eq!(tiered.offset(OffsetSpec::At(recent(55))), 55);
    check_lookups(&tiered, 50);
    check_transactions(&tiered);

    // The log of this replica ends below the local start of the new leader.
    tiered.restart(first_leader);
    tiered.await_remote(PARTITION, 0..50);
    eventually("the local records on the former leader", TIMEOUT, || {
        (tiered.cluster.node(first_leader).log_end(PARTITION).ok()? == Ok(60)).then_some(())
    });
}

/// Writes two records and a marker, which become three chunks.
fn write_transaction(tiered: &Tiered, topic: &'static str, commits: bool) {
    tiered.create(topic, 1);
    tiered.alter(topic, &[("local.retention.ms", "1")]);
    let producer = open_transaction(&tiered.cluster, topic);
    produce(&tiered.cluster, topic, producer, 1);
    send(&tiered.cluster, 3, &transactional::end(topic, producer, commits), |response| response.error_code);
}

fn check_transactions(tiered: &Tiered) {
    for (topic, visible) in [(ABORTED, 0), (COMMITTED, 2)] {
        tiered.await_remote((topic, 0), 0..3);
        let records =
            eventually("a complete read", TIMEOUT, || tiered.cluster.read_committed((topic, 0)).ok());
        assert_eq!(records.len(), visible, "{topic}: {records:?}");
    }
}

fn check_lookups(tiered: &Tiered, local_start: i64) {
    let lookups = [
        (OffsetSpec::Earliest, 0),
        (OffsetSpec::EarliestLocal, local_start),
        (OffsetSpec::LatestTiered, local_start - 1),
        (OffsetSpec::EarliestPendingUpload, local_start),
        (OffsetSpec::At(old(-1)), 0),
        (OffsetSpec::At(old(15)), 15),
        (OffsetSpec::At(old(local_start - 1)), local_start - 1),
        (OffsetSpec::At(recent(1_000)), -1),
    ];
    for (spec, offset) in lookups {
        assert_eq!(tiered.offset(spec), offset, "{spec:?}");
    }
}

/// Returns the offsets that a new share group gets until it has the offset `last`.
fn read_as_share_group(cluster: &TestCluster, last: i64) -> BTreeSet<i64> {
    let reset = ("share.auto.offset.reset".to_owned(), ConfigChange::Set("earliest".to_owned()));
    let group = ConfigResource { kind: ResourceType::Group, name: SHARE_GROUP.to_owned() };
    let changes = [(group, [reset].into())];
    let deadline = Instant::now() + TIMEOUT;
    retry("read as a share group", async || {
        let admin = Arc::new(cluster.admin());
        // The leader has the new value when it responds.
        admin.set_bootstrap(vec![cluster.leader(PARTITION).unwrap().bootstrap()]);
        only(admin.incremental_alter_configs(&changes, false).await?)?;
        let mut member = ShareConsumer::new(admin, SHARE_GROUP, Uuid::from_u64_pair(1, 1), TOPIC);
        let mut offsets = BTreeSet::new();
        while !offsets.contains(&last) {
            ensure!(Instant::now() < deadline, "only {offsets:?} were delivered");
            for acquired in member.poll(100).await? {
                offsets.extend(acquired.records.iter().map(|it| it.record.offset.0));
                member.acknowledge(&acquired, &vec![AcknowledgeType::Accept; acquired.records.len()]).await?;
            }
        }
        Ok(offsets)
    })
}

#[test]
fn abort_with_a_local_marker_hides_remote_records() {
    let tiered = Tiered::start(1, &[("transaction.state.log.replication.factor", "1")]);
    tiered.create_offloaded(TOPIC, 10);
    write_old_transaction(&tiered.cluster, 10, false);
    tiered.await_remote(PARTITION, 0..11);
    tiered.assert_reads(PARTITION, 0..10);
}

/// Writes an old record with the value 10 at `offset`, and then a recent marker.
pub(super) fn write_old_transaction(cluster: &TestCluster, offset: i64, commits: bool) {
    let producer = init_producer(cluster, TOPIC);
    let request = transactional::produce_at(old(offset), TOPIC, TOPIC, producer, 0);
    send(cluster, 12, &request, |response| response.responses[0].partition_responses[0].error_code);
    send(cluster, 5, &transactional::end(TOPIC, producer, commits), |response| response.error_code);
}

#[test]
fn one_fetch_returns_many_remote_partitions() {
    const PARTITIONS: i32 = 50;
    let tiered = Tiered::start(1, &[]);
    tiered.create(TOPIC, PARTITIONS + 1);
    (0..PARTITIONS).for_each(|index| tiered.append((TOPIC, index), 0..10, old));
    tiered.append((TOPIC, PARTITIONS), 0..10, recent);
    (0..PARTITIONS).for_each(|index| tiered.await_remote((TOPIC, index), 0..10));
    eventually("records of all partitions in one response", TIMEOUT, || {
        let fetched = tiered.fetch(0..PARTITIONS + 1, 0);
        assert!(fetched.iter().all(|data| data.error_code == 0), "{fetched:?}");
        assert!(has_records(&fetched[PARTITIONS as usize]), "the local partition is empty");
        fetched.iter().all(has_records).then_some(())
    });
}

/// The console reads in this way. With this short wait, the first fetch of a chunk usually returns before the chunk is loaded.
#[test]
fn single_read_is_empty_only_at_the_end_of_the_log() {
    let tiered = Tiered::start(1, &[("remote.fetch.max.wait.ms", "1")]);
    tiered.create_offloaded(TOPIC, 30);
    let partition = (TOPIC.to_owned(), PartitionIndex(0));
    for (offset, expected) in [(30, (30, 0)), (25, (30, 1)), (10, (20, 1)), (0, (10, 1))] {
        let read = BatchRead { offset: Offset(offset), bytes_max: 1, read_committed: true };
        let (next, batches) = retry("read batches", async || {
            Ok(tiered.cluster.admin().read_batches(NodeId(1), &partition, read).await?)
        });
        assert_eq!((next.0, batches.len()), expected, "from {offset}");
    }
}
