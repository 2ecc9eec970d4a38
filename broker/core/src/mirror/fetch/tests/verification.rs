//! Tests of the copied batches and of partition failures.

use super::*;

/// The events after which a copy is verified.
pub(super) const INTERRUPTIONS: [fn(&mut World); 5] = [
    |world| world.pairs[0].epoch += 1,
    |world| (world.pairs[0].leader, world.pairs[0].epoch) = (1, 1),
    |world| world.lead(0),
    |world| {
        world.is_down = true;
        world.run(200);
        world.is_down = false;
    },
    |world| {
        world.pairs[0].fetch_error = Some(ErrorCode::KafkaStorageError);
        world.run(200);
        world.pairs[0].fetch_error = None;
    },
];

#[track_caller]
fn assert_fails(world: &mut World, cause: Divergence) {
    let before = world.pairs[0].copy.clone();
    world.run(15_000);
    assert_eq!(world.status(0).failure, Some(cause));
    assert_eq!(world.pairs[0].copy, before);
}

#[test]
fn batches_keep_their_offsets_across_gaps() {
    let mut world = World::copied(&["a b", "c"]);
    world.pairs[0].source.push(batch(9, "d"));
    world.assert_catches_up(0);
    assert_eq!(world.pairs[0].copy, world.pairs[0].source);
}

#[test]
fn diverged_source_fails_the_partition_after_every_interruption() {
    let mut compacted = log(&["a", "b x", "d"]);
    compacted.batches[1] = without(&compacted.batches[1], 1);
    for (source, cause) in [
        (log(&["a", "b x"]), Divergence::Mismatch(Offset(1))),
        (Log { start: 2, ..log(&["a", "b x", "d"]) }, Divergence::Mismatch(Offset(1))),
        (log(&["a", "b c d"]), Divergence::Mismatch(Offset(1))),
        (compacted, Divergence::Mismatch(Offset(1))),
        (log(&["a", "b"]), Divergence::Shorter(Offset(3))),
        (log(&[]), Divergence::Shorter(Offset(3))),
    ] {
        for interrupt in INTERRUPTIONS {
            let mut world = World::copied(&["a", "b c"]);
            interrupt(&mut world);
            world.pairs[0].source = source.clone();
            assert_fails(&mut world, cause);
        }
    }
}

#[test]
fn compaction_and_retention_are_not_divergence() {
    let changes: [fn(&mut Pair); 8] = [
        |_| {},
        |pair| pair.source.batches[1] = without(&pair.source.batches[1], 2),
        |pair| pair.source.batches[1] = pair.source.batches[1].emptied(),
        |pair| pair.source.batches.truncate(1),
        |pair| pair.source.start = 3,
        |pair| pair.copy.batches[1] = without(&pair.copy.batches[1], 1),
        |pair| pair.copy.batches.truncate(1),
        |pair| pair.copy.batches.clear(),
    ];
    for change in changes {
        for interrupt in INTERRUPTIONS {
            let mut world = World::copied(&["a", "b c"]);
            interrupt(&mut world);
            change(&mut world.pairs[0]);
            world.assert_catches_up(0);
            world.pairs[0].source.write("d");
            world.assert_catches_up(0);
        }
    }
}

#[test]
fn lagging_high_watermark_of_a_new_leader_is_awaited() {
    let mut world = World::copied(&["a", "b", "c"]);
    (world.pairs[0].epoch, world.pairs[0].high_watermark) = (1, Some(1));
    world.run(60_000);
    world.assert_error(0, "high watermark 1");
    world.pairs[0].high_watermark = None;
    world.assert_catches_up(0);
}

#[test]
fn shorter_log_of_a_replaced_leader_is_not_divergence() {
    let mut world = World::copied(&["a", "b"]);
    world.pairs[0].source = log(&[]);
    world.run(1_000);
    world.assert_error(0, "checking whether");
    (world.pairs[0].source, world.pairs[0].leader, world.pairs[0].epoch) = (log(&["a", "b", "c"]), 1, 1);
    world.assert_catches_up(0);
    assert!(!world.fetcher.uses(NodeId(0)));
}

#[test]
fn truncated_source_that_grows_again_fails_without_a_batch_to_compare() {
    let mut world = World::copied(&["a", "b"]);
    world.pairs[0].copy.batches.clear();
    world.lead(0);
    world.pairs[0].source = log(&["a"]);
    world.run(1_000);
    world.pairs[0].source = log(&["a", "x", "y"]);
    assert_fails(&mut world, Divergence::Shorter(Offset(2)));
}

#[test]
fn another_topic_id_fails_the_partition_only_if_it_persists() {
    let (mut world, other) = (World::copied(&["a"]), Uuid::from_u128(8));
    world.source_id = other;
    world.lead(0);
    world.run(1_000);
    world.assert_error(0, "recreated");
    world.source_id = SOURCE_ID;
    world.assert_catches_up(0);
    world.source_id = other;
    assert_fails(&mut world, Divergence::Recreated(TopicId(other)));
}

#[test]
fn lower_epoch_is_used_only_if_it_persists() {
    let mut world = World::copied(&["a"]);
    let stale = world.metadata();
    world.pairs[0].epoch = 5;
    world.assert_catches_up(0);
    world.fetcher.handle(world.now, Event::Metadata(Ok(stale)));
    assert_eq!(world.fetcher.copies[&key(0)].route.unwrap().epoch.0, 5);
    world.pairs[0].epoch = 0;
    world.assert_catches_up(0);
}

#[test]
fn empty_copy_starts_at_the_log_start_of_the_source() {
    for (start, batches) in [(1, 1), (2, 1), (3, 0)] {
        let mut world = World::new(vec![Log { start, ..log(&["a", "b c"]) }], None);
        world.assert_catches_up(0);
        assert_eq!(world.pairs[0].copy.batches.len(), batches);
        world.pairs[0].source.write("d");
        world.assert_catches_up(0);
        world.pairs[0].source.start = 4;
        world.assert_catches_up(0);
    }
}

#[test]
fn empty_and_partial_responses_skip_nothing() {
    for bytes in [0, 10, 65] {
        let mut world = World::copied(&["a"]);
        world.pairs[0].source.write("b");
        world.pairs[0].raw = Some(batch(1, "b").bytes()[..bytes].to_vec());
        world.run(60_000);
        assert_eq!((world.pairs[0].copy.end, world.status(0).error), (1, None));
        world.pairs[0].raw = None;
        world.assert_catches_up(0);
    }
}

#[test]
fn copy_stops_before_an_invalid_batch() {
    for (position, byte, error) in [
        (16, 0, "format v0 at offset 1"),
        (16, 1, "format v1"),
        (30, 9, "CRC"),
        (0, 1, "offsets"),
        (7, 0, "offsets"),
    ] {
        let mut world = World::new(vec![log(&["a", "b"])], None);
        let mut invalid = batch(1, "b").bytes().to_vec();
        invalid[position] = byte;
        world.pairs[0].raw = Some([batch(0, "a").bytes().to_vec(), invalid].concat());
        world.run(5_000);
        world.assert_error(0, error);
        assert_eq!(world.pairs[0].copy, log(&["a"]));
        world.pairs[0].raw = None;
        world.assert_catches_up(0);
    }
}

#[test]
fn failed_appends_are_repeated() {
    let mut world = World::new(vec![log(&["a", "b", "c"])], None);
    world.pairs[0].append_error = Some(ErrorCode::KafkaStorageError);
    world.run(5_000);
    world.assert_error(0, "cannot append");
    world.pairs[0].append_error = None;
    world.assert_catches_up(0);
    assert_eq!(world.pairs[0].copy, world.pairs[0].source);
}

#[test]
fn response_for_a_removed_partition_is_ignored() {
    let mut world = World::copied(&["a"]);
    world.holds = Some(|_| true);
    world.run(100);
    world.pairs[0].source.write("b");
    world.fetcher.remove(key(0));
    world.holds = None;
    world.run(100);
    assert_eq!(world.pairs[0].copy.end, 1);
    assert_eq!((world.fetcher.next_deadline(), world.fetcher.uses(NodeId(0))), (None, false));
}
