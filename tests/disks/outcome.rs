//! What is left of the acknowledged records, and of the promise that a replica in sync has them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use milena_tests::{Node, ReadRecord, within};

use crate::fixture::{Acknowledged, BROKERS, DAMAGED, Scene, partitions};

/// How long partitions may take to find a leader and all their replicas. What has not come to rest by then counts as it is.
const REST: Duration = Duration::from_secs(45);

/// What a case came to.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) readable: usize,
    pub(crate) acknowledged: usize,
    /// Replicas that led or counted as in sync while their log lacked records.
    pub(crate) hollow: BTreeSet<String>,
    /// Partitions that came to no rest with all replicas of running brokers in sync.
    pub(crate) restless: BTreeSet<String>,
    /// The last words of the damaged broker, where it did not start.
    pub(crate) refusal: Option<String>,
    /// Where the nodes are kept, if something is amiss.
    pub(crate) kept: Option<PathBuf>,
}

impl Outcome {
    /// Whether everything is as it was promised.
    pub(crate) fn is_whole(&self) -> bool {
        self.readable == self.acknowledged && self.hollow.is_empty() && self.restless.is_empty()
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} records", self.readable, self.acknowledged)?;
        for (text, partitions) in [("in sync without records", &self.hollow), ("not at rest", &self.restless)]
        {
            if !partitions.is_empty() {
                write!(f, "; {text}: {}", partitions.iter().cloned().collect::<Vec<_>>().join(", "))?;
            }
        }
        if let Some(refusal) = &self.refusal {
            write!(f, "; broker {DAMAGED} refused to start: {refusal}")?;
        }
        match &self.kept {
            Some(kept) => write!(f, " ({})", kept.display()),
            None => Ok(()),
        }
    }
}

/// Looks at the replicas from the moment when the damaged broker starts.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    hollow: BTreeSet<String>,
    restless: BTreeSet<String>,
}

impl Watch {
    /// Looks until every partition has a leader and the replicas of all running brokers in sync.
    pub(crate) fn until_at_rest(&mut self, scene: &mut Scene) {
        let ends = ends(&scene.acknowledged);
        within(REST, || {
            let is_gone = scene.cluster.has_ended(DAMAGED);
            let nodes = &scene.cluster.nodes()[..BROKERS];
            let running: Vec<_> = nodes.iter().filter(|node| !(is_gone && node.id() == DAMAGED)).collect();
            // The damaged broker answers for itself: others may not have heard yet that it was away.
            if !is_gone {
                self.look(scene.cluster.node(DAMAGED), &ends);
            }
            self.restless = ends.keys().map(|topic| (*topic).to_owned()).collect();
            for topic in at_rest(&running) {
                self.restless.remove(&topic);
            }
            self.restless.is_empty().then_some(())
        });
    }

    /// Notes where a broker says that its replica leads or is in sync, and has fewer records than were acknowledged.
    fn look(&mut self, node: &Node, ends: &BTreeMap<&str, i64>) {
        for standing in partitions(node).unwrap_or_default() {
            if !standing.in_sync.contains(&node.id()) && standing.leader != node.id() {
                continue;
            }
            let expected = ends[standing.topic.as_str()];
            if let Ok(Ok(end)) = node.log_end((&standing.topic, 0))
                && end < expected
            {
                let role = if standing.leader == node.id() { "leads" } else { "follows" };
                let (id, topic) = (node.id(), standing.topic);
                self.hollow.insert(format!("broker {id} {role} {topic} with {end} of {expected}"));
            }
        }
    }

    /// Reads everything, and looks at every replica once more.
    pub(crate) fn judge(mut self, mut scene: Scene) -> Outcome {
        let ends = ends(&scene.acknowledged);
        let refusal = scene.cluster.has_ended(DAMAGED).then(|| last_words(scene.cluster.node(DAMAGED)));
        scene.brokers().iter().for_each(|node| self.look(node, &ends));
        let mut readable = 0;
        for topic in ends.keys() {
            let read = within(REST, || read(&scene, (topic, 0)));
            let read: BTreeSet<_> =
                read.into_iter().flatten().map(|record| (record.offset, record.value)).collect();
            let promised = scene.acknowledged.iter().filter(|(of, ..)| of == topic);
            readable +=
                promised.filter(|(_, offset, value)| read.contains(&(*offset, Some(value.clone())))).count();
        }
        let acknowledged = scene.acknowledged.len();
        let mut outcome = Outcome {
            readable,
            acknowledged,
            hollow: self.hollow,
            restless: self.restless,
            refusal,
            kept: None,
        };
        if !outcome.is_whole() {
            outcome.kept = scene.cluster.keep();
        }
        outcome
    }
}

/// Everything that the leader has, once it is committed again: a leader that has just started hears from its followers first.
fn read(scene: &Scene, partition: (&str, i32)) -> Option<Vec<ReadRecord>> {
    let leader = scene.cluster.leader(partition)?;
    let end = leader.log_end(partition).ok()?.ok()?;
    let records = leader.read(partition).ok()?.ok()?;
    (records.last().map_or(0, |record| record.offset + 1) >= end).then_some(records)
}

/// Behind the last acknowledged record of each topic.
fn ends(acknowledged: &[Acknowledged]) -> BTreeMap<&str, i64> {
    let mut ends = BTreeMap::new();
    for (topic, offset, _) in acknowledged {
        let end = ends.entry(topic.as_str()).or_insert(0);
        *end = (offset + 1).max(*end);
    }
    ends
}

/// The topics that have a leader and all of these replicas in sync, as each of the nodes sees it.
fn at_rest(nodes: &[&Node]) -> BTreeSet<String> {
    let whole = |node: &&Node| {
        let standings = partitions(node).unwrap_or_default().into_iter();
        let is_whole = |in_sync: &[i32]| nodes.iter().all(|node| in_sync.contains(&node.id()));
        let whole = standings.filter(|standing| standing.leader >= 0 && is_whole(&standing.in_sync));
        whole.map(|standing| standing.topic).collect::<BTreeSet<_>>()
    };
    nodes.iter().map(whole).reduce(|all, one| &all & &one).unwrap_or_default()
}

fn last_words(node: &Node) -> String {
    let lines = node.lines();
    let words = lines.iter().rev().find(|line| line.contains(&*node.folder().to_string_lossy()));
    words.or(lines.last()).cloned().unwrap_or_default()
}
