//! Random requests that create, expand, delete and describe topics, with valid, unusual and invalid names, counts and
//! assignments.

use milena_protocol::messages::create_partitions::{CreatePartitionsAssignment, CreatePartitionsTopic};
use milena_protocol::messages::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use milena_protocol::messages::delete_topics::DeleteTopicState;
use milena_protocol::messages::describe_topic_partitions::{RequestCursor, TopicRequest};
use milena_protocol::messages::metadata::MetadataRequestTopic;
use milena_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest, DescribeTopicPartitionsRequest,
    MetadataRequest, MetadataResponse,
};
use milena_protocol::{ByteString, Uuid};

use crate::configs;
use crate::lockstep::{Effect, Lockstep};
use crate::side::Side;
use milena_tests::Random;

/// The topic names of a run.
pub(crate) const NAMES: &[&str] = &["alpha", "beta", "gamma", "delta", "fleet.truck.gps", "eta_9"];
/// Names that are invalid or that collide with one of [`NAMES`].
const ODD_NAMES: &[&str] =
    &["", ".", "..", "no topic", "fleet_truck.gps", "fleet.truck_gps", "käse", "a/b", "eta.9", TOO_LONG];
/// One character longer than the maximum length of a topic name.
const TOO_LONG: &str = "n23456789n123456789n123456789n123456789n123456789n123456789n123456789n123456789n123456789\
n123456789n123456789n123456789n123456789n123456789n123456789n123456789n123456789n123456789n123456789\
n123456789n123456789n123456789n123456789n123456789n1234567890";

/// Returns a random topic name, usually a valid one.
pub(crate) fn name(random: &mut Random) -> &'static str {
    random.mostly(NAMES, ODD_NAMES)
}

/// Returns one or two random topic names.
pub(crate) fn names(random: &mut Random) -> Vec<&'static str> {
    let mut names = vec![name(random), name(random)];
    names.truncate(random.choose(&[1, 1, 2]));
    names.dedup();
    names
}

/// Returns a random topic name, occasionally that of an internal topic.
pub(crate) fn any_name(random: &mut Random) -> &'static str {
    if random.percent(4) { "__consumer_offsets" } else { name(random) }
}

/// Creates topics.
pub(crate) fn create(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| CreateTopicsRequest {
        topics: random.several(3, creatable),
        timeout_ms: 30_000,
        validate_only: random.percent(15),
    };
    lockstep.compare(random, Effect::ChangesMetadata, make, |_, response| {
        response.topics.sort_by(|a, b| a.name.cmp(&b.name));
        for configs in response.topics.iter_mut().filter_map(|topic| topic.configs.as_mut()) {
            configs.sort_by(|a, b| a.name.cmp(&b.name));
        }
    });
}

fn creatable(random: &mut Random) -> CreatableTopic {
    let mut topic = CreatableTopic {
        name: any_name(random).into(),
        num_partitions: random.mostly(&[1, 2, 3, -1], &[0, -2, i32::MIN, 10_001, 1_000_000]),
        replication_factor: random.mostly(&[1, -1], &[0, -2, 2, i16::MAX, i16::MIN]),
        assignments: Vec::new(),
        configs: Vec::new(),
    };
    if random.percent(20) {
        topic.assignments = random.several(3, assignment);
        if random.percent(80) {
            (topic.num_partitions, topic.replication_factor) = (-1, -1);
        }
    }
    if random.percent(40) {
        topic.configs = random.several(3, |random| {
            let (name, value) = configs::topic_entry(random);
            CreatableTopicConfig { name, value }
        });
    }
    topic
}

fn assignment(random: &mut Random) -> CreatableReplicaAssignment {
    CreatableReplicaAssignment {
        partition_index: random.mostly(&[0, 1, 2], &[-1, 7]),
        broker_ids: replicas(random),
    }
}

pub(crate) fn replicas(random: &mut Random) -> Vec<i32> {
    if random.percent(80) { vec![1] } else { random.several(3, |random| random.choose(&[1, 1, 2, -1])) }
}

/// Adds partitions.
pub(crate) fn add_partitions(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| {
        let validate_only = random.percent(20);
        // Apache Kafka rejects a request for too many partitions, but still adds as many as fit within its limit.
        let odd: &[i32] = if validate_only { &[20_000, i32::MAX] } else { &[0, -1, i32::MIN] };
        let topics = random.several(3, |random| CreatePartitionsTopic {
            name: any_name(random).into(),
            count: random.mostly(&[1, 2, 3, 4], odd),
            assignments: random.percent(30).then(|| {
                random.several(3, |random| CreatePartitionsAssignment { broker_ids: replicas(random) })
            }),
        });
        CreatePartitionsRequest { topics, timeout_ms: 30_000, validate_only }
    };
    lockstep.compare(random, Effect::ChangesMetadata, make, |_, response| {
        response.results.sort_by(|a, b| a.name.cmp(&b.name));
    });
}

/// Deletes topics, by name or by id.
pub(crate) fn delete(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, side: &Side| DeleteTopicsRequest {
        topics: random.several(2, |random| {
            let (name, id) = name_or_id(random, side);
            DeleteTopicState { name, topic_id: id }
        }),
        topic_names: random.several(2, |random| name(random).into()),
        timeout_ms: 30_000,
    };
    lockstep.compare(random, Effect::ChangesMetadata, make, |side, response| {
        response.responses.sort_by_cached_key(|topic| {
            (topic.name.clone(), side.common_name(&topic.topic_id.to_string()), topic.error_code)
        });
    });
}

fn name_or_id(random: &mut Random, side: &Side) -> (Option<ByteString>, Uuid) {
    let name = name(random);
    match random.below(10) {
        0 => (Some(name.into()), side.topic_id(name)),
        1 => (None, Uuid::nil()),
        2..=5 => (Some(name.into()), Uuid::nil()),
        _ => (None, side.topic_id(name)),
    }
}

/// Requests metadata for all topics or for some topics.
pub(crate) fn metadata(lockstep: &mut Lockstep, random: &mut Random) {
    let version = lockstep.version::<MetadataRequest>(random);
    let make = |random: &mut Random, side: &Side| MetadataRequest {
        topics: random.percent(80).then(|| {
            random.several(3, |random| {
                let name = any_name(random);
                let by_id = version >= 10 && random.percent(30);
                let topic_id = if by_id { side.topic_id(name) } else { Uuid::nil() };
                let with_name = !by_id || random.percent(10);
                MetadataRequestTopic { topic_id, name: with_name.then(|| name.into()) }
            })
        }),
        allow_auto_topic_creation: false,
        include_cluster_authorized_operations: random.percent(30),
        include_topic_authorized_operations: random.percent(30),
    };
    if version < 4 {
        // These versions auto-create the requested topics.
        return create_by_name(lockstep, random);
    }
    lockstep.compare_at(version, Effect::Reads, random, make, tidy_metadata);
}

fn tidy_metadata(side: &Side, response: &mut MetadataResponse) {
    response.topics.sort_by_cached_key(|topic| {
        (topic.name.clone(), side.common_name(&topic.topic_id.to_string()), topic.error_code)
    });
    for topic in &mut response.topics {
        topic.partitions.sort_by_key(|partition| partition.partition_index);
    }
}

/// Requests metadata with auto-creation allowed.
pub(crate) fn create_by_name(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| MetadataRequest {
        // Request only one topic, because of two colliding names either could be created first.
        topics: Some(vec![MetadataRequestTopic { topic_id: Uuid::nil(), name: Some(name(random).into()) }]),
        allow_auto_topic_creation: true,
        ..MetadataRequest::default()
    };
    lockstep.compare(random, Effect::Writes, make, tidy_metadata);
    lockstep.await_same_topics();
}

/// Requests one page of DescribeTopicPartitions.
pub(crate) fn describe_partitions(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| DescribeTopicPartitionsRequest {
        topics: random.several(4, |random| TopicRequest { name: any_name(random).into() }),
        response_partition_limit: random.mostly(&[1, 2, 5, 2000], &[0, -1, i32::MAX, i32::MIN]),
        cursor: random.percent(30).then(|| RequestCursor {
            topic_name: any_name(random).into(),
            partition_index: random.mostly(&[0, 1, 2], &[-1, 9, 1_000_000, i32::MIN]),
        }),
    };
    lockstep.compare(random, Effect::Reads, make, |_, _| {});
}
