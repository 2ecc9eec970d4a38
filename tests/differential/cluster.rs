//! Random requests that concern the whole cluster.

use milena_protocol::messages::ApiVersionsRequest;
use milena_protocol::messages::describe_log_dirs::DescribableLogDirTopic;
use milena_protocol::messages::update_features::FeatureUpdateKey;
use milena_protocol::messages::{
    DescribeClusterRequest, DescribeLogDirsRequest, FindCoordinatorRequest, UpdateFeaturesRequest,
};
use milena_tests::Random;
use milena_tests::broker::CLUSTER_ID;

use crate::lockstep::{Effect, Lockstep};
use crate::side::Side;
use crate::topics;

const FEATURES: &[&str] = &[
    "metadata.version",
    "kraft.version",
    "group.version",
    "transaction.version",
    "eligible.leader.replicas.version",
    "share.version",
    "streams.version",
];

/// Requests the supported API versions and features.
pub(crate) fn api_versions(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| ApiVersionsRequest {
        client_software_name: random.mostly(&["harness", "a.b-c"], &["", "no name", "-x"]).into(),
        client_software_version: random.mostly(&["1", "4.3.1"], &["", "1 2", "."]).into(),
        cluster_id: random.mostly(&[Some(CLUSTER_ID)], &[None, Some(""), Some("other")]).map(Into::into),
        node_id: random.mostly(&[1], &[-1, -2, 0, 2]),
    };
    lockstep.compare(random, Effect::Reads, make, |_, response| {
        response.finalized_features_epoch = response.finalized_features_epoch.min(0);
        response.api_keys.sort_by_key(|api| api.api_key);
        response.supported_features.sort_by(|a, b| a.name.cmp(&b.name));
        response.finalized_features.sort_by(|a, b| a.name.cmp(&b.name));
    });
}

/// Validates changes of feature levels without applying them.
pub(crate) fn update_features(lockstep: &mut Lockstep, random: &mut Random) {
    let version = random.choose(&[1, 2]);
    let make = |random: &mut Random, _: &Side| UpdateFeaturesRequest {
        timeout_ms: 30_000,
        feature_updates: random.several(2, |random| FeatureUpdateKey {
            feature: random.mostly(FEATURES, &["", "no.such.feature", "käse"]).into(),
            max_version_level: random.mostly(&[0, 1, 2, 30, 31, 32, 33], &[-1, 3, 34, i16::MAX, i16::MIN]),
            allow_downgrade: false,
            upgrade_type: random.mostly(&[1, 2, 3], &[0, 4, -1]),
        }),
        validate_only: true,
    };
    lockstep.compare_at(version, Effect::Reads, random, make, |_, response| {
        response.results.sort_by(|a, b| a.feature.cmp(&b.feature));
    });
}

/// Describes the cluster.
pub(crate) fn describe(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| DescribeClusterRequest {
        include_cluster_authorized_operations: random.percent(50),
        endpoint_type: random.mostly(&[1], &[0, 2, 3, -1]),
        include_fenced_brokers: random.percent(50),
    };
    lockstep.compare(random, Effect::Reads, make, |_, _| {});
}

/// Describes the directories of partitions.
pub(crate) fn log_dirs(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| DescribeLogDirsRequest {
        topics: random.percent(80).then(|| {
            random.several(3, |random| DescribableLogDirTopic {
                topic: topics::name(random).into(),
                partitions: random.several(3, |random| random.mostly(&[0, 1, 2], &[-1, 9])),
            })
        }),
    };
    lockstep.compare(random, Effect::Reads, make, |_, response| {
        for result in &mut response.results {
            (result.total_bytes, result.usable_bytes) =
                (result.total_bytes.min(1), result.usable_bytes.min(1));
            result.topics.retain(|topic| !topic.name.starts_with("__"));
            result.topics.sort_by(|a, b| a.name.cmp(&b.name));
            for topic in &mut result.topics {
                topic.partitions.sort_by_key(|partition| partition.partition_index);
            }
        }
    });
}

/// Looks up group coordinators.
pub(crate) fn find_coordinator(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| FindCoordinatorRequest {
        key: random.mostly(&["group-a", "group-b"], &[""]).into(),
        key_type: random.mostly(&[0], &[2, 3, -1]),
        coordinator_keys: random.several(3, |random| random.mostly(&["group-a", "group-b"], &[""]).into()),
    };
    lockstep.compare(random, Effect::Reads, make, |_, _| {});
}
