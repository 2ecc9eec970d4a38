//! Provokes an election in which a lost vote would elect two leaders in one epoch.
//!
//! All nodes are killed. Some restart and hold an election. As soon as one of them leads, one voter is killed, usually before it
//! can fetch the leader's first record. The voter then restarts with the remaining nodes, which cannot reach that leader. Only
//! the voter's persisted state shows that it has already voted in this epoch.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use milena_tests::{Random, within};

use super::{Chaos, Process, shuffle};

const LEADER_LOG_LINE: &str = "this node leads the metadata quorum";
/// The timeout for an election, or for clients to observe its result, and the poll interval.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(1500);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Runs the race and returns the node that was killed twice.
pub(super) fn votes(chaos: &mut Chaos, random: &mut Random) -> Vec<i32> {
    let mut nodes = chaos.up();
    if !chaos.is_healthy() {
        return Vec::new();
    }
    let before: BTreeMap<_, _> = nodes.iter().map(|id| (*id, chaos.quorum_view.leader_epoch(*id))).collect();
    shuffle(&mut nodes, random);
    let (voter, rest) = nodes.split_first().expect("nodes");
    let (first, second) = rest.split_at(rest.len() / 2);
    nodes.iter().for_each(|id| chaos.cluster.kill(*id));
    let pairs =
        first.iter().flat_map(|one| second.iter().map(move |two| (*one as usize - 1, *two as usize - 1)));
    let links: Vec<_> = pairs.flat_map(|(one, two)| [(one, two), (two, one)]).collect();
    chaos.cut_links(&links);
    let launch = |chaos: &mut Chaos, ids: &[i32]| {
        ids.iter().for_each(|id| chaos.cluster.launch(*id).expect("a process"));
    };
    launch(chaos, &[first, &[*voter]].concat());
    let leader = await_leader(chaos, first);
    chaos.cluster.kill(*voter);
    leader.iter().for_each(|id| chaos.signal(*id, "STOP"));
    launch(chaos, &[second, &[*voter]].concat());
    let rival = await_leader(chaos, second);
    leader.iter().for_each(|id| chaos.signal(*id, "CONT"));
    let is_observed = |id: &i32| chaos.quorum_view.leader_epoch(*id) != before[id];
    within(ELECTION_TIMEOUT, || leader.iter().chain(&rival).all(is_observed).then_some(()));
    vec![*voter]
}

/// Returns the first of `nodes` that has become leader since it started, or `None` after the timeout.
fn await_leader(chaos: &Chaos, nodes: &[i32]) -> Option<i32> {
    let deadline = Instant::now() + ELECTION_TIMEOUT;
    let leads = |id: &&i32| {
        let lines = chaos.cluster.node(**id).process().map(Process::lines).unwrap_or_default();
        lines.iter().any(|line| line.contains(LEADER_LOG_LINE))
    };
    while Instant::now() < deadline {
        if let Some(leader) = nodes.iter().find(leads) {
            return Some(*leader);
        }
        thread::sleep(POLL_INTERVAL);
    }
    None
}
