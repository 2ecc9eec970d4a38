//! Random requests that describe and alter the configs of topics, brokers, groups and client metrics, with valid and invalid
//! values.

use milena_core::config::{Key, broker, group, topic};
use milena_protocol::ByteString;
use milena_protocol::messages::describe_configs::DescribeConfigsResource;
use milena_protocol::messages::{
    AlterConfigsRequest, DescribeConfigsRequest, IncrementalAlterConfigsRequest, ListConfigResourcesRequest,
    alter_configs, incremental_alter_configs,
};

use crate::lockstep::{Effect, Lockstep};
use crate::side::Side;
use crate::topics;
use milena_tests::Random;

/// Topic config keys with valid values.
const TOPIC_ENTRIES: &[(&str, &[&str])] = &[
    ("cleanup.policy", &["delete", "compact", "delete,compact", "compact,delete", "", " delete "]),
    ("compression.type", &["producer", "gzip", "zstd", "uncompressed", "lz4", "snappy"]),
    ("message.timestamp.type", &["CreateTime", "LogAppendTime"]),
    ("min.insync.replicas", &["1", "2"]),
    ("max.message.bytes", &["1048588", "0", "2000", "600"]),
    ("retention.ms", &["-1", "315360000000", "9223372036854775807"]),
    ("retention.bytes", &["-1", "1073741824"]),
    ("segment.bytes", &["1048576", "1073741824"]),
    ("segment.ms", &["604800000", "1"]),
    // With an index size of 4 bytes, an Apache Kafka partition never gets a leader.
    ("segment.index.bytes", &["10485760", "4096"]),
    ("flush.messages", &["1", "9223372036854775807"]),
    ("unclean.leader.election.enable", &["true", "false", "TRUE", " false"]),
    ("preallocate", &["false"]),
    ("min.cleanable.dirty.ratio", &["0.5", "0", "1", "5e-1"]),
    ("message.timestamp.after.max.ms", &["3600000", "9223372036854775807"]),
    ("message.timestamp.before.max.ms", &["9223372036854775807"]),
    ("delete.retention.ms", &["86400000", "0"]),
    ("index.interval.bytes", &["4096", "0"]),
    ("leader.replication.throttled.replicas", &["", "*", "0:1,1:1", "none"]),
    ("follower.replication.throttled.replicas", &["*", "0:1"]),
];
/// Unusual or unknown topic config keys, and values that are invalid for known keys.
const ODD_KEYS: &[&str] =
    &["", "no.such.key", "log.retention.ms", "message.format.version", "segment.jitter.ms"];
const ODD_VALUES: &[&str] =
    &["", "x", "-2", "1.5", "99999999999999999999", " 7 ", "delete,none", "Delete", "0x10"];

/// Values to try with any key. Each is valid for some keys and invalid for others.
const ANY_VALUES: &[&str] = &[
    "0",
    "1",
    "-1",
    "-2",
    "3",
    "4096",
    "2147483647",
    "2147483648",
    "9223372036854775807",
    "0.5",
    "true",
    "latest",
    "",
    "x",
];

/// Keys of brokers that are safe to change at any moment.
const BROKER_ENTRIES: &[(&str, &[&str])] = &[
    ("background.threads", &["10", "8"]),
    ("num.io.threads", &["8", "9"]),
    ("message.max.bytes", &["1048588", "1000000"]),
    ("min.insync.replicas", &["1"]),
    ("compression.type", &["producer"]),
];
const ODD_BROKER_KEYS: &[&str] = &["broker.id", "log.dirs", "process.roles"];

const GROUP_ENTRIES: &[(&str, &[&str])] = &[
    ("consumer.session.timeout.ms", &["45000", "50000", "1"]),
    ("consumer.heartbeat.interval.ms", &["5000", "10000", "1"]),
    ("share.session.timeout.ms", &["45000"]),
];
const CLIENT_METRICS_ENTRIES: &[(&str, &[&str])] = &[
    ("interval.ms", &["1000", "3600000", "99", "x"]),
    ("metrics", &["*", "", "org.apache.kafka.producer.", "a,b"]),
    ("match", &["client_id=a.*", "nothing", "client_software_name=x"]),
];

const UNKNOWN: i8 = 0;
pub(crate) const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;
pub(crate) const GROUP: i8 = 32;

/// A config key and its value. `None` is a null value in the request.
type Entry = (ByteString, Option<ByteString>);

/// Returns a random topic config entry.
pub(crate) fn topic_entry(random: &mut Random) -> Entry {
    entry(random, TOPIC_ENTRIES, ODD_KEYS)
}

/// Returns a random key from `keys`, with its default or an arbitrary value.
fn any_entry(random: &mut Random, keys: &[&'static Key]) -> Entry {
    let key = random.choose(keys);
    let value = key.default.filter(|_| random.percent(30)).unwrap_or_else(|| random.choose(ANY_VALUES));
    (key.name.into(), Some(value.into()))
}

fn entry(random: &mut Random, entries: &[(&str, &[&str])], odd: &[&str]) -> Entry {
    let (key, values) = random.choose(entries);
    let key = if random.percent(8) { random.choose(odd) } else { key };
    (key.into(), (!random.percent(4)).then(|| random.mostly(values, ODD_VALUES).into()))
}

/// Returns a random resource type and name.
fn resource(random: &mut Random) -> (i8, ByteString) {
    let kind = random.mostly(
        &[TOPIC, TOPIC, TOPIC, BROKER, CLIENT_METRICS, GROUP],
        &[UNKNOWN, 1, 3, 64, -1, BROKER_LOGGER],
    );
    let name = match kind {
        BROKER | BROKER_LOGGER => random.mostly(&["1", ""], &["2", "x", "-1", " 1"]),
        CLIENT_METRICS => random.mostly(&["metrics-a", "metrics-b"], &["", "käse"]),
        GROUP => random.mostly(&["group-a", "group-b"], &[""]),
        _ => topics::any_name(random),
    };
    (kind, name.into())
}

/// Returns a random entry for a resource type. A validate-only request may use any key, but a real change must keep the broker
/// usable.
fn entry_for(random: &mut Random, kind: i8, validate_only: bool) -> Entry {
    let any = random.percent(30);
    match kind {
        TOPIC if any => any_entry(random, topic::KEYS),
        GROUP if any => any_entry(random, group::KEYS),
        BROKER if any && validate_only => {
            let kafka_keys = broker::keys().filter(|key| !broker::tier::is_own_key(key.name));
            any_entry(random, &kafka_keys.collect::<Vec<_>>())
        }
        BROKER => entry(random, BROKER_ENTRIES, ODD_BROKER_KEYS),
        CLIENT_METRICS => entry(random, CLIENT_METRICS_ENTRIES, &["no.such.key"]),
        GROUP => entry(random, GROUP_ENTRIES, &["no.such.key"]),
        _ => topic_entry(random),
    }
}

/// Describes configurations.
pub(crate) fn describe(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| DescribeConfigsRequest {
        // Milena describes a duplicate resource only once.
        resources: random.several(3, |random| {
            let (resource_type, resource_name) = resource(random);
            let configuration_keys = random
                .percent(40)
                .then(|| random.several(4, |random| entry_for(random, resource_type, true).0));
            DescribeConfigsResource { resource_type, resource_name, configuration_keys }
        }),
        include_synonyms: random.percent(50),
        include_documentation: random.percent(30),
    };
    lockstep.compare(random, Effect::Reads, make, |_, response| {
        response
            .results
            .sort_by(|a, b| (a.resource_type, &a.resource_name).cmp(&(b.resource_type, &b.resource_name)));
        for result in &mut response.results {
            result.configs.sort_by(|a, b| a.name.cmp(&b.name));
        }
    });
}

/// Changes single keys.
pub(crate) fn alter(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| {
        let validate_only = random.percent(20);
        let resources = random.several(2, |random| {
            let (resource_type, resource_name) = resource(random);
            let configs = random.several(3, |random| {
                let (name, value) = entry_for(random, resource_type, validate_only);
                // An unknown operation makes Apache Kafka drop the other changes too.
                let odd: &[i8] = if validate_only { &[2, 3, 4, -1] } else { &[2, 3] };
                // With several errors in one resource, the brokers may report different ones first.
                let odd = if resource_name.is_empty() { &[1][..] } else { odd };
                let config_operation = random.mostly(&[0, 0, 1], odd);
                incremental_alter_configs::AlterableConfig { name, config_operation, value }
            });
            incremental_alter_configs::AlterConfigsResource { resource_type, resource_name, configs }
        });
        IncrementalAlterConfigsRequest { resources, validate_only }
    };
    lockstep.compare(random, Effect::ChangesMetadata, make, |_, response| {
        response
            .responses
            .sort_by(|a, b| (a.resource_type, &a.resource_name).cmp(&(b.resource_type, &b.resource_name)));
    });
}

/// Replaces whole configurations.
pub(crate) fn replace(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| {
        let validate_only = random.percent(20);
        let resources = random.several(2, |random| {
            let (resource_type, resource_name) = resource(random);
            let configs = random.several(3, |random| {
                let (name, value) = entry_for(random, resource_type, validate_only);
                alter_configs::AlterableConfig { name, value }
            });
            alter_configs::AlterConfigsResource { resource_type, resource_name, configs }
        });
        AlterConfigsRequest { resources, validate_only }
    };
    lockstep.compare(random, Effect::ChangesMetadata, make, |_, response| {
        response
            .responses
            .sort_by(|a, b| (a.resource_type, &a.resource_name).cmp(&(b.resource_type, &b.resource_name)));
    });
}

/// Lists config resources.
pub(crate) fn list(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| ListConfigResourcesRequest {
        resource_types: random.several(3, |random| {
            random.mostly(&[TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP], &[UNKNOWN, 1, 64, -1])
        }),
    };
    lockstep.compare(random, Effect::Reads, make, |_, response| {
        response
            .config_resources
            .sort_by(|a, b| (a.resource_type, &a.resource_name).cmp(&(b.resource_type, &b.resource_name)));
    });
}
