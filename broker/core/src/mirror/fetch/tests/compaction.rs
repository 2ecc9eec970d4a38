//! Open transactions and padding in the copy of a compacted source.

use milena_protocol::records::{BatchBuilder, ControlRecordType, NewRecord};
use milena_protocol::{ProducerEpoch, ProducerId};

use super::*;
use crate::mirror::fetch::transactions::OPEN_MAX;

pub(super) fn data(offset: i64, producer: i64, epoch: i16) -> RecordBatch {
    let mut batch = BatchBuilder::new(Offset(offset)).producer(ProducerId(producer), ProducerEpoch(epoch), 0);
    batch.push(NewRecord::default());
    batch.transactional().build()
}

pub(super) fn commit(offset: i64, epoch: i16) -> RecordBatch {
    let batch =
        BatchBuilder::control(ControlRecordType::Commit, Timestamp(0), &[0; 6]).base_offset(Offset(offset));
    batch.producer(ProducerId(7), ProducerEpoch(epoch), -1).transactional().build()
}

fn copied(batches: Vec<RecordBatch>) -> World {
    let mut source = Log::default();
    batches.into_iter().for_each(|batch| source.push(batch));
    let mut world = World::new(vec![source], None);
    world.assert_catches_up(0);
    world
}

#[test]
fn partition_fails_only_if_the_marker_of_an_open_transaction_is_lost() {
    for (next, stable, fails, end) in [
        (commit(1, 0).emptied(), 2, true, 1),
        (data(5, 7, 1), 5, true, 1),
        (commit(5, 2), 6, true, 1),
        (batch(5, "a"), 6, true, 6),
        (batch(5, "a"), 0, false, 6),
        (commit(5, 1), 6, false, 6),
        (data(1, 7, 1), 0, false, 2),
    ] {
        for interrupt in verification::INTERRUPTIONS {
            let mut world = copied(vec![data(0, 7, 0)]);
            interrupt(&mut world);
            let pair = &mut world.pairs[0];
            pair.source.batches.clear();
            pair.source.push(next.clone());
            pair.last_stable_offset = stable;
            world.run(15_000);
            let failure = fails.then_some(Divergence::MarkerRemoved(Offset::ZERO));
            assert_eq!((world.status(0).failure, world.pairs[0].copy.end), (failure, end), "{next:?}");
        }
    }
}

#[test]
fn transaction_that_began_below_the_source_start_is_checked_by_its_last_batch() {
    let mut open = OpenTransactions::default();
    open.apply(Offset::ZERO, &[data(0, 7, 0), data(5, 7, 0)]).unwrap();
    for (start, stable, has_ended) in [(2, 9, true), (2, 2, false), (2, 5, false), (6, 9, false)] {
        assert_eq!(open.first_between(Offset(start), Offset(stable)), has_ended.then_some(Offset::ZERO));
    }
}

#[test]
fn first_copy_accepts_emptied_markers_and_gaps_in_transactions() {
    let emptied = [commit(1, 0).emptied(), data(2, 7, 0).emptied(), commit(3, 0).emptied()];
    let world = copied([emptied, [data(5, 7, 1), data(7, 7, 2), commit(9, 2)]].concat());
    assert_eq!(world.pairs[0].copy, world.pairs[0].source);
}

#[test]
fn open_transactions_are_limited() {
    let (mut open, end) = (OpenTransactions::default(), OPEN_MAX as i64);
    assert_eq!(open.apply(Offset::ZERO, &Vec::from_iter((0..end).map(|it| data(it, it, 0)))), Ok(()));
    assert_eq!(
        open.apply(Offset(end), &[data(end, 7, 0), commit(end + 1, 0), data(end + 2, end, 0)]),
        Ok(())
    );
    assert_eq!(
        open.apply(Offset(end + 3), &[data(end + 3, 7, 0)]),
        Err(Divergence::TooManyTransactions(OPEN_MAX))
    );
}

#[test]
fn batch_that_spans_the_log_end_is_skipped_only_after_padding() {
    for is_padded in [true, false] {
        let mut world = World::new(vec![log(&["a", "b c d", "e"])], None);
        (world.pairs[0].copy.end, world.pairs[0].is_padded) = (2, is_padded);
        world.run(10_000);
        assert_eq!(world.status(0).failure, (!is_padded).then_some(Divergence::Mismatch(Offset(1))));
        assert_eq!(world.pairs[0].copy.batches, Vec::from_iter(is_padded.then(|| batch(4, "e"))));
    }
}
