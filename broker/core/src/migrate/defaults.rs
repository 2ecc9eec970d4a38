//! The defaults in which Milena differs from Apache Kafka, as far as a moved cluster notices them.

use milena_protocol::messages::describe_configs::DescribeConfigsResourceResult;

use super::keys::value_from;
use super::{Code, Report, Target};
use crate::config::Key;
use crate::config::broker::{log, server, tier};
use crate::config::effective::Source;

/// The checks that Kafka does not make by default, each with its related key.
const STRICTER: [(&str, &str); 4] = [
    ("allow.unenforced.acls", "A node without an authorizer does not start if the cluster has ACLs."),
    (
        "connections.max.reauth.ms",
        "Connections close within ten seconds after their user is deleted, and within ten minutes after its password changes.",
    ),
    (
        "delete.internal.topic.enable",
        "Internal topics cannot be deleted, and ignore their cleanup policy and retention.",
    ),
    ("errors.deadletterqueue.topic.name", "A share group waits while its dead-letter topic is unusable."),
];

/// Returns true if the default of `key` is another in Kafka, and [`Report::check_defaults`] names it where that matters.
pub(super) fn is_named(key: &Key) -> bool {
    [&server::DEFAULT_REPLICATION_FACTOR, &tier::FOLLOWER_FETCH_LAST_TIERED_OFFSET_ENABLE].contains(&key)
}

impl Report {
    /// Names the defaults that change with the move, given the DescribeConfigs result of one broker.
    pub(super) fn check_defaults(&mut self, configs: &[DescribeConfigsResourceResult]) {
        let config = |key: &Key| configs.iter().find(|config| *config.name == *key.name);
        let in_file = |config| value_from(config, Source::StaticBroker).and_then(|value| value.as_deref());
        let Some(replicas) = config(&server::DEFAULT_REPLICATION_FACTOR) else { return };
        let target = self.target;
        let mut add = |key: &Key, for_milena: &str, for_kafka: &str| {
            let remedy = if target == Target::Milena { for_milena } else { for_kafka };
            self.add(Code::ChangedDefault, key.name, remedy);
        };
        if in_file(replicas).is_none() {
            add(
                &server::DEFAULT_REPLICATION_FACTOR,
                "New topics get up to 3 replicas instead of 1. To keep 1, set this key in the properties files.",
                "New topics get 1 replica instead of up to 3. Set this key in the properties files.",
            );
        }
        if config(&log::LOG_FLUSH_SINGLE_REPLICA_ENABLE).is_none() {
            add(
                &log::LOG_FLUSH_SINGLE_REPLICA_ENABLE,
                "A leader that is the only in-sync replica syncs records to disk before it commits them, which adds latency.",
                "Kafka acknowledges records that are only in the memory of one broker. Use more replicas, or flush.messages=1.",
            );
        }
        if target == Target::Kafka {
            return;
        }
        for (key, change) in STRICTER {
            self.add(Code::ChangedDefault, key, change);
        }
        let (tiers, skips) =
            (&tier::REMOTE_LOG_STORAGE_SYSTEM_ENABLE, &tier::FOLLOWER_FETCH_LAST_TIERED_OFFSET_ENABLE);
        if config(tiers).is_some_and(|it| it.value.as_deref() == Some("true"))
            && config(skips).and_then(in_file).is_none()
        {
            let remedy =
                "A new replica of a tiered topic copies only the records that are not in the bucket.";
            self.add(Code::ChangedDefault, skips.name, remedy);
        }
        // Kafka stores a 1 for all brokers by itself.
        let min_isr = config(&log::MIN_INSYNC_REPLICAS).filter(|config| config.value.as_deref() == Some("1"));
        if min_isr.is_some_and(|config| in_file(config) != Some("1")) {
            let remedy = "The value of the properties files applies, or else 2 for topics with at least 3 replicas. To keep 1, \
                          set this key to 1 in the properties files.";
            self.add(Code::ChangedDefault, log::MIN_INSYNC_REPLICAS.name, remedy);
        }
    }
}
