//! Tests every broker key with many values. At startup, Milena must reject exactly the values that Apache Kafka rejects.

use std::collections::BTreeMap;

use super::Config;
use super::verdicts::{self, Comparison, Difference};

/// The base configuration to which each value is added. It matches `Configurations.java`.
const BASE: &[&str] = &[
    "process.roles=broker,controller",
    "node.id=1",
    "listeners=PLAINTEXT://127.0.0.1:1,CONTROLLER://127.0.0.1:2",
    "controller.listener.names=CONTROLLER",
    "controller.quorum.bootstrap.servers=127.0.0.1:2",
    "inter.broker.listener.name=PLAINTEXT",
    "log.dirs=/data",
    "offsets.topic.replication.factor=1",
];

const DIFFERENCES: &[Difference] = &[
    Difference {
        keys: &[
            "security.providers",
            "ssl.provider",
            "ssl.keymanager.algorithm",
            "ssl.trustmanager.algorithm",
        ],
        kafka_accepts: true,
        reason: "the checks of a custom provider would be dropped",
    },
    Difference {
        keys: &["authorizer.class.name", "sasl.*.class", "ssl.engine.factory.class"],
        kafka_accepts: true,
        reason: "other authorizers and Java classes are not supported, and users must not assume that they are active",
    },
    Difference {
        keys: &["remote.log.storage.system.enable"],
        kafka_accepts: true,
        reason: "tiered storage needs object.storage.url",
    },
    Difference {
        keys: &["unstable.api.versions.enable"],
        kafka_accepts: true,
        reason: "the feature is not implemented yet, and ignoring the key would be worse",
    },
    Difference {
        keys: &["replica.selector.class"],
        kafka_accepts: true,
        reason: "Apache Kafka fails later, when it cannot find the class",
    },
    Difference {
        keys: &["log.dirs", "listeners"],
        kafka_accepts: true,
        reason: "Apache Kafka fails later, on a directory with two names or an invalid port",
    },
    Difference {
        keys: &["log.cleaner.min.cleanable.ratio", "remote.log.manager.task.retry.jitter"],
        kafka_accepts: true,
        reason: "NaN is not a valid ratio",
    },
    Difference {
        keys: &["controller.quorum.voters"],
        kafka_accepts: true,
        reason: "a voter must have exactly one address, and it must be routable",
    },
    Difference {
        keys: &["max.connections.per.ip.overrides"],
        kafka_accepts: false,
        reason: "IPv6 addresses can also have overrides",
    },
    Difference {
        keys: &["controller.listener.names"],
        kafka_accepts: false,
        reason: "listener names are case-insensitive",
    },
    Difference {
        keys: &["controller.quorum.bootstrap.servers"],
        kafka_accepts: false,
        reason: "a combined process forms a single-node quorum if no other controller is configured",
    },
];

/// Loads the base configuration with additional lines.
fn start(lines: &[String]) -> Result<(), String> {
    let base = BASE.iter().map(|line| (*line).to_owned());
    let lines: Vec<String> = base.chain(lines.iter().cloned()).collect();
    Config::load(None, &lines, std::iter::empty()).map(drop).map_err(|error| format!("{error:#}"))
}

#[test]
fn startup_rejects_the_same_values_as_kafka() {
    let mut comparison = Comparison::new(DIFFERENCES);
    for case in verdicts::read().iter().filter(|case| case.kind == "broker") {
        for (value, accepted) in case.values.iter().zip(&case.verdicts[0]) {
            comparison.add(case.name, value, *accepted, start(&[format!("{}={value}", case.name)]));
        }
    }
    comparison.finish();
}

#[test]
fn startup_rejects_incompatible_values() {
    let (mut comparison, all) = (Comparison::new(&[]), verdicts::read());
    let alone = all.iter().filter(|case| case.kind == "broker").flat_map(|case| {
        let lines = case.values.iter().map(|value| format!("{}={value}", case.name));
        lines.zip(case.verdicts[0].iter().copied())
    });
    let alone: BTreeMap<String, bool> = alone.collect();
    for case in all.iter().filter(|case| case.kind == "together") {
        let lines: Vec<String> = case.name.split(' ').map(str::to_owned).collect();
        // Skip values that already differ from Kafka individually. `DIFFERENCES` lists them.
        if lines.iter().any(|line| start(std::slice::from_ref(line)).is_ok() != alone[line]) {
            continue;
        }
        let ours = start(&lines).map_err(|message| format!("{}: {message}", case.name));
        comparison.add(case.name, "", case.verdicts[0][0], ours);
    }
    comparison.finish();
}
