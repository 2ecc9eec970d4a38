//! Rates, memory, fairness, and the isolation of partitions from each other.

use super::*;

const MIB: usize = 1024 * 1024;

fn large_log(batches: usize, bytes: usize) -> Log {
    log(&vec!["x".repeat(bytes).as_str(); batches])
}

#[test]
fn partitions_take_turns_with_and_without_a_session() {
    for source_id in [SOURCE_ID, Uuid::nil()] {
        let mut world = World { source_id, ..World::new(vec![large_log(100, 1); 3], None) };
        world.run(400);
        let ends = Vec::from_iter(world.pairs.iter().map(|pair| pair.copy.end));
        assert!(ends.iter().all(|end| *end >= 10), "{ends:?}");
    }
}

#[test]
fn idle_partitions_are_not_listed_again() {
    let mut world = World::new(vec![log(&["a"]); 50], None);
    world.run(5_000);
    world.fetches.clear();
    world.pairs[7].source.write("b");
    world.assert_catches_up(7);
    let listed = world.fetches.iter().flat_map(|it| &it.topics).flat_map(|it| &it.partitions);
    assert_eq!(Vec::from_iter(listed.map(|it| (it.partition, it.fetch_offset))), [(7, 2)]);
    assert!(world.fetches.iter().all(|it| it.max_wait_ms == 500));
}

#[test]
fn rate_limit_covers_all_source_brokers() {
    let mut world = World::new(vec![large_log(100, 930); 2], Some(10_000));
    world.pairs[1].leader = 1;
    world.run(10_000);
    let ends = Vec::from_iter(world.pairs.iter().map(|pair| pair.copy.end));
    assert!(ends.iter().all(|end| (48..=53).contains(end)), "{ends:?}");
}

#[test]
fn quota_of_the_source_delays_the_next_fetch() {
    let mut world = World { throttle_ms: 1_000, ..World::new(vec![log(&["a"])], None) };
    world.run(2_500);
    assert_eq!((world.fetches.len(), world.pairs[0].copy.end), (3, 0));
    world.throttle_ms = 0;
    world.assert_catches_up(0);
}

#[test]
fn silent_broker_and_failing_partition_do_not_delay_others() {
    let mut world = World::new(vec![log(&["a"]); 3], None);
    world.pairs[0].leader = 1;
    world.pairs[1].fetch_error = Some(ErrorCode::TopicAuthorizationFailed);
    world.holds = Some(|command| matches!(command, Command::Send(NodeId(1), _)));
    world.run(100);
    assert_eq!(world.pairs[2].copy.end, 1);
    world.run(4_000);
    world.assert_error(0, "source broker 1 does not respond");
    world.assert_error(1, "READ permission");
    (world.pairs[0].leader, world.pairs[0].epoch) = (0, 1);
    world.assert_catches_up(0);
}

#[test]
fn unreachable_source_is_reported_before_any_leader_is_known() {
    let mut world = World::new(vec![log(&["a"])], None);
    world.holds = Some(|command| matches!(command, Command::Metadata(_)));
    world.run(4_100);
    world.assert_error(0, "does not respond");
    (world.holds, world.is_down) = (None, true);
    world.run(100);
    world.assert_error(0, "refused");
    world.is_down = false;
    world.assert_catches_up(0);
}

#[test]
fn stalled_directory_holds_limited_memory_and_does_not_stop_others() {
    let mut world = World::new(vec![large_log(12, MIB), large_log(100, 1)], None);
    world.holds =
        Some(|command| matches!(command, Command::Local(Ticket { dir: 0, .. }, Work::Append { .. })));
    world.assert_catches_up(1);
    assert_eq!(world.pending.iter().filter(|it| matches!(it, Command::Local(..))).count(), 8);
    assert!(world.fetcher.budget.excludes(0));
    world.holds = None;
    world.assert_catches_up(0);
}

#[test]
fn leaders_wait_for_their_followers() {
    let mut world = World::new(vec![large_log(12, MIB); 6], None);
    let copied = |world: &World| world.pairs.iter().map(|pair| pair.copy.end).sum::<i64>();
    world.holds = Some(|command| matches!(command, Command::Local(_, Work::AwaitCommit(_))));
    world.run(1_000);
    assert_eq!(copied(&world), 32, "the limit of the mirror");
    world.run(10_000);
    assert_eq!(copied(&world), 38, "one more append closes the window of each partition");
    world.assert_error(0, "local replicas");
    world.holds = None;
    world.assert_catches_up(0);
}
