//! Loads from Kafka's Java client and from librdkafka, through the programs in `bench/clients`.
//!
//! Both programs take `produce` or `consume`, the topic, the five numbers of [`ClientLoad`], and client properties as `key=value`.
//! They do a third of the work as a warm-up, print `ready`, and wait until stdin closes. They then do the whole work, and print
//! `result`, its seconds, and the p50, p99 and p99.9 of the producer's latency in ms. Without a rate, the latencies are 0.

use std::process::Command;

use anyhow::Context;
use milena_tests::{Process, paths};

use crate::cluster::wait_for;
use crate::server::kafka_classes;

/// The client families.
pub(crate) const FAMILIES: [&str; 2] = ["java", "librdkafka"];

/// The work of a client program.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClientLoad {
    pub(crate) consumes: bool,
    pub(crate) records: u64,
    pub(crate) record_bytes: usize,
    pub(crate) producers: usize,
    /// The number of different keys. With 0, the records have no key.
    pub(crate) keys: usize,
    /// Records per second in an open loop. With 0, the program sends as fast as it can.
    pub(crate) rate: u32,
    /// Properties that have the same name in both clients.
    pub(crate) properties: &'static [&'static str],
}

/// A client program that has completed its warm-up.
#[derive(Debug)]
pub(crate) struct WarmClient(Process);

impl ClientLoad {
    /// Starts the program of `family`. `connection` has the properties with which it reaches the cluster.
    pub(crate) fn warm_up(
        &self,
        family: &str,
        topic: &str,
        connection: &[String],
    ) -> anyhow::Result<WarmClient> {
        let mut command = command(family, ["clients/Load.java", "clients/load.py"]);
        command.args([if self.consumes { "consume" } else { "produce" }, topic, &self.records.to_string()]);
        command.args([self.record_bytes, self.producers, self.keys].map(|number| number.to_string()));
        command.arg(self.rate.to_string()).args(self.properties).args(connection);
        let mut client = WarmClient(Process::start_held(command)?);
        client.await_line("ready")?;
        Ok(client)
    }
}

impl WarmClient {
    /// Does the work, and returns the four numbers of its result.
    pub(crate) fn run(&mut self) -> anyhow::Result<[f64; 4]> {
        self.0.release();
        let line = self.await_line("result")?;
        let numbers = line.split(' ').skip(1).map(str::parse).collect::<Result<Vec<f64>, _>>();
        numbers.ok().and_then(|numbers| numbers.try_into().ok()).with_context(|| format!("parse {line}"))
    }

    fn await_line(&mut self, word: &str) -> anyhow::Result<String> {
        let find = |process: &Process| process.lines().into_iter().find(|line| line.starts_with(word));
        wait_for("a client program", || (self.0.ended().is_some() || find(&self.0).is_some()).then_some(()))?;
        find(&self.0).with_context(|| format!("the client program exited:\n{}", self.0.lines().join("\n")))
    }
}

/// Returns a command that runs the Java or the Python program of a pair. The paths are relative to `bench`.
pub(crate) fn command(family: &str, [java, python]: [&str; 2]) -> Command {
    let programs = paths::repository().join("bench");
    if family == "java" {
        let mut command = Command::new("java");
        command.arg("-Xmx512m").args(kafka_classes()).arg(programs.join(java));
        return command;
    }
    let mut command = Command::new(paths::cache().join("clients/venv/bin/python"));
    command.arg(programs.join(python));
    command
}
