//! Checks that the acknowledged records are readable, and that every in-sync replica has them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use milena_tests::{Node, ReadRecord, within};

use crate::fixture::{Acknowledged, BROKERS, DAMAGED, Fixture, partitions};

/// How long partitions may take to get a leader and a full ISR. After that, their current state is evaluated.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(45);

/// The result of one case.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) readable: usize,
    pub(crate) acknowledged: usize,
    /// Replicas that were leader or in the ISR while their log lacked records.
    pub(crate) incomplete: BTreeSet<String>,
    /// Partitions whose ISR never included all running brokers.
    pub(crate) unsettled: BTreeSet<String>,
    /// The last relevant log line of the damaged broker, if it failed to start.
    pub(crate) startup_error: Option<String>,
    /// The directory where the nodes' files are preserved if the case failed.
    pub(crate) preserved_dir: Option<PathBuf>,
}

impl Outcome {
    /// Returns true if all guarantees held.
    pub(crate) fn is_ok(&self) -> bool {
        self.readable == self.acknowledged && self.incomplete.is_empty() && self.unsettled.is_empty()
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} records", self.readable, self.acknowledged)?;
        for (text, partitions) in
            [("in sync without records", &self.incomplete), ("not settled", &self.unsettled)]
        {
            if !partitions.is_empty() {
                write!(f, "; {text}: {}", partitions.iter().cloned().collect::<Vec<_>>().join(", "))?;
            }
        }
        if let Some(startup_error) = &self.startup_error {
            write!(f, "; broker {DAMAGED} failed to start: {startup_error}")?;
        }
        match &self.preserved_dir {
            Some(path) => write!(f, " ({})", path.display()),
            None => Ok(()),
        }
    }
}

/// Observes the replicas from the moment the damaged broker starts.
#[derive(Debug, Default)]
pub(crate) struct Observer {
    incomplete: BTreeSet<String>,
    unsettled: BTreeSet<String>,
}

impl Observer {
    /// Polls until every partition has a leader and all running brokers are in its ISR.
    pub(crate) fn until_settled(&mut self, fixture: &mut Fixture) {
        let ends = ends(&fixture.acknowledged);
        within(SETTLE_TIMEOUT, || {
            let is_gone = fixture.cluster.has_ended(DAMAGED);
            let nodes = &fixture.cluster.nodes()[..BROKERS];
            let running: Vec<_> = nodes.iter().filter(|node| !(is_gone && node.id() == DAMAGED)).collect();
            // Query the damaged broker itself, because the others may not have noticed yet that it was down.
            if !is_gone {
                self.observe(fixture.cluster.node(DAMAGED), &ends);
            }
            self.unsettled = ends.keys().map(|topic| (*topic).to_owned()).collect();
            for topic in settled_topics(&running) {
                self.unsettled.remove(&topic);
            }
            self.unsettled.is_empty().then_some(())
        });
    }

    /// Records each partition for which the broker reports itself as leader or in sync although it lacks acknowledged records.
    fn observe(&mut self, node: &Node, ends: &BTreeMap<&str, i64>) {
        for state in partitions(node).unwrap_or_default() {
            if !state.in_sync.contains(&node.id()) && state.leader != node.id() {
                continue;
            }
            let expected = ends[state.topic.as_str()];
            if let Ok(Ok(end)) = node.log_end((&state.topic, 0))
                && end < expected
            {
                let role = if state.leader == node.id() { "leads" } else { "follows" };
                let (id, topic) = (node.id(), state.topic);
                self.incomplete.insert(format!("broker {id} {role} {topic} with {end} of {expected}"));
            }
        }
    }

    /// Reads all records, checks every replica once more, and returns the outcome.
    pub(crate) fn finish(mut self, mut fixture: Fixture) -> Outcome {
        let ends = ends(&fixture.acknowledged);
        let startup_error =
            fixture.cluster.has_ended(DAMAGED).then(|| startup_error_line(fixture.cluster.node(DAMAGED)));
        fixture.brokers().iter().for_each(|node| self.observe(node, &ends));
        let mut readable = 0;
        for topic in ends.keys() {
            let read = within(SETTLE_TIMEOUT, || read(&fixture, (topic, 0)));
            let read: BTreeSet<_> =
                read.into_iter().flatten().map(|record| (record.offset, record.value)).collect();
            let promised = fixture.acknowledged.iter().filter(|(name, ..)| name == topic);
            readable +=
                promised.filter(|(_, offset, value)| read.contains(&(*offset, Some(value.clone())))).count();
        }
        let acknowledged = fixture.acknowledged.len();
        let mut outcome = Outcome {
            readable,
            acknowledged,
            incomplete: self.incomplete,
            unsettled: self.unsettled,
            startup_error,
            preserved_dir: None,
        };
        if !outcome.is_ok() {
            outcome.preserved_dir = fixture.cluster.keep();
        }
        outcome
    }
}

/// Reads all records of the leader, or returns `None` until they are committed again. A new leader must first get fetches from
/// its followers.
fn read(fixture: &Fixture, partition: (&str, i32)) -> Option<Vec<ReadRecord>> {
    let leader = fixture.cluster.leader(partition)?;
    let end = leader.log_end(partition).ok()?.ok()?;
    let records = leader.read(partition).ok()?.ok()?;
    (records.last().map_or(0, |record| record.offset + 1) >= end).then_some(records)
}

/// Returns the offset after the last acknowledged record of each topic.
fn ends(acknowledged: &[Acknowledged]) -> BTreeMap<&str, i64> {
    let mut ends = BTreeMap::new();
    for (topic, offset, _) in acknowledged {
        let end = ends.entry(topic.as_str()).or_insert(0);
        *end = (offset + 1).max(*end);
    }
    ends
}

/// Returns the topics for which every node reports a leader and all of `nodes` in the ISR.
fn settled_topics(nodes: &[&Node]) -> BTreeSet<String> {
    let whole = |node: &&Node| {
        let states = partitions(node).unwrap_or_default().into_iter();
        let is_whole = |in_sync: &[i32]| nodes.iter().all(|node| in_sync.contains(&node.id()));
        let whole = states.filter(|state| state.leader >= 0 && is_whole(&state.in_sync));
        whole.map(|state| state.topic).collect::<BTreeSet<_>>()
    };
    nodes.iter().map(whole).reduce(|all, one| &all & &one).unwrap_or_default()
}

fn startup_error_line(node: &Node) -> String {
    let lines = node.lines();
    let words = lines.iter().rev().find(|line| line.contains(&*node.dir().to_string_lossy()));
    words.or(lines.last()).cloned().unwrap_or_default()
}
