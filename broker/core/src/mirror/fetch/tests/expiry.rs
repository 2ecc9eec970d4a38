//! Copies of compacted topics that are behind for more or less than `delete.retention.ms`.

use super::compaction::{commit, data};
use super::*;

const RETENTION_MS: i64 = 100_000;

fn copied(first: RecordBatch, retention_ms: Option<i64>) -> World {
    let mut world = World::new(vec![Log::default()], None);
    world.pairs[0].source.push(first);
    world.pairs[0].delete_retention_ms = retention_ms;
    world.lead(0);
    world.assert_catches_up(0);
    world
}

/// The ways in which a copy gets no records for a time.
const OUTAGES: [fn(&mut World, i64); 4] = [
    |world, ms| {
        world.is_down = true;
        world.run(ms);
        world.is_down = false;
    },
    |world, ms| {
        world.throttle_ms = 1_000;
        world.run(ms);
        world.throttle_ms = 0;
    },
    |world, ms| {
        world.pairs[0].fetch_error = Some(ErrorCode::TopicAuthorizationFailed);
        world.run(ms);
        world.pairs[0].fetch_error = None;
    },
    |world, ms| {
        world.pairs[0].idle_ms = ms;
        world.lead(0);
    },
];

#[test]
fn missing_offsets_fail_a_compacted_copy_only_after_a_long_outage() {
    for (next, retention_ms, outage_ms, fails) in [
        (batch(2, "b"), Some(RETENTION_MS), RETENTION_MS, true),
        (without(&batch(1, "b c"), 1), Some(RETENTION_MS), RETENTION_MS, true),
        (batch(1, "b").emptied(), Some(RETENTION_MS), RETENTION_MS, true),
        (commit(5, 0), Some(RETENTION_MS), RETENTION_MS, true),
        (batch(1, "b"), Some(RETENTION_MS), RETENTION_MS, false),
        (batch(2, "b"), Some(RETENTION_MS), RETENTION_MS - 20_000, false),
        (batch(2, "b"), Some(0), 10_000, false),
        (batch(2, "b"), None, RETENTION_MS, false),
    ] {
        for outage in OUTAGES {
            let mut world = copied(data(0, 7, 0), retention_ms);
            outage(&mut world, outage_ms);
            world.pairs[0].source.push(next.clone());
            world.run(10_000);
            assert_eq!(world.status(0).failure, fails.then_some(Divergence::Expired(Offset(1))), "{next:?}");
            assert_eq!(world.pairs[0].copy.batches.len(), if fails { 1 } else { 2 });
        }
    }
}

#[test]
fn idle_copy_stays_up_to_date() {
    let mut world = copied(batch(0, "a"), Some(RETENTION_MS));
    world.pairs[0].idle_ms = 9 * RETENTION_MS;
    world.lead(0);
    world.run(2 * RETENTION_MS);
    OUTAGES[0](&mut world, 10_000);
    world.pairs[0].source.push(batch(5, "b"));
    world.assert_catches_up(0);
}

#[test]
fn first_copy_can_start_late_and_end_with_an_emptied_batch() {
    let mut world = World::new(vec![Log::default()], None);
    world.fetcher.set_delete_retention(key(0), Some(RETENTION_MS));
    OUTAGES[0](&mut world, 2 * RETENTION_MS);
    world.pairs[0].source.push(batch(3, "a"));
    world.pairs[0].source.push(batch(9, "b").emptied());
    world.assert_catches_up(0);
}

#[test]
fn copy_that_never_catches_up_fails_only_if_its_lag_exceeds_the_retention() {
    for (lag_s, fails) in [(80, false), (120, true)] {
        let mut world = copied(batch(0, "a"), Some(RETENTION_MS));
        for second in 1..300 {
            let source = &mut world.pairs[0].source;
            source.push(batch(2 * second, "a"));
            source.end += 2 * lag_s;
            world.run(1_000);
        }
        assert_eq!(matches!(world.status(0).failure, Some(Divergence::Expired(_))), fails);
    }
}
