//! Tests of ISR expansion and shrinking, the controller's responses, and the high watermark during a pending change.

use milena_protocol::records::{BatchHeader, ControlRecordType};

use super::*;

const TWO: ReplicaSettings = ReplicaSettings {
    min_insync_replicas: 2,
    syncs_single_replica: false,
    lag_ms_max: LAG_MS_MAX,
    mirror_end: Offset::ZERO,
};

/// Returns leader 1 of replicas 1, 2 and 3 with the given ISR. All ISR members have ten records.
fn mk_leader_of_three(isr: &[i32]) -> Replica {
    let mut replica = mk_replica(0);
    let isr = isr.iter().copied().map(NodeId).collect::<Vec<_>>();
    lead(&mut replica, Leadership { isr: isr.clone(), ..mk_leadership(0, &[1, 2, 3]) });
    append(&mut replica, &mk_batch(0, 0, 10)).unwrap();
    for node in isr.iter().filter(|node| **node != NODE) {
        fetch(&mut replica, node.0, 10);
    }
    replica
}

fn mk_proposal(isr: &[(i32, i64)]) -> IsrProposal {
    let isr = isr.iter().map(|(node, epoch)| (NodeId(*node), *epoch)).collect();
    IsrProposal { leader_epoch: LeaderEpoch(0), partition_epoch: 0, isr }
}

fn mk_response(partition_epoch: i32, isr: &[i32]) -> IsrResponse {
    let isr = isr.iter().copied().map(NodeId).collect();
    IsrResponse { leader_epoch: LeaderEpoch(0), partition_epoch, isr }
}

fn isr(replica: &Replica) -> Vec<i32> {
    replica.isr().iter().map(|node| node.0).collect()
}

#[test]
fn follower_joins_when_it_has_what_is_committed() {
    let mut replica = mk_leader_of_three(&[1, 2]);
    assert_eq!(replica.high_watermark(), Offset(10));
    append(&mut replica, &mk_batch(0, 10, 5)).unwrap();
    assert_eq!(fetch(&mut replica, 3, 9), None, "below the high watermark");
    let proposal = fetch(&mut replica, 3, 10).unwrap();
    assert_eq!(proposal, mk_proposal(&[(1, -1), (2, 2), (3, 3)]));
    assert_eq!(fetch(&mut replica, 3, 11), None, "one change at a time");
    fetch(&mut replica, 2, 15);
    assert_eq!(
        replica.high_watermark(),
        Offset(11),
        "the new follower counts before the controller responds"
    );
    assert!(!replica.on_isr_response(&proposal, Ok(mk_response(1, &[1, 2, 3])), NOW));
    assert_eq!((isr(&replica), replica.high_watermark()), (vec![1, 2, 3], Offset(11)));
}

#[test]
fn follower_joins_no_earlier_than_the_epoch_began() {
    let mut replica = mk_leader_of_three(&[1]);
    lead(&mut replica, Leadership { isr: vec![NODE], ..mk_leadership(1, &[1, 2, 3]) });
    assert_eq!(replica.epoch_start(), Some(Offset(10)));
    replica.high_watermark = Offset(4);
    assert_eq!(fetch(&mut replica, 2, 7), None);
    assert!(fetch(&mut replica, 2, 10).is_some());
}

#[test]
fn fenced_stopping_or_stale_follower_does_not_join() {
    let live = |epoch, is_stopping| Some(LiveBroker { epoch, is_stopping });
    let cases =
        [(None, 2, false), (live(2, true), 2, false), (live(2, false), 2, true), (live(1, false), 2, false)];
    for (live, broker_epoch, joins) in cases {
        let mut replica = mk_leader_of_three(&[1]);
        replica.update_live_brokers(&|_| live, NOW);
        let request = FollowerFetch { broker_epoch, ..mk_fetch(&replica, 2, 10) };
        assert_eq!(replica.on_follower_fetch(&request, NOW).unwrap().is_some(), joins, "{live:?}");
    }
    let mut replica = mk_leader_of_three(&[1]);
    let silent = FollowerFetch { broker_epoch: -1, ..mk_fetch(&replica, 2, 10) };
    assert!(
        replica.on_follower_fetch(&silent, NOW).unwrap().is_some(),
        "fetches before version 15 have no broker epoch"
    );
    let mut replica = mk_leader_of_three(&[1]);
    replica.update_live_brokers(&|_| live(3, false), NOW);
    assert_eq!(fetch_at(&mut replica, 2, 10, 0), Err(ErrorCode::NotLeaderOrFollower), "an older process");
}

#[test]
fn follower_is_idle_only_while_its_fetch_would_change_nothing() {
    let mut replica = mk_leader_of_three(&[1, 2]);
    let is_idle = |replica: &Replica| replica.is_follower_idle(NodeId(3), 3);
    replica.update_live_brokers(&|_| None, NOW);
    assert!(!is_idle(&replica), "it has not fetched");
    assert_eq!(fetch(&mut replica, 3, 10), None);
    assert!(is_idle(&replica), "a fenced follower cannot join");
    replica.update_live_brokers(&alive, NOW);
    assert!(!is_idle(&replica), "an unfenced follower can join");
    let proposal = fetch(&mut replica, 3, 10).unwrap();
    assert!(is_idle(&replica), "the proposal is pending");
    replica.on_isr_response(&proposal, Err(ErrorCode::IneligibleReplica), NOW);
    assert!(!is_idle(&replica), "the proposal must be repeated");
    let proposal = fetch(&mut replica, 3, 10).unwrap();
    replica.on_isr_response(&proposal, Ok(mk_response(1, &[1, 2, 3])), NOW);
    assert!(is_idle(&replica) && !replica.is_follower_idle(NodeId(3), 4));
    append(&mut replica, &mk_batch(0, 10, 5)).unwrap();
    assert!(!is_idle(&replica));
}

#[test]
fn follower_is_not_idle_while_the_high_watermark_waits_for_a_joining_follower() {
    let mut replica = mk_leader_of_three(&[1, 2]);
    let state = |replica: &Replica| (replica.high_watermark(), replica.is_follower_idle(NodeId(2), 2));
    fetch(&mut replica, 3, 0);
    append(&mut replica, &mk_batch(0, 10, 5)).unwrap();
    fetch(&mut replica, 2, 15);
    assert_eq!(
        fetch(&mut replica, 3, 10),
        None,
        "caught up at its previous fetch, but below the high watermark"
    );
    append(&mut replica, &mk_batch(0, 15, 5)).unwrap();
    fetch(&mut replica, 2, 20);
    assert_eq!(state(&replica), (Offset(15), false));
    fetch_at(&mut replica, 2, 20, LAG_MS_MAX + 1).unwrap();
    assert_eq!(state(&replica), (Offset(20), true));
}

#[test]
fn high_watermark_waits_for_a_follower_after_its_fencing_only_once_it_has_caught_up() {
    let mut replica = mk_leader_of_three(&[1, 2, 3]);
    let without =
        Leadership { isr: vec![NODE, NodeId(2)], partition_epoch: 1, ..mk_leadership(0, &[1, 2, 3]) };
    replica.lead(without, &|node| alive(node).filter(|_| node != NodeId(3)), NOW);
    replica.update_live_brokers(&alive, NOW);
    append(&mut replica, &mk_batch(0, 10, 5)).unwrap();
    fetch(&mut replica, 2, 15);
    assert_eq!(replica.high_watermark(), Offset(15));
    assert!(fetch(&mut replica, 3, 15).is_some());
    append(&mut replica, &mk_batch(0, 15, 5)).unwrap();
    fetch(&mut replica, 2, 20);
    assert_eq!(replica.high_watermark(), Offset(15));
}

#[test]
fn lag_of_an_idle_follower_starts_at_its_last_fetch() {
    let mut replica = mk_leader_of_three(&[1, 2, 3]);
    let later = NOW.plus_ms(10 * LAG_MS_MAX);
    append(&mut replica, &mk_batch(0, 10, 5)).unwrap();
    replica.on_idle_fetch(NodeId(2), later.plus_ms(-LAG_MS_MAX));
    replica.on_idle_fetch(NodeId(3), later.plus_ms(-LAG_MS_MAX - 1));
    assert_eq!(replica.shrink(later), Some(mk_proposal(&[(1, -1), (2, 2)])));
}

#[test]
fn silent_follower_leaves_and_counts_until_that_is_agreed() {
    let mut replica = mk_leader_of_three(&[1, 2, 3]);
    append(&mut replica, &mk_batch(0, 10, 5)).unwrap();
    fetch_at(&mut replica, 2, 15, LAG_MS_MAX + 1).unwrap();
    assert_eq!(replica.shrink(NOW.plus_ms(LAG_MS_MAX)), None, "not yet");
    let later = NOW.plus_ms(LAG_MS_MAX + 1);
    let proposal = replica.shrink(later).unwrap();
    assert_eq!(proposal, mk_proposal(&[(1, -1), (2, 2)]));
    assert_eq!(replica.shrink(later), None, "one change at a time");
    assert_eq!(replica.high_watermark(), Offset(10));
    assert!(!replica.on_isr_response(&proposal, Ok(mk_response(1, &[1, 2])), later));
    assert_eq!(replica.high_watermark(), Offset(10), "the metadata before the change may raise the minimum");
    lead(
        &mut replica,
        Leadership { isr: vec![NODE, NodeId(2)], partition_epoch: 1, ..mk_leadership(0, &[1, 2, 3]) },
    );
    fetch_at(&mut replica, 2, 15, LAG_MS_MAX + 1).unwrap();
    assert_eq!((isr(&replica), replica.high_watermark()), (vec![1, 2], Offset(15)));
}

#[test]
fn follower_that_has_everything_stays_however_long_it_is_silent() {
    let mut replica = mk_leader_of_three(&[1, 2]);
    assert_eq!(replica.shrink(NOW.plus_ms(10 * LAG_MS_MAX)), None);
}

#[test]
fn follower_that_is_always_one_append_behind_stays() {
    let mut replica = mk_leader_of_three(&[1, 2]);
    for step in 1..10 {
        append(&mut replica, &mk_batch(0, 10 * i32::try_from(step).unwrap(), 10)).unwrap();
        let at_ms = step * (LAG_MS_MAX - 1_000);
        fetch_at(&mut replica, 2, step * 10, at_ms).unwrap();
        assert_eq!(
            replica.shrink(NOW.plus_ms(at_ms)),
            None,
            "the follower reached the log end of its previous fetch"
        );
    }
    fetch_at(&mut replica, 2, 95, 10 * LAG_MS_MAX).unwrap();
    assert!(replica.shrink(NOW.plus_ms(10 * LAG_MS_MAX)).is_some());
}

#[test]
fn high_watermark_stands_still_below_min_isr() {
    let mut replica = mk_leader_of_three(&[1, 2]);
    replica.set_settings(TWO, NOW);
    lead(&mut replica, Leadership { isr: vec![NODE], partition_epoch: 1, ..mk_leadership(0, &[1, 2, 3]) });
    let batch = mk_batch(0, 10, 5);
    let unsafe_origin = AppendOrigin::Client { acks_all: false, transaction: UNVERIFIED };
    assert_eq!(
        replica.plan_append(batch.header(), unsafe_origin),
        Ok(AppendPlan::Append { base_offset: Offset(10), leader_epoch: LeaderEpoch(0) })
    );
    replica.apply(batch.header(), Offset(10), NOW);
    assert_eq!(replica.high_watermark(), Offset(10));
    let proposal = fetch(&mut replica, 2, 15).unwrap();
    assert_eq!(replica.high_watermark(), Offset(10), "a pending expansion does not count towards min ISR");
    assert!(replica.has_enough_in_sync());
    replica.on_isr_response(&proposal, Ok(mk_response(2, &[1, 2])), NOW);
    assert_eq!(replica.high_watermark(), Offset(15));
}

#[test]
fn errors_cancel_retry_or_wait_for_the_image() {
    use ErrorCode as E;
    let undone = [E::IneligibleReplica, E::OperationNotAttempted];
    let awaiting_image =
        [E::UnknownTopicId, E::FencedLeaderEpoch, E::InvalidUpdateVersion, E::NewLeaderElected];
    let again = [E::RequestTimedOut, E::NotController, E::StaleBrokerEpoch];
    let after = |code| {
        let mut replica = mk_leader_of_three(&[1]);
        let proposal = fetch(&mut replica, 2, 10).unwrap();
        let is_again = replica.on_isr_response(&proposal, Err(code), NOW);
        (is_again, replica.pending.is_some())
    };
    assert!(undone.into_iter().all(|code| after(code) == (false, false)));
    assert!(awaiting_image.into_iter().all(|code| after(code) == (false, true)));
    assert!(again.into_iter().all(|code| after(code) == (true, true)));
}

#[test]
fn response_older_than_the_image_changes_nothing() {
    let mut replica = mk_leader_of_three(&[1]);
    let proposal = fetch(&mut replica, 2, 10).unwrap();
    lead(&mut replica, Leadership { isr: vec![NODE], ..mk_leadership(0, &[1, 2, 3]) });
    assert!(replica.pending.is_some(), "an unchanged image keeps the proposal pending");
    lead(&mut replica, Leadership { isr: vec![NODE], partition_epoch: 1, ..mk_leadership(0, &[1, 2, 3]) });
    assert!(!replica.on_isr_response(&proposal, Ok(mk_response(1, &[1, 2])), NOW));
    assert_eq!(isr(&replica), [1]);
}

#[test]
fn image_older_than_the_response_changes_nothing() {
    let mut replica = mk_leader_of_three(&[1]);
    let proposal = fetch(&mut replica, 2, 10).unwrap();
    replica.on_isr_response(&proposal, Ok(mk_response(3, &[1, 2])), NOW);
    lead(&mut replica, Leadership { isr: vec![NODE], partition_epoch: 2, ..mk_leadership(0, &[1, 2, 3]) });
    assert_eq!(isr(&replica), [1, 2]);
    assert!(!replica.follow(LeaderEpoch(0), 2));
    assert!(replica.is_leader());
}

#[test]
fn follower_takes_over_no_more_than_it_has() {
    let mut replica = mk_replica(10);
    assert!(replica.follow(LeaderEpoch(2), 7));
    assert!(!replica.follow(LeaderEpoch(2), 8), "the same leader");
    assert_eq!(replica.check_follower(LeaderEpoch(2)), Ok(()));
    assert_eq!(replica.check_follower(LeaderEpoch(1)), Err(ErrorCode::NotLeaderOrFollower));
    replica.update_high_watermark(Offset(12));
    assert_eq!(replica.high_watermark(), Offset(10));
    replica.update_high_watermark(Offset(3));
    assert_eq!(replica.high_watermark(), Offset(10), "it never moves back");
    replica.truncated(Offset(6));
    assert_eq!((replica.log_end(), replica.high_watermark()), (Offset(6), Offset(6)));
    lead(&mut replica, Leadership { partition_epoch: 9, ..mk_leadership(3, &[1, 2]) });
    assert_eq!((replica.high_watermark(), replica.epoch_start()), (Offset(6), Some(Offset(6))));
    assert!(replica.follow(LeaderEpoch(4), 10));
    assert_eq!(replica.check_leader(LeaderEpoch(4)), Err(ErrorCode::NotLeaderOrFollower));
}

#[test]
fn transactions_that_ended_before_a_truncation_stay_decided() {
    let mut replica = mk_replica(0);
    replica.follow(LeaderEpoch(1), 1);
    let mut record = BatchBuilder::default().producer(ProducerId(7), ProducerEpoch(0), 0).transactional();
    record.push(NewRecord { timestamp: NOW, ..NewRecord::default() });
    let mut marker = BatchBuilder::default().producer(ProducerId(7), ProducerEpoch(0), -1).transactional();
    marker.push_control(ControlRecordType::Commit, NOW, &[0; 6]);
    let (record, marker) = (*record.build().header(), *marker.build().header());
    let log = [record, BatchHeader { base_offset: Offset(1), ..marker }];
    let replay =
        |replica: &mut Replica| log.iter().for_each(|header| replica.apply(header, header.base_offset, NOW));
    replay(&mut replica);
    replica.apply(mk_batch(0, 0, 1).header(), Offset(2), NOW);
    replica.update_high_watermark(Offset(2));
    assert_eq!(replica.last_stable_offset(), Offset(2));
    replica.truncated(Offset(2));
    replay(&mut replica);
    assert_eq!(replica.last_stable_offset(), Offset(2));
}

#[test]
fn deleted_records_are_gone_when_every_live_follower_says_so() {
    let mut replica = mk_leader_of_three(&[1, 2, 3]);
    let from = |replica: &mut Replica, node, log_start| {
        let request = FollowerFetch { log_start: Offset(log_start), ..mk_fetch(replica, node, 10) };
        replica.on_follower_fetch(&request, NOW).unwrap();
    };
    from(&mut replica, 2, 5);
    assert_eq!(replica.followers_start(), Some(Offset(0)));
    from(&mut replica, 3, 4);
    assert_eq!(replica.followers_start(), Some(Offset(4)));
    replica.update_live_brokers(&|node| alive(node).filter(|_| node == NodeId(2)), NOW);
    assert_eq!(replica.followers_start(), Some(Offset(5)));
}

#[test]
fn fetch_that_was_read_in_another_epoch_is_rejected() {
    let mut replica = mk_leader_of_three(&[1, 2]);
    append(&mut replica, &mk_batch(0, 10, 5)).unwrap();
    let read = mk_fetch(&replica, 2, 15);
    replica.follow(LeaderEpoch(1), 1);
    replica.truncated(Offset(10));
    lead(&mut replica, Leadership { isr: vec![NODE, NodeId(2)], ..mk_leadership(2, &[1, 2, 3]) });
    append(&mut replica, &mk_batch(0, 10, 5)).unwrap();
    assert_eq!(replica.on_follower_fetch(&read, NOW), Err(ErrorCode::NotLeaderOrFollower));
    assert_eq!(replica.high_watermark(), Offset(10));
}

#[test]
fn leader_that_missed_an_epoch_trusts_no_position_from_before() {
    let mut replica = mk_leader_of_three(&[1, 2, 3]);
    append(&mut replica, &mk_batch(0, 10, 5)).unwrap();
    fetch(&mut replica, 2, 15);
    let again = |epoch| Leadership { isr: vec![NODE, NodeId(2)], ..mk_leadership(epoch, &[1, 2, 3]) };
    let lead_without_three = |replica: &mut Replica, epoch| {
        replica.lead(again(epoch), &|node| alive(node).filter(|_| node != NodeId(3)), NOW);
        (replica.high_watermark(), replica.led_since())
    };
    let next = lead_without_three(&mut replica.clone(), 1);
    assert_eq!(next, (Offset(15), Some(LeaderEpoch(0))), "no other leader in between");
    let missed = lead_without_three(&mut replica, 2);
    assert_eq!(
        missed,
        (Offset(10), Some(LeaderEpoch(2))),
        "broker 3 led in between, so broker 2 may have truncated"
    );
    fetch(&mut replica, 2, 15);
    assert_eq!(replica.high_watermark(), Offset(15));
}

#[test]
fn follower_that_returns_without_the_committed_records_does_not_hold_back_the_others() {
    for (broker_epoch, offset) in [(4, 0), (4, 10), (3, 0)] {
        let mut replica = mk_leader_of_three(&[1, 2, 3]);
        let isr = vec![NODE, NodeId(2)];
        replica.lead(Leadership { isr, partition_epoch: 1, ..mk_leadership(0, &[1, 2, 3]) }, &|_| None, NOW);
        append(&mut replica, &mk_batch(0, 10, 5)).unwrap();
        fetch(&mut replica, 2, 15);
        let returned = Some(LiveBroker { epoch: broker_epoch, is_stopping: false });
        replica.update_live_brokers(&|node| if node.0 == 3 { returned } else { alive(node) }, NOW);
        replica
            .on_follower_fetch(&FollowerFetch { broker_epoch, ..mk_fetch(&replica, 3, offset) }, NOW)
            .unwrap();
        replica.on_idle_fetch(NodeId(3), NOW);
        append(&mut replica, &mk_batch(0, 15, 5)).unwrap();
        fetch(&mut replica, 2, 20);
        assert_eq!(replica.high_watermark(), Offset(20), "{broker_epoch} {offset}");
    }
}
