//! Random valid and invalid transaction requests: init, add partitions, produce, commit offsets and end.
//!
//! All producers write to one partition that no other step uses. After each step, both brokers have written all markers, so that
//! no response depends on timing.

use std::time::Duration;

use milena_protocol::messages::add_partitions_to_txn::AddPartitionsToTxnTopic;
use milena_protocol::messages::describe_producers::TopicRequest;
use milena_protocol::messages::fetch::{FetchPartition, FetchTopic};
use milena_protocol::messages::produce::{PartitionProduceData, TopicProduceData};
use milena_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use milena_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, DescribeProducersRequest, DescribeTransactionsRequest,
    EndTxnRequest, FetchRequest, InitProducerIdRequest, ListTransactionsRequest, ProduceRequest,
};
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{ProducerEpoch, ProducerId, Records, Timestamp};
use milena_tests::{Random, eventually};

use crate::lockstep::{Effect, Lockstep, SENTINEL};
use crate::side::{Reply, Side, TxnProducer};
use crate::{START_MS, groups, records, streams};

/// The transactional ids of a run. The first uses version 2 of the transaction protocol, and the second uses version 1.
const IDS: &[&str] = &["transfer-a", "transfer-b"];
const ODD_IDS: &[&str] = &["", "käse", "absent"];
/// Long enough that no transaction times out during a run.
pub(crate) const TIMEOUT_MS: i32 = 800_000;
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

fn uses_version_2(id: &str) -> bool {
    id == IDS[0]
}

/// Returns the transactional id, producer id and epoch for a request. They are usually correct.
fn random_identity(id: &'static str, random: &mut Random, side: &Side) -> (&'static str, i64, i16) {
    let current = side.txn_producer(id);
    let producer = if random.percent(96) { current.producer } else { 77_777 };
    let epoch = if random.percent(92) { current.epoch } else { current.epoch + random.choose(&[-1, 1]) };
    (if random.percent(97) { id } else { random.choose(ODD_IDS) }, producer, epoch)
}

/// Sends InitProducerId for a transactional id.
pub(crate) fn init(lockstep: &mut Lockstep, random: &mut Random) {
    let id = random.choose(IDS);
    let make = |random: &mut Random, side: &Side| {
        let (_, producer_id, named_epoch) = random_identity(id, random, side);
        // With the previous epoch, Kafka would abort the transaction of the new producer.
        let producer_epoch = named_epoch.max(side.txn_producer(id).epoch);
        let is_named = random.percent(30);
        InitProducerIdRequest {
            transactional_id: Some(id.into()),
            transaction_timeout_ms: random.mostly(&[TIMEOUT_MS], &[0, -1, i32::MAX]),
            producer_id: if is_named { producer_id } else { -1 },
            producer_epoch: if is_named { producer_epoch } else { -1 },
            ..InitProducerIdRequest::default()
        }
    };
    let responses = lockstep.compare(random, Effect::Writes, make, |_, _| {});
    if let Some((theirs, ours)) = responses {
        for (side, response) in [(&mut lockstep.theirs, theirs), (&mut lockstep.ours, ours)] {
            if response.error_code == 0 {
                side.learn_producer(id, response.producer_id, response.producer_epoch);
            }
        }
    }
    await_markers(lockstep);
}

/// Adds partitions, as producers of the older protocol do.
pub(crate) fn add(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, side: &Side| {
        let (id, producer, epoch) = random_identity(IDS[1], random, side);
        let topic = random.mostly(&[SENTINEL], &["missing", "__consumer_offsets"]);
        let partitions = random.mostly(&[&[0][..]], &[&[0, 5], &[-1]]).to_vec();
        AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: id.into(),
            v3_and_below_producer_id: producer,
            v3_and_below_producer_epoch: epoch,
            v3_and_below_topics: vec![AddPartitionsToTxnTopic { name: topic.into(), partitions }],
            ..AddPartitionsToTxnRequest::default()
        }
    };
    let version = random.between(0, 3) as i16;
    lockstep.compare_at(version, Effect::Writes, random, make, |_, response| {
        for topic in &mut response.results_by_topic_v3_and_below {
            topic.results_by_partition.sort_by_key(|partition| partition.partition_index);
        }
    });
}

/// Adds the offsets of a group, as producers of the older protocol do.
pub(crate) fn add_offsets(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, side: &Side| {
        let (id, producer_id, producer_epoch) = random_identity(IDS[1], random, side);
        AddOffsetsToTxnRequest {
            transactional_id: id.into(),
            producer_id,
            producer_epoch,
            group_id: random.choose(groups::GROUPS).into(),
        }
    };
    lockstep.compare(random, Effect::Writes, make, |_, _| {});
}

/// Writes a transactional record, inside or outside of an open transaction.
pub(crate) fn produce(lockstep: &mut Lockstep, random: &mut Random) {
    let id = random.choose(IDS);
    let make = |random: &mut Random, side: &Side| {
        let current = side.txn_producer(id);
        // Never use a future epoch, because Kafka keeps more state for it than it should.
        let epoch = current.epoch - random.mostly(&[0], &[1]);
        // Never repeat an accepted sequence, because Kafka can reject the next one after that.
        let sequence = current.sequence + random.mostly(&[0], &[1, 7]);
        let (producer, epoch) = (ProducerId(current.producer), ProducerEpoch(epoch));
        let mut batch = BatchBuilder::default().producer(producer, epoch, sequence).transactional();
        batch.push(NewRecord { timestamp: Timestamp(*START_MS), value: Some(b"v"), ..NewRecord::default() });
        let records = Some(Records::Bytes(batch.build().into_bytes()));
        ProduceRequest {
            transactional_id: random.percent(97).then(|| id.into()),
            acks: -1,
            timeout_ms: 30_000,
            topic_data: vec![TopicProduceData {
                name: SENTINEL.into(),
                topic_id: side.topic_id(SENTINEL),
                partition_data: vec![PartitionProduceData { index: 0, records }],
            }],
        }
    };
    let version = if uses_version_2(id) { random.choose(&[12, 13]) } else { random.choose(&[9, 11]) };
    let responses = lockstep.compare_at(version, Effect::Writes, random, make, records::tidy_produced);
    if let Some((theirs, ours)) = responses {
        for (side, response) in [(&mut lockstep.theirs, theirs), (&mut lockstep.ours, ours)] {
            let partition = &response.responses[0].partition_responses[0];
            if partition.error_code == 0 && partition.base_offset >= 0 {
                side.advance_sequence(id, partition.base_offset);
            }
        }
    }
}

/// Commits offsets of a group in a transaction.
pub(crate) fn commit_offsets(lockstep: &mut Lockstep, random: &mut Random) {
    let txn_id = random.choose(IDS);
    let make = |random: &mut Random, side: &Side| {
        let (id, producer_id, producer_epoch) = random_identity(txn_id, random, side);
        let partition = |random: &mut Random| TxnOffsetCommitRequestPartition {
            partition_index: random.mostly(&[0], &[5]),
            committed_offset: random.between(0, 9),
            committed_leader_epoch: -1,
            committed_metadata: Some("".into()),
        };
        let topic = random.mostly(&[SENTINEL], &["missing"]);
        TxnOffsetCommitRequest {
            transactional_id: id.into(),
            group_id: random.choose(groups::GROUPS).into(),
            producer_id,
            producer_epoch,
            generation_id_or_member_epoch: random.mostly(&[-1], &[0, 3]),
            member_id: random.mostly(&[""], &["stranger"]).into(),
            group_instance_id: None,
            topics: vec![TxnOffsetCommitRequestTopic {
                name: topic.into(),
                topic_id: side.topic_id(topic),
                partitions: vec![partition(random)],
            }],
        }
    };
    let version = if uses_version_2(txn_id) { random.choose(&[5, 6]) } else { random.between(0, 4) as i16 };
    lockstep.compare_at(version, Effect::Writes, random, make, |_, _| {});
}

/// Commits or aborts.
pub(crate) fn end(lockstep: &mut Lockstep, random: &mut Random) {
    let id = random.choose(IDS);
    let make = |random: &mut Random, side: &Side| {
        let current = side.txn_producer(id);
        EndTxnRequest {
            transactional_id: id.into(),
            producer_id: if random.percent(97) { current.producer } else { 77_777 },
            producer_epoch: if random.percent(92) {
                current.epoch
            } else {
                current.epoch + random.choose(&[-1, 1])
            },
            committed: random.percent(60),
        }
    };
    let version = if uses_version_2(id) { 5 } else { random.between(0, 4) as i16 };
    let responses = lockstep.compare_at(version, Effect::Writes, random, make, |_, _| {});
    if let Some((theirs, ours)) = responses {
        for (side, response) in [(&mut lockstep.theirs, theirs), (&mut lockstep.ours, ours)] {
            if response.error_code == 0 && version >= 5 {
                side.learn_producer(id, response.producer_id, response.producer_epoch);
            }
        }
    }
    await_markers(lockstep);
}

/// Describes transactional ids, including unknown ones.
pub(crate) fn describe(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| DescribeTransactionsRequest {
        transactional_ids: vec![random.mostly(IDS, ODD_IDS).into()],
    };
    lockstep.compare(random, Effect::Reads, make, |_, response| {
        for state in &mut response.transaction_states {
            state.transaction_start_time_ms = state.transaction_start_time_ms.min(0);
            state.topics.sort_by(|a, b| a.topic.cmp(&b.topic));
            state.topics.iter_mut().for_each(|topic| topic.partitions.sort_unstable());
        }
    });
}

/// Lists transactional ids.
pub(crate) fn list(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| ListTransactionsRequest {
        state_filters: random.several(2, |random| {
            random
                .mostly(&["Ongoing", "Empty", "CompleteCommit"], &["Dead", "ongoing", "PrepareEpochFence"])
                .into()
        }),
        producer_id_filters: random.mostly(&[&[][..]], &[&[77_777]]).to_vec(),
        duration_filter: random.mostly(&[-1], &[i64::MAX]),
        transactional_id_pattern: random
            .mostly(&[None], &[Some(""), Some("transfer"), Some(".*-a"), Some("(")])
            .map(Into::into),
    };
    lockstep.compare(random, Effect::Reads, make, |_, response| {
        response.transaction_states.sort_by(|a, b| a.transactional_id.cmp(&b.transactional_id));
        response.unknown_state_filters.sort();
        response.unknown_state_filters.dedup();
    });
}

/// Fetches the committed records and the list of aborted transactions.
pub(crate) fn read_committed(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, side: &Side| FetchRequest {
        max_wait_ms: 0,
        min_bytes: 0,
        max_bytes: 1 << 20,
        isolation_level: random.mostly(&[1], &[0]),
        session_epoch: -1,
        topics: vec![FetchTopic {
            topic: SENTINEL.into(),
            topic_id: side.topic_id(SENTINEL),
            partitions: vec![FetchPartition { partition_max_bytes: 1 << 20, ..FetchPartition::default() }],
        }],
        ..FetchRequest::default()
    };
    lockstep.compare(random, Effect::Reads, make, records::tidy_fetched);
}

/// Describes the producers of the partition.
pub(crate) fn describe_producers(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |_: &mut Random, _: &Side| DescribeProducersRequest {
        topics: vec![TopicRequest { name: SENTINEL.into(), partition_indexes: vec![0] }],
    };
    lockstep.compare(random, Effect::Reads, make, records::tidy_producers);
}

/// Waits until neither broker has a transaction that is decided and not complete.
pub(crate) fn await_markers(lockstep: &mut Lockstep) {
    let ids = IDS.iter().copied().chain([streams::TRANSACTIONAL_ID]);
    let request = DescribeTransactionsRequest { transactional_ids: ids.map(Into::into).collect() };
    for side in [&mut lockstep.theirs, &mut lockstep.ours] {
        eventually("every marker", WAIT_TIMEOUT, || {
            let Reply::Response(response) = side.exchange(0, &request) else { return None };
            let is_decided = |state: &str| state.starts_with("Prepare");
            (!response.transaction_states.iter().any(|state| is_decided(&state.transaction_state)))
                .then_some(())
        });
    }
}

/// The placeholder producer of a transactional id that has not been initialized.
pub(crate) const NO_PRODUCER: TxnProducer =
    TxnProducer { producer: 77_777, epoch: 1, sequence: 0, last_offset: -1 };
