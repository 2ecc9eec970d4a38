//! Programs that use real clients. Each produces and consumes during all faults, and prints its requests and their results. One
//! more program continuously polls every broker for the partition leaders.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};

use milena_tests::{Host, paths};

use crate::history::{Event, Place};
use crate::program::{self, Program};

/// Number of producers, and of consumers, per program. Each has its own connection to every broker.
const EACH: u32 = 2;
/// The first client id of each program. Each program has a range of 100 ids.
const FIRST_IDS: [u32; PROGRAMS] = [100, 200];
/// Number of programs that produce and consume.
pub(crate) const PROGRAMS: usize = 2;

/// The offset after the last known record of each partition.
pub(crate) type Ends = BTreeMap<u32, i64>;

/// A summary of a program's events so far.
#[derive(Debug, Default)]
struct Seen {
    acknowledged: u64,
    /// The offsets after the acknowledged records.
    ends: Ends,
    /// The offset after the last record that each consumer received, by consumer and partition.
    positions: BTreeMap<(u32, u32), i64>,
    /// The latest epoch in which each node reported that it leads the metadata quorum.
    led: BTreeMap<i64, i64>,
}

/// A shared view of the quorum leaders that a program has observed.
#[derive(Debug)]
pub(crate) struct Told(Arc<Mutex<Seen>>);

impl Told {
    /// Returns the latest epoch in which the node reported that it is the leader.
    pub(crate) fn led(&self, node: i32) -> Option<i64> {
        let summary = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        summary.led.get(&node.into()).copied()
    }
}

/// A program of producers and consumers.
#[derive(Debug)]
pub(crate) struct Clients(Program<Seen>);

/// The environment of the client programs: the brokers, the topic and its partitions.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scene<'a> {
    pub(crate) bootstrap: &'a str,
    pub(crate) topic: &'a str,
    pub(crate) partitions: u32,
    /// Approximate records per second for each producer.
    pub(crate) rate: u32,
    /// The directory where the output of the programs is saved.
    pub(crate) folder: &'a Path,
    /// The host of each program.
    pub(crate) hosts: &'a [Host],
}

impl Clients {
    /// Starts a program of each family.
    pub(crate) fn start_all(workload: Scene<'_>) -> Vec<Self> {
        let numbers = |first: u32| [first, EACH, EACH, workload.rate].map(|number| number.to_string());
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
        let programs = [("franz-go", franz), ("librdkafka", confluent)].into_iter().zip(workload.hosts);
        let start = |((name, command), host): ((_, Command), &Host)| {
            Self(Program::start(name, host.enter(&command), workload.folder))
        };
        programs.map(start).collect()
    }

    /// Starts a program that polls every broker for the partition leaders, and each of `controllers` for the quorum leader.
    pub(crate) fn watch(workload: Scene<'_>, controllers: &str) -> Self {
        let mut command = franz();
        let target = format!("{}:{}", workload.topic, workload.partitions);
        command.args([workload.bootstrap, &target, "watch", controllers]);
        Self(Program::start("metadata", workload.hosts[0].enter(&command), workload.folder))
    }

    /// Starts a program that reads all partitions from start to end with the id `reader`.
    pub(crate) fn audit(workload: Scene<'_>, reader: u32) -> Self {
        let mut command = franz();
        let target = format!("{}:{}", workload.topic, workload.partitions);
        command.args([workload.bootstrap, &target, "audit", &reader.to_string()]);
        Self(Program::start("audit", command, workload.folder))
    }

    /// Returns the number of records that were acknowledged so far.
    ///
    /// # Panics
    /// If the program has exited.
    pub(crate) fn acknowledged(&mut self) -> u64 {
        if let Some(status) = self.0.ended() {
            panic!("{} ended with {status}", self.0.name());
        }
        self.0.seen().acknowledged
    }

    /// Returns a live view of the quorum leaders that the program observes.
    pub(crate) fn told(&self) -> Told {
        Told(self.0.shared())
    }

    /// Returns the end offsets of the records that were acknowledged so far.
    pub(crate) fn ends(&self) -> Ends {
        self.0.seen().ends.clone()
    }

    /// Returns an event with the position of each consumer that has not reached `ends`.
    pub(crate) fn behind(&self, ends: &Ends) -> Vec<Event> {
        let summary = self.0.seen();
        let behind = summary.positions.iter().filter_map(|((reader, partition), offset)| {
            let place = Place { partition: *partition, offset: *offset };
            (ends.get(partition)? > offset).then_some(Event::Stood { reader: *reader, place })
        });
        behind.collect()
    }

    /// Sends SIGTERM to the program.
    pub(crate) fn ask_to_end(&self) {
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

impl program::Seen for Seen {
    type Event = Event;

    fn parse(line: &str) -> Option<Event> {
        Event::parse(line)
    }

    fn note(&mut self, event: &Event) {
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
            Event::Leads { epoch, leader } => {
                self.led.insert(leader, epoch);
            }
            _ => {}
        }
    }
}
