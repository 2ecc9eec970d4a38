//! Programs that use real clients. Each produces and consumes during all faults, and prints its requests and their results. One
//! more program continuously polls every broker for the partition leaders.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use milena_sync::Mutex;
use milena_tests::{Host, paths};

use crate::history::{Event, Position};
use crate::program::{self, Program};

/// Number of producers, and of consumers, per program. Each has its own connection to every broker.
const CLIENTS_PER_PROGRAM: u32 = 2;
/// The first client id of each program. Each program has a range of 100 ids.
const FIRST_IDS: [u32; PROGRAMS] = [100, 200];
/// Number of programs that produce and consume.
pub(crate) const PROGRAMS: usize = 2;

/// The offset after the last known record of each partition.
pub(crate) type EndOffsets = BTreeMap<u32, i64>;

/// A summary of a program's events so far.
#[derive(Debug, Default)]
struct Progress {
    acknowledged: u64,
    /// The offsets after the acknowledged records.
    ends: EndOffsets,
    /// The offset after the last record that each consumer received, by consumer and partition.
    positions: BTreeMap<(u32, u32), i64>,
    /// The latest epoch in which each node reported that it leads the metadata quorum.
    leader_epochs: BTreeMap<i64, i64>,
}

/// A shared view of the quorum leaders that a program has observed.
#[derive(Debug)]
pub(crate) struct QuorumView(Arc<Mutex<Progress>>);

impl QuorumView {
    /// Returns the latest epoch in which the node reported that it is the leader.
    pub(crate) fn leader_epoch(&self, node: i32) -> Option<i64> {
        let summary = self.0.lock();
        summary.leader_epochs.get(&node.into()).copied()
    }
}

/// A program of producers and consumers.
#[derive(Debug)]
pub(crate) struct Clients(Program<Progress>);

/// The environment of the client programs: the brokers, the topic and its partitions.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Workload<'a> {
    pub(crate) bootstrap: &'a str,
    pub(crate) topic: &'a str,
    pub(crate) partitions: u32,
    /// Approximate records per second for each producer.
    pub(crate) rate: u32,
    /// The directory where the output of the programs is saved.
    pub(crate) dir: &'a Path,
    /// The host of each program. If empty, the programs run in the network namespace of the test.
    pub(crate) hosts: &'a [Host],
}

impl Workload<'_> {
    /// Returns a command that runs on the host of program `number`.
    pub(crate) fn on_host(&self, number: usize, command: Command) -> Command {
        if self.hosts.is_empty() { command } else { self.hosts[number].enter(&command) }
    }
}

impl Clients {
    /// Starts a program of each family.
    pub(crate) fn start_all(workload: Workload<'_>) -> Vec<Self> {
        let numbers = |first: u32| {
            [first, CLIENTS_PER_PROGRAM, CLIENTS_PER_PROGRAM, workload.rate].map(|number| number.to_string())
        };
        let [franz_first, confluent_first] = FIRST_IDS;
        let target = format!("{}:{}", workload.topic, workload.partitions);
        let mut franz = franz();
        franz.args([workload.bootstrap, &target, "check"]).args(numbers(franz_first));
        let mut confluent = Command::new(paths::cache().join("clients/venv/bin/python"));
        let program = paths::repository().join("tests/clients/python/check.py");
        let partitions = workload.partitions.to_string();
        confluent
            .arg(program)
            .args([workload.bootstrap, workload.topic, &partitions])
            .args(numbers(confluent_first));
        let programs = [("franz-go", franz), ("librdkafka", confluent)].into_iter().enumerate();
        let start = |(number, (name, command)): (usize, (&str, Command))| {
            Self(Program::start(name, workload.on_host(number, command), workload.dir))
        };
        programs.map(start).collect()
    }

    /// Starts a program that polls every broker for the partition leaders, and each of `controllers` for the quorum leader.
    pub(crate) fn watch(workload: Workload<'_>, controllers: &str) -> Self {
        let mut command = franz();
        let target = format!("{}:{}", workload.topic, workload.partitions);
        command.args([workload.bootstrap, &target, "watch", controllers]);
        Self(Program::start("metadata", workload.on_host(0, command), workload.dir))
    }

    /// Starts a program that reads all partitions from start to end with the id `reader`.
    pub(crate) fn audit(workload: Workload<'_>, reader: u32) -> Self {
        let mut command = franz();
        let target = format!("{}:{}", workload.topic, workload.partitions);
        command.args([workload.bootstrap, &target, "audit", &reader.to_string()]);
        Self(Program::start("audit", command, workload.dir))
    }

    /// Returns the number of records that were acknowledged so far.
    ///
    /// # Panics
    /// If the program has exited.
    pub(crate) fn acknowledged(&mut self) -> u64 {
        if let Some(status) = self.0.ended() {
            panic!("{} ended with {status}", self.0.name());
        }
        self.0.summary().acknowledged
    }

    /// Returns a live view of the quorum leaders that the program observes.
    pub(crate) fn quorum_view(&self) -> QuorumView {
        QuorumView(self.0.shared())
    }

    /// Returns the end offsets of the records that were acknowledged so far.
    pub(crate) fn ends(&self) -> EndOffsets {
        self.0.summary().ends.clone()
    }

    /// Returns an event with the position of each consumer that has not reached `ends`.
    pub(crate) fn behind(&self, ends: &EndOffsets) -> Vec<Event> {
        let summary = self.0.summary();
        let behind = summary.positions.iter().filter_map(|((reader, partition), offset)| {
            let place = Position { partition: *partition, offset: *offset };
            (ends.get(partition)? > offset).then_some(Event::Stalled { reader: *reader, place })
        });
        behind.collect()
    }

    /// Sends SIGTERM to the program.
    pub(crate) fn request_stop(&self) {
        self.0.signal("TERM");
    }

    /// Waits for the program to exit and returns its events.
    pub(crate) fn history(self) -> Vec<Event> {
        self.0.history()
    }
}

pub(crate) fn franz() -> Command {
    Command::new(paths::cache().join("clients/franz"))
}

impl program::Summary for Progress {
    type Event = Event;

    fn parse(line: &str) -> Option<Event> {
        Event::parse(line)
    }

    fn update(&mut self, event: &Event) {
        match *event {
            Event::Acknowledged { place, .. } => {
                self.acknowledged += 1;
                let end = self.ends.entry(place.partition).or_default();
                *end = (place.offset + 1).max(*end);
            }
            Event::Began { reader, place } => {
                self.positions.insert((reader, place.partition), place.offset);
            }
            Event::Polled { reader, place, .. } => {
                self.positions.insert((reader, place.partition), place.offset + 1);
            }
            Event::QuorumLeader { epoch, leader } => {
                self.leader_epochs.insert(leader, epoch);
            }
            _ => {}
        }
    }
}
