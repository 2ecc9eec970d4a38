//! Settings of automatically created topics. Internal topics have dedicated settings; other topics use the broker's defaults.

use bytestring::ByteString;
use milena_core::config::broker::{coordinators as keys, log, quorum, server};
use milena_core::config::{Key, Properties};
use milena_core::controller::default_replicas;
use milena_core::metadata::{MetadataImage, topic_name};
use milena_protocol::NodeId;
use milena_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};

/// Returns the definition of the topic that is created automatically when a client looks up `name`.
pub(crate) fn topic_definition(
    properties: &Properties,
    image: &MetadataImage,
    name: ByteString,
) -> CreatableTopic {
    let (partitions, replicas, segment_bytes) = match &*name {
        topic_name::CONSUMER_OFFSETS => (
            &keys::OFFSETS_TOPIC_NUM_PARTITIONS,
            &keys::OFFSETS_TOPIC_REPLICATION_FACTOR,
            &keys::OFFSETS_TOPIC_SEGMENT_BYTES,
        ),
        topic_name::TRANSACTION_STATE => (
            &keys::TRANSACTION_STATE_LOG_NUM_PARTITIONS,
            &keys::TRANSACTION_STATE_LOG_REPLICATION_FACTOR,
            &keys::TRANSACTION_STATE_LOG_SEGMENT_BYTES,
        ),
        topic_name::SHARE_GROUP_STATE => (
            &keys::SHARE_COORDINATOR_STATE_TOPIC_NUM_PARTITIONS,
            &keys::SHARE_COORDINATOR_STATE_TOPIC_REPLICATION_FACTOR,
            &keys::SHARE_COORDINATOR_STATE_TOPIC_SEGMENT_BYTES,
        ),
        _ => {
            // -1 selects the controller's value.
            let own = |key: &'static Key| properties.explicit(key).map_or(-1, |_| properties.int(key));
            return CreatableTopic {
                name,
                num_partitions: own(&server::NUM_PARTITIONS),
                replication_factor: i16::try_from(own(&server::DEFAULT_REPLICATION_FACTOR))
                    .unwrap_or(i16::MAX),
                ..CreatableTopic::default()
            };
        }
    };
    let config = |name: &'static str, value: String| CreatableTopicConfig {
        name: ByteString::from_static(name),
        value: Some(value.into()),
    };
    let is_transaction_state = &*name == topic_name::TRANSACTION_STATE;
    let is_share_state = &*name == topic_name::SHARE_GROUP_STATE;
    let codec = if is_transaction_state { "uncompressed" } else { "producer" };
    let mut configs = vec![
        config("cleanup.policy", if is_share_state { "delete" } else { "compact" }.to_owned()),
        config("compression.type", codec.to_owned()),
        config("segment.bytes", properties.int(segment_bytes).to_string()),
    ];
    let follows_brokers =
        properties.explicit(replicas).is_none() && has_one_combined_voter(properties, image);
    let min_isr = |key: &'static Key| {
        let is_set = !follows_brokers || properties.explicit(key).is_some();
        is_set.then(|| config("min.insync.replicas", properties.int(key).to_string()))
    };
    if is_transaction_state {
        configs.extend(min_isr(&keys::TRANSACTION_STATE_LOG_MIN_ISR));
        configs.push(config("unclean.leader.election.enable", "false".to_owned()));
    }
    if is_share_state {
        configs.extend(min_isr(&keys::SHARE_COORDINATOR_STATE_TOPIC_MIN_ISR));
        configs.push(config("retention.ms", "-1".to_owned()));
    }
    let configured = i16::try_from(properties.int(replicas)).unwrap_or(i16::MAX);
    let replication_factor =
        if follows_brokers { expected_replicas(properties, image).min(configured) } else { configured };
    CreatableTopic {
        name,
        num_partitions: properties.int(partitions),
        replication_factor,
        configs,
        ..CreatableTopic::default()
    }
}

/// Returns the default replicas, or more if the keys for other topics show that further brokers will start.
fn expected_replicas(properties: &Properties, image: &MetadataImage) -> i16 {
    let keys = [&server::DEFAULT_REPLICATION_FACTOR, &log::MIN_INSYNC_REPLICAS].into_iter();
    let counts = keys.filter(|key| properties.explicit(key).is_some()).map(|key| properties.int(key));
    counts.map(|count| i16::try_from(count).unwrap_or(i16::MAX)).fold(default_replicas(image, 0), i16::max)
}

/// Returns true if the only controller is also a broker. Other clusters are expected to get three brokers, so their internal topics
/// wait for them.
fn has_one_combined_voter(properties: &Properties, image: &MetadataImage) -> bool {
    let keys = [&quorum::CONTROLLER_QUORUM_VOTERS, &quorum::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS];
    let is_single =
        keys.iter().all(|key| properties.list(key).len() <= 1) && image.controllers().count() <= 1;
    let is_combined = properties.list(&quorum::PROCESS_ROLES).contains(&"controller")
        || image.controllers().any(|it| image.broker(NodeId(it.controller_id)).is_some());
    is_single && is_combined
}
