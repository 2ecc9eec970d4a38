//! The source deletes records, before or after they are copied.

use super::compaction::{commit, data};
use super::verification::INTERRUPTIONS;
use super::*;

fn with_own_retention(source: Log, delete_retention_ms: Option<i64>) -> World {
    let mut world = World::new(vec![source], None);
    (world.fetcher, world.pairs[0].delete_retention_ms) =
        (MirrorFetcher::new(None, true), delete_retention_ms);
    world.lead(0);
    world.run(1_000);
    world
}

#[test]
fn copy_continues_at_the_log_start_and_counts_the_missed_offsets() {
    for (start, missed) in [(1, 0), (2, 0), (3, 2), (4, 2), (5, 4)] {
        for (interrupt, is_empty) in INTERRUPTIONS.into_iter().flat_map(|it| [(it, false), (it, true)]) {
            let mut world = World::copied(&["a"]);
            world.pairs[0].copy.batches.retain(|_| !is_empty);
            interrupt(&mut world);
            world.pairs[0].source = Log { start, ..log(&["a", "b c", "d e"]) };
            world.pairs[0].append_error = Some(ErrorCode::KafkaStorageError);
            world.run(3_000);
            world.pairs[0].append_error = None;
            world.assert_catches_up(0);
            assert_eq!(world.fetcher.missed_count(key(0)), missed, "start {start}");
            assert_eq!(world.fetcher.take_missed().len(), usize::from(missed > 0));
        }
    }
}

#[test]
fn transaction_whose_marker_was_missed_does_not_stay_open() {
    for start in [2, 3] {
        let mut world = World::copied(&[]);
        world.pairs[0].source.push(data(0, 7, 0));
        world.assert_catches_up(0);
        world.pairs[0].source.push(commit(1, 0));
        world.pairs[0].source.write("a");
        world.pairs[0].source.start = start;
        world.assert_catches_up(0);
        let (mut open, copied) = (OpenTransactions::default(), &world.pairs[0].copy.batches);
        open.apply(Offset::ZERO, copied).unwrap();
        assert!(open.producers().len() == 0 && is_local_marker(copied[1].header()), "{copied:?}");
    }
}

#[test]
fn copy_waits_until_the_missed_offsets_can_end_all_its_transactions() {
    let mut world = World::copied(&[]);
    [data(0, 6, 0), data(1, 7, 0)].into_iter().for_each(|batch| world.pairs[0].source.push(batch));
    world.assert_catches_up(0);
    [commit(2, 0), batch(3, "a")].into_iter().for_each(|batch| world.pairs[0].source.push(batch));
    world.pairs[0].source.start = 3;
    world.run(10_000);
    world.assert_error(0, "too few to end the open transactions");
    world.pairs[0].source.start = 4;
    world.assert_catches_up(0);
}

#[test]
fn copy_with_its_own_retention_keeps_its_records_and_misses_no_tombstone() {
    for (is_compacted, start, end) in [(false, 1, 3), (false, 2, 3), (true, 1, 3), (true, 2, 1)] {
        let mut world = with_own_retention(log(&["a"]), is_compacted.then_some(i64::MAX));
        world.pairs[0].source = Log { start, ..log(&["a", "b", "c"]) };
        world.run(10_000);
        assert_eq!((world.pairs[0].copy.start, world.pairs[0].copy.end), (0, end));
        assert_eq!(world.status(0).failure.is_some(), end == 1);
    }
}
