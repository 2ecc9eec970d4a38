//! Runs `Load.java` or `load.py` of `tests/clients`: an idempotent producer, a transactional producer and a group member.
//!
//! The arguments are `BOOTSTRAP GROUP GROUP_PROTOCOL IDEMPOTENT_TOPIC TRANSACTIONAL_TOPIC`. Each producer writes increasing
//! numbers to all partitions of its topic, and every fourth transaction is aborted. The member reads both topics with
//! `read_committed`. The program prints one [`Event`] per line, and fails at the first error of a producer. When its standard
//! input closes, the producers stop, the member reads the remaining records, and the program exits.

use std::collections::BTreeSet;
use std::process::Command;
use std::thread;

use anyhow::ensure;
use milena_protocol::{ErrorCode, PartitionIndex};
use milena_tests::{Process, TestCluster, eventually, java, paths, within};

use super::history::{self, Entry, Event, Kind, Series};
use super::retry;
use crate::TIMEOUT;
use crate::requests::create;

const PARTITIONS: i32 = 3;

/// The clients of one library.
pub(crate) struct Load {
    /// The name of the library and of its group.
    name: &'static str,
    topics: [String; 2],
    process: Process,
}

impl Load {
    pub(super) fn java(cluster: &TestCluster, protocol: &str) -> Self {
        let mut command = java::java_with(&paths::cache().join("clients/java"));
        command.arg("Load");
        Self::start("java", command, cluster, protocol)
    }

    pub(crate) fn librdkafka(cluster: &TestCluster, protocol: &str) -> Self {
        let mut command = Command::new(paths::cache().join("clients/venv/bin/python"));
        command.arg(paths::repository().join("tests/clients/python/load.py"));
        Self::start("librdkafka", command, cluster, protocol)
    }

    fn start(name: &'static str, mut command: Command, cluster: &TestCluster, protocol: &str) -> Self {
        let topics = ["idempotent", "transactional"].map(|kind| format!("{name}-{kind}"));
        for topic in &topics {
            create_topic(cluster, topic, PARTITIONS);
        }
        command.arg(cluster.bootstrap()).args([name, protocol]).args(&topics);
        Self { name, topics, process: Process::start_held(command).unwrap() }
    }

    pub(super) fn topics(&self) -> &[String] {
        &self.topics
    }

    pub(super) fn events(&self) -> impl DoubleEndedIterator<Item = Event> + use<> {
        self.process.lines().into_iter().filter_map(|line| Event::parse(&line))
    }

    fn partitions(&self) -> impl Iterator<Item = (&str, i32)> {
        self.topics.iter().flat_map(|topic| (0..PARTITIONS).map(move |index| (topic.as_str(), index)))
    }

    /// Waits until every partition has every kind of event after `since_ms`.
    pub(crate) fn await_progress(&mut self, since_ms: u128) {
        let mut idle = BTreeSet::new();
        for (topic, partition) in self.partitions() {
            let series = |kind| Series { kind, topic: topic.to_owned(), partition };
            idle.extend([Kind::Written, Kind::Read, Kind::Committed].map(series));
        }
        within(TIMEOUT, || {
            assert_eq!(self.process.ended(), None, "the {} clients exited", self.name);
            for event in self.events().rev().take_while(|event| event.time_ms > since_ms) {
                idle.remove(&event.series);
            }
            idle.is_empty().then_some(())
        });
        assert!(idle.is_empty(), "no progress within {TIMEOUT:?}: {idle:?}");
    }

    /// Stops the clients, and checks each partition and its group offset against their events.
    pub(crate) fn finish(&mut self, cluster: &TestCluster) {
        self.process.release();
        let status = within(TIMEOUT, || self.process.ended());
        let offsets =
            retry("fetch the group's offsets", async || Ok(cluster.admin().group_offsets(self.name).await?));
        for (topic, index) in self.partitions() {
            let events =
                self.events().filter(|event| event.series.topic == topic && event.series.partition == index);
            let events: Vec<_> = events.collect();
            let log: Vec<_> = cluster.read_committed((topic, index)).unwrap().iter().map(Entry::of).collect();
            let group_offset = offsets[&(topic.to_owned(), PartitionIndex(index))].offset.0;
            history::check(&events, &log, group_offset)
                .unwrap_or_else(|error| panic!("{topic}-{index}: {error}"));
        }
        // This comes last, because a member that waits for a lost record never exits.
        assert!(status.is_some_and(|status| status.success()), "the {} clients: {status:?}", self.name);
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        if thread::panicking() {
            let mut lines = self.process.lines();
            lines.retain(|line| Event::parse(line).is_none());
            eprintln!("log of the {} clients:\n{}", self.name, lines.join("\n"));
        }
    }
}

/// Creates a topic with three replicas, and waits until every node knows it.
pub(super) fn create_topic(cluster: &TestCluster, name: &str, partitions: i32) {
    retry("create a topic", async || {
        let code = create(cluster.node(1), name, partitions, 3);
        ensure!(matches!(code, ErrorCode::None | ErrorCode::TopicAlreadyExists), "{name}: {code:?}");
        Ok(())
    });
    for node in cluster.nodes() {
        eventually(&format!("the topic {name} on node {}", node.id()), TIMEOUT, || {
            node.metadata(&[name]).ok()?.topics.pop()?.partitions.pop()
        });
    }
}
