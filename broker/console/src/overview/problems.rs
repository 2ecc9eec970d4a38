//! Detects cluster problems and gives advice for each one.

use std::collections::{BTreeMap, BTreeSet};

use milena_client::ClientError;
use milena_client::admin::QuorumDescription;
use milena_core::metadata::{MetadataImage, PartitionImage};
use milena_protocol::{NodeId, PartitionIndex};
use serde::Serialize;

use crate::stats::{ClusterStats, out_of_sync};
use crate::text::{counted, list};
use crate::unavailable::UnavailableReplica;

/// Maximum number of partitions listed by name in one problem. The rest are only counted.
const NAMES_MAX: usize = 10;
const FREE_PERCENT_MIN: u64 = 5;
/// A voter is reported as a problem if it lags behind the active controller for longer than this.
const VOTER_LAG_MS_MAX: i64 = 10_000;

#[derive(Debug, Serialize)]
pub(super) struct Problem {
    pub(super) what: String,
    pub(super) advice: String,
}

fn problem(what: String, advice: &str) -> Problem {
    Problem { what, advice: advice.to_owned() }
}

/// Returns the problems of the `unhealthy` partitions, which are paired with their topic name and sorted by topic.
pub(super) fn for_partitions(
    unhealthy: &[(&str, &PartitionImage)],
    min_in_sync: impl Fn(&str) -> usize,
) -> Vec<Problem> {
    let (mut offline, mut holders, mut unwritable) = (0, BTreeSet::<NodeId>::new(), 0);
    let mut behind = BTreeMap::<NodeId, usize>::new();
    for partitions in unhealthy.chunk_by(|one, other| one.0 == other.0) {
        let needed = min_in_sync(partitions[0].0);
        for (_, partition) in partitions {
            if partition.leader == NodeId::NONE {
                offline += 1;
                holders.extend(partition.isr.iter().chain(&partition.eligible_leader_replicas));
                continue;
            }
            unwritable += usize::from(
                partition.isr.len() < needed.min(partition.replicas.len() - partition.copying().len()),
            );
            out_of_sync(partition).for_each(|replica| *behind.entry(replica).or_default() += 1);
        }
    }
    let mut problems = Vec::new();
    if offline > 0 {
        let advice = match holders.is_empty() {
            true => "No replica is guaranteed to have all records. Start every broker; an unclean election can lose records.".to_owned(),
            false => format!("Start the brokers that have all records: {}.", list(holders)),
        };
        problems.push(problem(
            format!("Clients cannot use {}: there is no leader.", counted(offline, "partition")),
            &advice,
        ));
    }
    if unwritable > 0 {
        let what = format!("Writes with acks=all fail in {}.", counted(unwritable, "partition"));
        problems.push(problem(
            what,
            "Fewer replicas than min.insync.replicas are in sync. Bring their brokers back.",
        ));
    }
    problems.extend(behind.into_iter().map(|(broker, count)| {
        let what = format!("Broker {broker} is out of sync in {}.", counted(count, "partition"));
        problem(
            what,
            "A running broker catches up by itself. If it does not, check its disk and its network.",
        )
    }));
    problems
}

/// The partitions with an unavailable replica, by broker and reason.
#[derive(Debug, Default)]
pub(super) struct UnavailableReplicas(BTreeMap<UnavailableReplica, PartitionNames>);

#[derive(Debug, Default)]
struct PartitionNames {
    first: Vec<String>,
    others: usize,
}

impl UnavailableReplicas {
    pub(super) fn add(&mut self, replica: UnavailableReplica, topic: &str, index: PartitionIndex) {
        let names = self.0.entry(replica).or_default();
        if names.first.len() < NAMES_MAX {
            names.first.push(format!("{topic}-{index}"));
        } else {
            names.others += 1;
        }
    }

    pub(super) fn into_problems(self) -> impl Iterator<Item = Problem> {
        self.0.into_iter().map(|(replica, names)| {
            let partitions = match names.others {
                0 => list(&names.first),
                others => format!("{} and {}", list(&names.first), counted(others, "other partition")),
            };
            problem(replica.describe(&partitions), replica.advice())
        })
    }
}

pub(super) fn for_brokers(image: &MetadataImage, stats: &ClusterStats) -> Vec<Problem> {
    let mut problems = Vec::new();
    for broker in image.brokers() {
        let id = broker.id;
        if broker.fenced {
            let advice =
                "Start it again. If it is running, its log shows why it cannot reach the controllers.";
            problems.push(problem(format!("Broker {id} is down."), advice));
        } else if let Some(reason) = stats.failures.get(&id) {
            problems.push(problem(format!("Some statistics of broker {id} are missing."), reason));
        }
        if let Some(free) =
            stats.disks.get(&id).map(|disk| disk.free_percent()).filter(|free| *free < FREE_PERCENT_MIN)
        {
            let advice = "Produce requests fail when a disk is full. Enlarge the disk, or lower the retention of the largest topics.";
            problems.push(problem(format!("A disk of broker {id} has {free} % left."), advice));
        }
    }
    problems
}

/// Returns the problems of the metadata quorum. `described` is `None` if the request timed out.
pub(super) fn for_quorum(described: Option<&Result<QuorumDescription, ClientError>>) -> Vec<Problem> {
    let quorum = match described {
        Some(Ok(quorum)) => quorum,
        Some(Err(error @ ClientError::Dial { .. })) => {
            let advice = "Check advertised.listeners, or set another listener in MILENA_CONSOLE_LISTENER.";
            return vec![problem(format!("The console cannot reach the brokers: {error}."), advice)];
        }
        Some(Err(error)) if !error.may_pass() => {
            return vec![problem("The quorum cannot be shown.".to_owned(), &error.to_string())];
        }
        _ => {
            let advice = "Leaders and topics cannot change, and this page may be out of date. Start a majority of the controllers.";
            return vec![problem("No active controller responds.".to_owned(), advice)];
        }
    };
    let newest = quorum.voters.iter().map(|voter| voter.last_caught_up_ms).max().unwrap_or_default();
    let behind = quorum.voters.iter().filter(|voter| newest - voter.last_caught_up_ms > VOTER_LAG_MS_MAX);
    let advice = "The quorum can tolerate fewer failures. Start this controller, or check its log.";
    behind
        .map(|voter| problem(format!("Voter {} is behind on the metadata log.", voter.id), advice))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::unavailable::Reason;

    #[test]
    fn problem_names_the_first_partitions_of_a_broker_and_counts_the_others() {
        let mut replicas = UnavailableReplicas::default();
        for index in 0..12 {
            replicas.add(
                UnavailableReplica { broker: 2, reason: Reason::Missing },
                "a",
                PartitionIndex(index),
            );
        }
        replicas.add(UnavailableReplica { broker: 1, reason: Reason::Incomplete }, "b", PartitionIndex(0));
        let found: Vec<_> = replicas.into_problems().map(|problem| problem.what).collect();
        let expected = [
            "Broker 1 has lost committed records of b-0.",
            "Broker 2 has lost the log of a-0, a-1, a-2, a-3, a-4, a-5, a-6, a-7, a-8, a-9 and 2 other partitions.",
        ];
        assert_eq!(found, expected);
    }
}
