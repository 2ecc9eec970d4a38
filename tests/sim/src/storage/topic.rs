//! The configuration of a storage topic, and how clients create and locate it.

use std::collections::BTreeMap;

use milena_client::Admin;
use milena_client::admin::NewTopic;
use milena_protocol::{NodeId, TopicId};
use milena_sim_runtime::Random;

use crate::features::{Feature, Features};

/// The name prefix of every storage topic.
pub(crate) const TOPIC_PREFIX: &str = "storage";

/// A storage topic. It has the same configuration each time that it is created.
#[derive(Debug, Clone)]
pub(crate) struct Topic {
    pub(crate) name: String,
    /// `cleanup.policy` includes `compact`.
    pub(crate) compacts: bool,
    /// `cleanup.policy` includes `delete`.
    pub(super) deletes: bool,
    /// The value of `remote.storage.enable`.
    pub(super) is_tiered: bool,
    pub(crate) retention_ms: Option<u64>,
    pub(crate) retention_bytes: Option<u64>,
    /// Producers use this many different keys.
    pub(super) keys: u64,
    /// Topic configs that do not affect which records may be removed.
    tuning: Vec<(&'static str, u64)>,
}

/// The partition of a topic, as one broker described it.
#[derive(Debug, Clone)]
pub(super) struct Location {
    pub(super) id: TopicId,
    pub(super) leader: Option<NodeId>,
    pub(super) replicas: Vec<NodeId>,
}

impl Topic {
    /// Returns true if retention can delete records.
    pub(crate) fn has_limit(&self) -> bool {
        self.deletes && self.retention_ms.or(self.retention_bytes).is_some()
    }

    /// Returns the topics of a run: one without compaction, and a compacted one if that feature is enabled.
    pub(crate) fn all(features: Features, random: &mut Random) -> Vec<Self> {
        let mut topics = vec![Self::new(false, features, random)];
        topics.extend(features.has(Feature::Compaction).then(|| Self::new(true, features, random)));
        topics
    }

    fn new(compacts: bool, features: Features, random: &mut Random) -> Self {
        let deletes = !compacts || random.one_in(2);
        let retention_ms = random.between(1_500, 6_000);
        // Producers write two to four bytes per millisecond, so both limits apply at about the same size.
        let retention_bytes = retention_ms * random.between(5, 25) / 10;
        // `segment.bytes` cannot be less than 1 MiB, so segments roll by age or by the size of their index.
        let mut tuning = vec![
            (
                "segment.ms",
                if features.has(Feature::SmallSegments) { random.between(150, 900) } else { 4_000 },
            ),
            ("file.delete.delay.ms", if random.one_in(2) { 0 } else { 1_500 }),
            ("index.interval.bytes", if random.one_in(2) { 200 } else { 4_096 }),
        ];
        if features.has(Feature::SmallSegments) && random.one_in(3) {
            tuning.push(("segment.index.bytes", 72));
        }
        Self {
            name: format!("{TOPIC_PREFIX}-{}", if compacts { "compacted" } else { "plain" }),
            compacts,
            deletes,
            is_tiered: false,
            retention_ms: (deletes && features.has(Feature::TimeRetention)).then_some(retention_ms),
            retention_bytes: (deletes && features.has(Feature::SizeRetention)).then_some(retention_bytes),
            keys: random.between(4, 80),
            tuning,
        }
    }

    /// Enables tiered storage, with local limits below the lowest total limits. A quarter of the topics delay their uploads.
    pub(super) fn make_tiered(&mut self, random: &mut Random) {
        self.is_tiered = true;
        let local_ms = random.between(100, 1_200);
        self.tuning.push(("local.retention.ms", local_ms));
        if local_ms.is_multiple_of(4) {
            self.tuning.push(("remote.copy.lag.ms", local_ms.min(600)));
        }
        if random.one_in(3) {
            self.tuning.push(("local.retention.bytes", random.between(1, 700)));
        }
    }

    /// Sends one CreateTopics request. Returns whether it created the topic.
    pub(super) async fn create(&self, admin: &Admin) -> bool {
        let policy = match (self.compacts, self.deletes) {
            (true, true) => "compact,delete",
            (true, false) => "compact",
            (false, _) => "delete",
        };
        let limit = |limit: Option<u64>| limit.map_or("-1".to_owned(), |limit| limit.to_string());
        let mut configs = BTreeMap::from([
            ("cleanup.policy".to_owned(), policy.to_owned()),
            ("retention.ms".to_owned(), limit(self.retention_ms)),
            ("retention.bytes".to_owned(), limit(self.retention_bytes)),
            ("min.cleanable.dirty.ratio".to_owned(), "0.05".to_owned()),
            ("min.insync.replicas".to_owned(), "2".to_owned()),
        ]);
        configs.extend(self.is_tiered.then(|| ("remote.storage.enable".to_owned(), "true".to_owned())));
        configs.extend(self.tuning.iter().map(|(key, value)| ((*key).to_owned(), value.to_string())));
        let topic =
            NewTopic { name: self.name.clone(), partitions: Some(1), replication_factor: Some(3), configs };
        admin.create_topics(&[topic], false).await.is_ok_and(|results| results.values().all(Result::is_ok))
    }

    /// Returns `None` if the request fails or the broker does not know the topic.
    pub(super) async fn locate(&self, admin: &Admin) -> Option<Location> {
        let mut described = admin.describe_topics(std::slice::from_ref(&self.name)).await.ok()?;
        let topic = described.remove(&self.name)?.ok()?;
        let partition = topic.partitions.into_iter().next()?;
        Some(Location { id: topic.id, leader: partition.leader, replicas: partition.replicas })
    }
}
