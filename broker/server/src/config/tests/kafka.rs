//! Every broker key with many values, in the file of a start: refused here where Apache Kafka refuses it, and only there.

use std::collections::BTreeMap;

use super::Config;
use super::verdicts::{self, Comparison, Difference};

/// What the values are laid over, as `Configurations.java` has it.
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
        keys: &["authorizer.class.name", "sasl.*.class", "ssl.engine.factory.class"],
        taken: true,
        reason: "other authorizers and Java classes are not built, and nobody may believe that they are there",
    },
    Difference {
        keys: &["config.providers", "remote.log.storage.system.enable", "unstable.api.versions.enable"],
        taken: true,
        reason: "it is not built yet, and ignoring it would be worse",
    },
    Difference {
        keys: &["replica.selector.class"],
        taken: true,
        reason: "Apache Kafka ends a little later, when it does not find the class",
    },
    Difference {
        keys: &["log.dirs", "listeners"],
        taken: true,
        reason: "Apache Kafka ends a little later, over a directory with two names or a port that there is not",
    },
    Difference {
        keys: &["log.cleaner.min.cleanable.ratio", "remote.log.manager.task.retry.jitter"],
        taken: true,
        reason: "NaN is no share",
    },
    Difference {
        keys: &["controller.quorum.voters"],
        taken: true,
        reason: "a voter has one address, and others can reach it",
    },
    Difference {
        keys: &["max.connections.per.ip.overrides"],
        taken: false,
        reason: "addresses of IPv6 may have limits of their own",
    },
    Difference {
        keys: &["controller.listener.names"],
        taken: false,
        reason: "names of listeners count in any case",
    },
    Difference {
        keys: &["controller.quorum.bootstrap.servers"],
        taken: false,
        reason: "a process of both roles forms a quorum alone when it is told of no other",
    },
];

/// A start with further lines.
fn start(lines: &[String]) -> Result<(), String> {
    let base = BASE.iter().map(|line| (*line).to_owned());
    let lines: Vec<String> = base.chain(lines.iter().cloned()).collect();
    Config::load(None, &lines, std::iter::empty()).map(drop).map_err(|error| format!("{error:#}"))
}

#[test]
fn a_start_refuses_what_kafka_refuses() {
    let mut comparison = Comparison::new(DIFFERENCES);
    for judged in verdicts::read().iter().filter(|judged| judged.kind == "broker") {
        for (value, taken) in judged.values.iter().zip(&judged.verdicts[0]) {
            comparison.add(judged.name, value, *taken, start(&[format!("{}={value}", judged.name)]));
        }
    }
    comparison.finish();
}

#[test]
fn a_start_refuses_values_that_do_not_go_together() {
    let (mut comparison, all) = (Comparison::new(&[]), verdicts::read());
    let alone = all.iter().filter(|judged| judged.kind == "broker").flat_map(|judged| {
        let lines = judged.values.iter().map(|value| format!("{}={value}", judged.name));
        lines.zip(judged.verdicts[0].iter().copied())
    });
    let alone: BTreeMap<String, bool> = alone.collect();
    for judged in all.iter().filter(|judged| judged.kind == "together") {
        let lines: Vec<String> = judged.name.split(' ').map(str::to_owned).collect();
        // What differs by itself is in the list above.
        if lines.iter().any(|line| start(std::slice::from_ref(line)).is_ok() != alone[line]) {
            continue;
        }
        let ours = start(&lines).map_err(|message| format!("{}: {message}", judged.name));
        comparison.add(judged.name, "", judged.verdicts[0][0], ours);
    }
    comparison.finish();
}
