//! Tests of replicas that are blocked by their disks.

use super::*;

/// Returns a voter that follows node 2 from time 0.
fn follower(id: i32, log: &MemoryLog) -> Raft {
    let history = VoterHistory::new(voters(&[1, 2, 3]), []);
    let mut node = Raft::new(settings(id), at(4, Some(2), None), log.end(), history, 1);
    node.step(Timestamp(0), log, Input::Start);
    node
}

#[test]
fn voters_of_a_silent_leader_start_their_elections_one_after_another() {
    let log = MemoryLog::from_epochs(&[1]);
    let (first, mut second) = (follower(1, &log), follower(3, &log));
    assert_eq!(first.next_deadline(), Some(Timestamp(2000)));
    for (now, role) in [(2000, "follower"), (2040, "prospective")] {
        second.step(Timestamp(now), &log, Input::Deadline);
        assert_eq!(second.role_name(), role);
    }
}

#[test]
fn stalled_leader_is_replaced_before_the_fetch_timeout() {
    let log = MemoryLog::from_epochs(&[1]);
    let mut node = raft(&[1, 2, 3], at(4, Some(2), None), &log);
    let outputs = node.step(Timestamp(0), &log, Input::Start);
    let Some(Output::Send { id, .. }) = outputs.into_iter().find(|it| matches!(it, Output::Send { .. }))
    else {
        panic!("the follower does not fetch")
    };
    let error = ErrorCode::BrokerNotAvailable;
    let response = Ok(PeerResponse::Fetch {
        status: ResponseStatus { error, leader: None, epoch: LeaderEpoch(-1), endpoints: Vec::new() },
        high_watermark: Offset::NONE,
        content: FetchContent::Records(Bytes::new()),
    });
    node.step(Timestamp(1), &log, Input::Response { id, response });
    assert_eq!(node.role_name(), "prospective");
}

#[test]
fn own_pause_does_not_start_an_election() {
    let log = MemoryLog::from_epochs(&[1]);
    let mut node = follower(1, &log);
    node.on_pause(Timestamp(40_000));
    for (now, role) in [(40_000, "follower"), (42_000, "prospective")] {
        node.step(Timestamp(now), &log, Input::Deadline);
        assert_eq!(node.role_name(), role);
    }
}
