//! Tests of elections, commits and voter changes, both in single steps and with whole quorums under seeded faults.

use std::collections::{BTreeMap, VecDeque};

use milena_protocol::{Bytes, ErrorCode, LeaderEpoch, NodeId, Offset, Timestamp};

use super::*;
use crate::machine::CallId;
use cluster::{Cluster, Counters, address, key, settings, voters};
use log::MemoryLog;

mod cluster;
mod log;
mod recovering;
mod stalls;

fn at(epoch: i32, leader: Option<i32>, voted: Option<i32>) -> ElectionState {
    ElectionState { epoch: LeaderEpoch(epoch), leader: leader.map(NodeId), voted: voted.map(key) }
}

fn raft(ids: &[i32], election: ElectionState, log: &MemoryLog) -> Raft {
    Raft::new(settings(1), election, log.end(), VoterHistory::new(voters(ids), []), 1)
}

fn vote_request(candidate: i32, epoch: i32, end: (i64, i32), pre_vote: bool) -> PeerRequest {
    PeerRequest::Vote(VoteRequest {
        candidate: key(candidate),
        epoch: LeaderEpoch(epoch),
        voter: Some(key(1)),
        log_end: LogEnd { offset: Offset(end.0), epoch: LeaderEpoch(end.1) },
        pre_vote,
    })
}

#[test]
fn epochs_too_far_ahead_are_rejected() {
    let log = MemoryLog::from_epochs(&[1]);
    let mut node = raft(&[1, 2, 3], at(4, None, None), &log);
    for epoch in [i32::MAX, i32::MAX - 1, 4 + EPOCHS_AHEAD_MAX + 1] {
        let (error, granted, _) = request_vote(&mut node, &log, vote_request(2, epoch, (5, 1), false));
        assert_eq!((error, granted), (ErrorCode::InvalidRequest, false));
        assert_eq!(node.epoch(), LeaderEpoch(4));
    }
    assert!(request_vote(&mut node, &log, vote_request(2, 4 + EPOCHS_AHEAD_MAX, (5, 1), false)).1);
}

#[test]
fn voter_fails_when_no_epoch_is_left() {
    let log = MemoryLog::from_epochs(&[1]);
    for epoch in [i32::MAX - 1, i32::MAX] {
        let mut node = raft(&[1], at(epoch, None, None), &log);
        for (now, input) in [(0, Input::Start), (60_000, Input::Deadline)] {
            let outputs = node.step(Timestamp(now), &log, input);
            assert!(matches!(outputs[..], [Output::Fail(_)]), "{outputs:?}");
        }
        assert_eq!(node.epoch(), LeaderEpoch(epoch));
    }
}

/// Returns the status that a follower of node 5 in epoch 4 responds with.
fn follower_status(error: ErrorCode) -> ResponseStatus {
    let endpoints = cluster::voter(5).endpoints;
    ResponseStatus { error, leader: Some(NodeId(5)), epoch: LeaderEpoch(4), endpoints }
}

#[test]
fn a_voter_that_alone_misses_the_leader_asks_for_pre_votes_less_and_less() {
    let log = MemoryLog::from_epochs(&[1]);
    let mut node = raft(&[1, 2, 3, 4, 5], at(4, Some(5), None), &log);
    let (mut now, mut pre_votes) = (Timestamp(0), 0);
    let mut outputs = VecDeque::from(node.step(now, &log, Input::Start));
    while now < Timestamp(10_000) {
        let input = match outputs.pop_front() {
            Some(Output::Send { id, to, .. }) if to == address(5) => {
                Input::Response { id, response: Err(RequestFailure::Closed) }
            }
            Some(Output::Send { id, request: PeerRequest::Vote(_), .. }) => {
                pre_votes += 1;
                let response = PeerResponse::Vote(follower_status(ErrorCode::None), false);
                Input::Response { id, response: Ok(response) }
            }
            Some(Output::Send { id, .. }) => {
                let (response, high_watermark) =
                    (follower_status(ErrorCode::NotLeaderOrFollower), Offset::NONE);
                let content = FetchContent::Records(Bytes::new());
                Input::Response {
                    id,
                    response: Ok(PeerResponse::Fetch { status: response, high_watermark, content }),
                }
            }
            Some(_) => continue,
            None => {
                now = node.next_deadline().unwrap();
                Input::Deadline
            }
        };
        now = now.plus_ms(1);
        outputs.extend(node.step(now, &log, input));
    }
    assert!((15..=75).contains(&pre_votes), "{pre_votes} votes in ten seconds");
}

#[test]
fn a_static_voter_with_a_new_disk_counts_by_that_one() {
    let mut set = voters(&[1, 2]);
    set.kraft_version = 0;
    set.voters.iter_mut().for_each(|voter| voter.key.directory_id = Uuid::nil());
    let log = MemoryLog::default();
    let mut node = Raft::new(settings(1), ElectionState::default(), log.end(), VoterHistory::new(set, []), 1);
    let mut outputs = node.step(Timestamp(0), &log, Input::Start);
    while !node.is_leader() {
        let id = outputs.iter().find_map(|output| match output {
            Output::Send { id, request: PeerRequest::Vote(_), .. } => Some(*id),
            _ => None,
        });
        let response = ResponseStatus {
            error: ErrorCode::None,
            leader: None,
            epoch: node.epoch(),
            endpoints: Vec::new(),
        };
        let response = Ok(PeerResponse::Vote(response, true));
        outputs = node.step(Timestamp(0), &log, Input::Response { id: id.unwrap(), response });
    }
    for (disk, epochs) in [(1, &[1][..]), (2, &[1, 1])] {
        let log = MemoryLog::from_epochs(epochs);
        let now = Timestamp(disk);
        node.step(now, &log, Input::Flushed(log.end()));
        let request = PeerRequest::Fetch(FetchRequest {
            replica: ReplicaKey { id: NodeId(2), directory_id: Uuid::from_u128(disk.unsigned_abs().into()) },
            epoch: LeaderEpoch(1),
            log_end: log.end(),
            high_watermark: Offset::NONE,
            wait_ms_max: 0,
        });
        let outputs = node.step(now, &log, Input::Request { call_id: CallId(1), request });
        assert!(outputs.contains(&Output::Commit(log.end().offset)), "{outputs:?}");
    }
}

#[test]
fn a_removed_leader_resigns_even_after_the_request_timed_out() {
    let mut cluster = Cluster::new(&[1, 2], &[], 3);
    (1..=2).for_each(|id| cluster.start(id));
    assert!(cluster.run_until(5_000, |cluster| cluster.leader().is_some()));
    cluster.run_for(1_000);
    let leader = cluster.leader().unwrap();
    let other = 3 - leader;
    cluster.cut(leader, other);
    cluster.cut(other, leader);
    cluster.send_request(leader, PeerRequest::RemoveVoter(key(leader)));
    cluster.run_for(settings(1).request_timeout_ms + 100);
    assert_eq!(cluster.leader(), Some(leader));
    cluster.heal();
    assert!(cluster.run_until(10_000, |cluster| cluster.leader() == Some(other)));
}

/// Sends a vote request. Returns the error code, whether the vote was granted, and the other outputs.
fn request_vote(raft: &mut Raft, log: &MemoryLog, request: PeerRequest) -> (ErrorCode, bool, Vec<Output>) {
    let mut outputs = raft.step(Timestamp(5), log, Input::Request { call_id: CallId(1), request });
    let position = outputs.iter().position(|output| matches!(output, Output::Respond { .. })).unwrap();
    let Output::Respond { response: PeerResponse::Vote(response, granted), .. } = outputs.remove(position)
    else {
        panic!()
    };
    (response.error, granted, outputs)
}

#[test]
fn a_quorum_of_one_elects_itself_at_once_and_persists_before_it_leads() {
    let log = MemoryLog::from_epochs(&[4; 7]);
    let mut raft = raft(&[1], at(4, Some(1), None), &log);
    assert_eq!(
        raft.step(Timestamp(0), &log, Input::Start),
        [
            Output::Persist(at(5, None, Some(1))),
            Output::Persist(at(5, Some(1), None)),
            Output::Lead { epoch: LeaderEpoch(5), voters: vec![key(1)], granting: vec![key(1)] },
            Output::LeaderChanged,
        ]
    );
    assert_eq!((raft.is_leader(), raft.epoch()), (true, LeaderEpoch(5)));
    let end = |offset| LogEnd { offset: Offset(offset), epoch: LeaderEpoch(5) };
    assert_eq!(
        raft.step(Timestamp(1), &log, Input::Flushed(end(7))),
        [],
        "nothing of the own epoch is flushed"
    );
    assert_eq!(raft.step(Timestamp(1), &log, Input::Flushed(end(8))), [Output::Commit(Offset(8))]);
    assert_eq!(raft.step(Timestamp(1), &log, Input::Flushed(end(8))), []);
}

#[test]
fn votes_go_to_one_candidate_an_epoch_whose_log_is_not_behind() {
    let log = MemoryLog::from_epochs(&[1, 1, 3]);
    let mut node = raft(&[1, 2, 3], at(4, None, None), &log);
    let (error, granted, _) = request_vote(&mut node, &log, vote_request(2, 3, (3, 2), false));
    assert_eq!((error, granted), (ErrorCode::FencedLeaderEpoch, false), "an older epoch");
    let (_, granted, outputs) = request_vote(&mut node, &log, vote_request(2, 5, (9, 2), false));
    assert_eq!(
        (granted, outputs[0].clone()),
        (false, Output::Persist(at(5, None, None))),
        "a log of an older epoch"
    );
    let (_, granted, outputs) = request_vote(&mut node, &log, vote_request(2, 5, (3, 3), false));
    assert_eq!((granted, outputs[0].clone()), (true, Output::Persist(at(5, None, Some(2)))));
    let (_, granted, _) = request_vote(&mut node, &log, vote_request(3, 5, (9, 3), false));
    assert!(!granted, "the node has already voted in this epoch");
    let (_, granted, _) = request_vote(&mut node, &log, vote_request(2, 5, (3, 3), false));
    assert!(granted, "the same candidate asks again");
    let (error, granted, _) = request_vote(&mut node, &log, vote_request(3, 5, (9, 6), true));
    assert_eq!(
        (error, granted),
        (ErrorCode::InvalidRequest, false),
        "the log's epoch is above the candidate's"
    );
}

#[test]
fn a_restarted_voter_keeps_its_vote_and_a_restarted_leader_gives_none_in_its_epoch() {
    let log = MemoryLog::from_epochs(&[1]);
    let mut voted = raft(&[1, 2, 3], at(4, None, Some(2)), &log);
    voted.step(Timestamp(0), &log, Input::Start);
    assert!(!request_vote(&mut voted, &log, vote_request(3, 4, (5, 1), false)).1);
    let mut led = raft(&[1, 2, 3], at(4, Some(1), None), &log);
    led.step(Timestamp(0), &log, Input::Start);
    assert!(!led.is_leader());
    assert!(!request_vote(&mut led, &log, vote_request(3, 4, (5, 1), false)).1);
    assert!(request_vote(&mut led, &log, vote_request(3, 5, (5, 1), false)).1);
}

#[test]
fn a_follower_with_a_live_leader_grants_no_pre_vote() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], 1);
    (1..=3).for_each(|id| cluster.start(id));
    assert!(cluster.run_until(5_000, |cluster| cluster.leader().is_some()));
    cluster.run_for(1_000);
    let leader = cluster.leader().unwrap();
    let follower = cluster.nodes.keys().copied().find(|id| *id != leader).unwrap();
    let log = cluster.nodes[&follower].log.clone();
    let raft = &mut cluster.nodes.get_mut(&follower).unwrap().raft;
    let epoch = raft.epoch().0;
    let PeerRequest::Vote(mut request) = vote_request(9, epoch, (1000, epoch), true) else { panic!() };
    request.voter = None;
    assert!(!request_vote(raft, &log, PeerRequest::Vote(request)).1);
}

#[test]
fn a_killed_leader_is_replaced_within_half_a_second() {
    for seed in 1..50 {
        let mut cluster = Cluster::new(&[1, 2, 3], &[], seed);
        (1..=3).for_each(|id| cluster.start(id));
        assert!(
            cluster.run_until(1_000, |cluster| cluster.leader().is_some()),
            "seed {seed}: first election"
        );
        cluster.run_for(1_000);
        let leader = cluster.leader().unwrap();
        cluster.crash(leader);
        let replaced = |cluster: &Cluster| cluster.leader().is_some_and(|other| other != leader);
        assert!(cluster.run_until(500, replaced), "seed {seed}");
    }
}

#[test]
fn a_leader_that_stops_hands_over_to_the_furthest() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], 3);
    (1..=3).for_each(|id| cluster.start(id));
    assert!(cluster.run_until(5_000, |cluster| cluster.leader().is_some()));
    cluster.run_for(1_000);
    let leader = cluster.leader().unwrap();
    cluster.step(leader, Input::Resign);
    assert!(cluster.run_until(300, |cluster| cluster.leader().is_some_and(|other| other != leader)));
    assert!(cluster.run_until(300, |cluster| cluster.nodes[&leader].raft.may_stop()));
}

#[test]
fn a_leader_that_stops_does_not_wait_for_crashed_voters() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], 3);
    (1..=3).for_each(|id| cluster.start(id));
    assert!(cluster.run_until(5_000, |cluster| cluster.leader().is_some()));
    cluster.run_for(500);
    let leader = cluster.leader().unwrap();
    (1..=3).filter(|id| *id != leader).for_each(|id| cluster.crash(id));
    cluster.step(leader, Input::Resign);
    assert!(!cluster.nodes[&leader].raft.may_stop(), "the others have not been contacted yet");
    assert!(cluster.run_until(100, |cluster| cluster.nodes[&leader].raft.may_stop()));
}

#[test]
fn connections_to_a_stopped_voter_back_off() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], 8);
    (1..=2).for_each(|id| cluster.start(id));
    assert!(cluster.run_until(5_000, |cluster| cluster.leader().is_some()));
    let before = cluster.counters.failed_connections;
    cluster.run_for(64_000);
    let attempts = cluster.counters.failed_connections - before;
    assert!((90..=120).contains(&attempts), "{attempts} times in 64 s, at most every 640 ms");
}

#[test]
fn a_partitioned_leader_resigns() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], 4);
    (1..=3).for_each(|id| cluster.start(id));
    assert!(cluster.run_until(5_000, |cluster| cluster.leader().is_some()));
    let old = cluster.leader().unwrap();
    for other in (1..=3).filter(|id| *id != old) {
        cluster.cut(old, other);
        cluster.cut(other, old);
    }
    assert!(cluster.run_until(15_000, |cluster| !cluster.nodes[&old].raft.is_leader()));
    assert!(cluster.run_until(15_000, |cluster| cluster.leader().is_some()));
    cluster.append(7);
    cluster.heal();
    cluster.run_for(10_000);
    assert_eq!(cluster.committed_values(), [7]);
    assert_eq!(
        cluster.nodes[&old].raft.committed(),
        cluster.nodes[&cluster.leader().unwrap()].raft.committed()
    );
}

#[test]
fn one_voter_becomes_three_and_one_again() {
    let mut cluster = Cluster::new(&[1], &[2, 3], 5);
    (1..=3).for_each(|id| cluster.start(id));
    cluster.run_for(3_000);
    for id in [2, 3] {
        cluster.send_request(
            1,
            PeerRequest::AddVoter { voter: cluster::voter(id), ack_when_committed: true, timeout_ms: 5_000 },
        );
        cluster.run_for(3_000);
    }
    let ids =
        |cluster: &Cluster| cluster.nodes[&2].raft.voters().keys().map(|key| key.id.0).collect::<Vec<_>>();
    assert_eq!(ids(&cluster), [1, 2, 3]);
    cluster.send_request(1, PeerRequest::RemoveVoter(key(1)));
    assert!(cluster.run_until(10_000, |cluster| cluster.leader().is_some_and(|id| id != 1)));
    cluster.run_for(3_000);
    assert_eq!(ids(&cluster), [2, 3]);
    cluster.append(8);
    cluster.run_for(2_000);
    assert_eq!(cluster.committed_values(), [8]);
    assert_eq!(cluster.nodes[&1].raft.role_name(), "observer", "a removed voter goes on fetching");
}

/// Runs a quorum under random faults. Panics if an invariant is violated.
fn simulate(seed: u64, events: u32) -> Counters {
    let voters: &[i32] = if seed.is_multiple_of(3) { &[1, 2, 3, 4, 5] } else { &[1, 2, 3] };
    let mut cluster = Cluster::new(voters, &[6, 7], seed);
    let ids: Vec<i32> = cluster.nodes.keys().copied().collect();
    cluster.lost_percent = seed % 7;
    ids.iter().for_each(|id| cluster.start(*id));
    let mut value = 0;
    for _ in 0..events {
        let pause = cluster.random(400);
        cluster.run_for(i64::try_from(pause).unwrap());
        let id = ids[usize::try_from(cluster.random(ids.len() as u64)).unwrap()];
        let other = ids[usize::try_from(cluster.random(ids.len() as u64)).unwrap()];
        match cluster.random(15) {
            0 => cluster.crash(id),
            1..=3 if !cluster.nodes[&id].is_up => cluster.start(id),
            4 => cluster.cut(id, other),
            5 | 6 => cluster.heal(),
            7 => cluster.compact(id),
            8 => {
                let leader = cluster.leader();
                let voter = cluster::voter(id);
                leader.into_iter().for_each(|leader| {
                    let add = PeerRequest::AddVoter {
                        voter: voter.clone(),
                        ack_when_committed: true,
                        timeout_ms: 2_000,
                    };
                    cluster.send_request(leader, add);
                });
            }
            9 => {
                let leader = cluster.leader();
                leader
                    .into_iter()
                    .for_each(|leader| cluster.send_request(leader, PeerRequest::RemoveVoter(key(id))));
            }
            10 if !cluster.nodes[&id].is_up && cluster.survives_a_loss() => {
                cluster.wipe(id);
            }
            _ => {
                value += 1;
                cluster.append(value);
            }
        }
    }
    // Without faults, the quorum must converge and keep all committed records.
    cluster.heal();
    cluster.lost_percent = 0;
    for id in ids {
        if !cluster.nodes[&id].is_up {
            cluster.start(id);
        }
    }
    let has_leader = cluster.run_until(30_000, |cluster| cluster.leader().is_some());
    assert!(has_leader, "seed {seed}: no leader\n{}", cluster.describe());
    // The first leader may still be replaced and lose its record, so retry the append.
    let commits = (1..=15).any(|try_number| {
        cluster.append(value + try_number);
        cluster.run_until(3_000, |cluster| cluster.committed_values().last() == Some(&(value + try_number)))
    });
    assert!(commits, "seed {seed}: nothing is committed any more\n{}", cluster.describe());
    let ends = |cluster: &Cluster| {
        cluster.nodes.iter().map(|(id, node)| (*id, node.raft.committed())).collect::<BTreeMap<_, _>>()
    };
    let is_even = |cluster: &Cluster| ends(cluster).values().all(|end| *end == ends(cluster)[&1]);
    let is_even = cluster.run_until(60_000, is_even);
    assert!(is_even, "seed {seed}: {:?}\n{}", ends(&cluster), cluster.describe());
    cluster.counters
}

#[test]
fn nothing_committed_is_lost_whatever_happens() {
    let mut all = Counters::default();
    for seed in 0..60 {
        let counters = simulate(seed, 150);
        assert_eq!(
            counters,
            if seed < 3 { simulate(seed, 150) } else { counters.clone() },
            "the same seed gives the same run"
        );
        all.elections += counters.elections;
        all.truncations += counters.truncations;
        all.snapshots += counters.snapshots;
        all.resignations += counters.resignations;
        all.changes += counters.changes;
        all.lost += counters.lost;
        all.crashes += counters.crashes;
        all.commits += counters.commits;
        all.wiped += counters.wiped;
    }
    let reached = [
        (all.elections, all.truncations, all.snapshots, all.resignations),
        (all.changes, all.lost, all.crashes, all.wiped),
    ];
    let reached = reached.into_iter().flat_map(|(a, b, c, d)| [a, b, c, d]).collect::<Vec<_>>();
    assert!(reached.iter().all(|count| *count > 0), "{all:?}");
}

/// Forces continuous elections by crashing every leader and restarting random voters.
fn elections(seed: u64, vote_is_forgotten: bool) {
    let mut cluster = Cluster::new(&[1, 2, 3, 4, 5], &[], seed);
    cluster.vote_is_forgotten = vote_is_forgotten;
    (1..=5).for_each(|id| cluster.start(id));
    for _ in 0..400 {
        let pause = cluster.random(25);
        cluster.run_for(i64::try_from(pause).unwrap());
        let id = 1 + i32::try_from(cluster.random(5)).unwrap();
        if let Some(leader) = cluster.leader() {
            cluster.crash(leader);
            cluster.start(leader);
        }
        cluster.crash(id);
        cluster.start(id);
    }
}

#[test]
fn a_vote_that_a_restart_forgets_makes_two_leaders_of_one_epoch_and_is_caught() {
    (0..20).for_each(|seed| elections(seed, false));
    let caught = (0..200).any(|seed| std::panic::catch_unwind(|| elections(seed, true)).is_err());
    assert!(caught);
}

#[test]
fn an_observer_finds_the_leader_through_its_bootstrap_servers() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[9], 6);
    (1..=3).for_each(|id| cluster.start(id));
    cluster.run_for(2_000);
    cluster.start(9);
    assert!(cluster.run_until(1_000, |cluster| cluster.nodes[&9].raft.leader().is_some()));
    assert_eq!(cluster.nodes[&9].raft.role_name(), "observer");
    let leader = cluster.leader().unwrap();
    assert_eq!(cluster.nodes[&9].raft.leader_address(), Some(address(leader)));
}

#[test]
fn an_empty_observer_with_a_higher_epoch_gets_a_leader() {
    let mut cluster = Cluster::new(&[1], &[9], 6);
    cluster.start(1);
    cluster.run_for(2_000);
    cluster.nodes.get_mut(&9).unwrap().persisted.epoch = LeaderEpoch(20);
    cluster.start(9);
    assert!(cluster.run_until(10_000, |cluster| cluster.nodes[&9].raft.leader().is_some()));
}

#[test]
fn without_pre_votes_a_restarted_voter_follows_the_working_leader() {
    for seed in 0..10 {
        let mut cluster = Cluster::new(&[1, 2, 3], &[], seed);
        cluster.lacks_pre_votes = true;
        cluster.nodes.values_mut().for_each(|node| node.has_new_log = false);
        (1..=3).for_each(|id| cluster.start(id));
        cluster.run_for(20_000);
        let former = cluster.leader().unwrap();
        cluster.crash(former);
        cluster.run_for(20_000);
        let leader = cluster.leader().unwrap();
        let epoch = cluster.nodes[&leader].raft.epoch();
        cluster.start(former);
        cluster.run_for(5_000);
        let raft = &cluster.nodes[&former].raft;
        assert_eq!((raft.leader(), raft.epoch()), (Some(NodeId(leader)), epoch));
    }
}
