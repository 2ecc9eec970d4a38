//! The cost of one call of a command-line tool, Kafka's or Milena's. All calls go to a Milena broker.

use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::ensure;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;

use super::Bench;
use crate::report::{ABSENT, Goal};
use crate::server::{Peer, Server, binary, kafka_classes};

/// Each call and the class of Kafka's tool.
const CALLS: [(&str, &str); 3] = [
    ("kafka-topics --list", "TopicCommand"),
    ("kafka-broker-api-versions", "BrokerApiVersionsCommand"),
    ("kafka-consumer-groups --list", "consumer.group.ConsumerGroupCommand"),
];

pub(super) fn calls(bench: &mut Bench) -> anyhow::Result<()> {
    let broker = Server::start(Peer::Milena, &bench.data)?;
    let measures = ["ms per call", "CPU ms per call"].map(|name| (name, Goal::None));
    for (call, class) in CALLS {
        bench.compare(&format!("`{call}`"), &measures, [ABSENT; 2], |peer, _| {
            let is_java = peer == Peer::Kafka;
            let mut command = Command::new(if is_java { "java".into() } else { binary(peer, "milena")? });
            if is_java {
                command.arg("-Xmx256m").args(kafka_classes()).arg(format!("org.apache.kafka.tools.{class}"));
            }
            command
                .args(call.split(' ').skip(usize::from(is_java)))
                .args(["--bootstrap-server", &broker.address]);
            mean_ms(command.stdout(Stdio::null()).stderr(Stdio::null()), if is_java { 5 } else { 100 })
        })?;
    }
    Ok(())
}

/// Returns the mean elapsed time and CPU time of a call.
fn mean_ms(command: &mut Command, count: u32) -> anyhow::Result<[f64; 2]> {
    let cpu_us = || {
        getrusage(UsageWho::RUSAGE_CHILDREN).map(|it| (it.user_time() + it.system_time()).num_microseconds())
    };
    let (before_us, started) = (cpu_us()?, Instant::now());
    for _ in 0..count {
        let status = command.status()?;
        ensure!(status.success(), "{command:?}: {status}");
    }
    let totals_us = [started.elapsed().as_micros() as f64, (cpu_us()? - before_us) as f64];
    Ok(totals_us.map(|total| total / 1000.0 / f64::from(count)))
}
