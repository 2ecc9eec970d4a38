//! Decides whether a mirrored partition and its source still have the same batch.
//!
//! Compaction removes records, sets a delete horizon and changes the CRC. It keeps the offset range, the producer and the
//! sequence of a batch, and the contents of the remaining records. Source: `MemoryRecords.filterTo` of Apache Kafka.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use milena_protocol::records::{BatchError, BatchHeader, RecordBatch, batches};
use milena_protocol::{Offset, TopicId};

use super::verify::OffsetRange;

/// Why a copy cannot continue without removing or skipping records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Divergence {
    /// The batches that contain this offset differ.
    #[error("the source has different records at offset {0}")]
    Mismatch(Offset),
    /// The source's log ends below this end of the copy.
    #[error("the source was truncated: its log is shorter than the copy, which ends at offset {0}")]
    Shorter(Offset),
    /// The source topic has this new id.
    #[error("the source topic was recreated: it has the new topic id {0}")]
    Recreated(TopicId),
    /// The source's log starts above the end of a copy that keeps its records, and that may have missed a tombstone.
    #[error(
        "the source deleted records before they were copied: it starts at offset {start}, and the copy ends at {end}"
    )]
    Overtaken {
        /// The source's log start offset.
        start: Offset,
        /// The copy's log end offset.
        end: Offset,
    },
    /// The outcome of the transaction that starts at this offset is unknown.
    #[error("the source removed the marker of the transaction at offset {0} before it was copied")]
    MarkerRemoved(Offset),
    /// Offsets after this end of the copy have no records, and may have had tombstones or markers.
    #[error(
        "the source compacted records after offset {0}, and the copy was behind for longer than a current or earlier \
         delete.retention.ms, so it {MAY_LACK_TOMBSTONES} or transaction markers; delete the topic here to copy it again"
    )]
    Expired(Offset),
    /// The copy would have more open transactions than this limit.
    #[error("the source has more than {0} open transactions in this partition")]
    TooManyTransactions(usize),
}

/// Identifies the stored text of [`Divergence::Expired`], which no later comparison could detect again.
pub(crate) const MAY_LACK_TOMBSTONES: &str = "may lack tombstones";

/// The result of comparing two batch headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    Same,
    Different,
    /// The source no longer has a batch at these offsets.
    Removed,
    /// One of the batches is compacted, so only [`records_match`] can decide.
    Compacted,
}

/// Compares a copied batch with the first batch that the source returns for its last offset.
pub(super) fn compare(copied: &BatchHeader, source: &BatchHeader) -> Comparison {
    let identity = |it: &BatchHeader| {
        let producer = (it.producer_id, it.producer_epoch, it.base_sequence);
        (it.base_offset, it.last_offset_delta, producer, it.attributes.is_control())
    };
    let is_compacted =
        |it: &BatchHeader| it.count <= it.last_offset_delta || it.attributes.has_delete_horizon();
    if source.base_offset > copied.last_offset() {
        Comparison::Removed
    } else if identity(copied) != identity(source) {
        Comparison::Different
    } else if copied.crc == source.crc {
        Comparison::Same
    } else if is_compacted(copied) || is_compacted(source) {
        Comparison::Compacted
    } else {
        Comparison::Different
    }
}

/// Returns true if the records are equal at every offset that both batches have. Decompresses both batches. Ignores the
/// headers of records, which can need many times their size in memory.
///
/// # Errors
/// As [`RecordBatch::records`].
pub fn records_match(copied: &RecordBatch, source: &RecordBatch) -> Result<bool, BatchError> {
    let mut others = source.records()?.without_headers();
    let mut other = others.next().transpose()?;
    for record in copied.records()?.without_headers() {
        let record = record?;
        while other.as_ref().is_some_and(|it| it.offset < record.offset) {
            other = others.next().transpose()?;
        }
        if other.as_ref().is_some_and(|it| it.offset == record.offset && *it != record) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// A difference between fetched batches. Its text follows the name of the partition.
#[derive(Debug, thiserror::Error)]
pub enum RecordDifference {
    /// A batch cannot be read at this place.
    #[error("has an invalid batch {0}: {1}")]
    Invalid(&'static str, BatchError),
    /// The batches at this offset differ in this way.
    #[error("{0} at offset {1}")]
    Unequal(&'static str, Offset),
}

/// Compares the batches that the copy and the source return for the start of `range`. Returns the offset at which to continue.
/// That is the start again if one of them has returned no batch.
///
/// # Errors
/// Returns the first difference.
pub fn compare_fetched(range: &OffsetRange, fetched: [Bytes; 2]) -> Result<Offset, RecordDifference> {
    const FEWER: &str = "lacks records of the source";
    const MORE: &str = "has records that the source lacks";
    let [copied, source] = fetched.map(|bytes| {
        let whole = batches(bytes).take_while(|it| !matches!(it, Err(BatchError::Truncated { .. })));
        let checked =
            whole.map(|it| it.and_then(|it| it.check_crc().map(|()| (it.header().base_offset, it))));
        checked.collect::<Result<BTreeMap<_, _>, _>>()
    });
    let copied = copied.map_err(|error| RecordDifference::Invalid("here", error))?;
    let source = source.map_err(|error| RecordDifference::Invalid("at the source", error))?;
    let ends = [&copied, &source]
        .map(|all| all.values().next_back().map_or(range.start, |it| it.header().next_offset()));
    let end = range.end.min(ends[0]).min(ends[1]);
    if end <= range.start {
        return Ok(range.start);
    }
    let may_be_missing = |it: &RecordBatch| range.is_compacted || it.header().count == 0;
    for offset in BTreeSet::from_iter(copied.keys().chain(source.keys()).filter(|it| **it < end)) {
        let problem = match (copied.get(offset), source.get(offset)) {
            (Some(copied), Some(source)) => match compare(copied.header(), source.header()) {
                Comparison::Same => continue,
                Comparison::Compacted
                    if !range.is_compacted && copied.header().count != source.header().count =>
                {
                    if copied.header().count < source.header().count { FEWER } else { MORE }
                }
                Comparison::Compacted if records_match(copied, source).unwrap_or(false) => {
                    continue;
                }
                _ if range.is_compacted && copied.header().count.min(source.header().count) == 0 => continue,
                _ => "has different records",
            },
            (Some(only), None) if !may_be_missing(only) => MORE,
            (None, Some(only)) if !may_be_missing(only) => FEWER,
            _ => continue,
        };
        return Err(RecordDifference::Unequal(problem, *offset));
    }
    Ok(end)
}

#[cfg(test)]
pub(super) mod tests {
    use milena_protocol::records::{BatchBuilder, DeleteHorizon, Filtered, NewRecord};
    use milena_protocol::{LeaderEpoch, ProducerEpoch, ProducerId, Timestamp};

    use super::*;

    /// Builds a batch without a producer, with one record for each word of `values`.
    pub(crate) fn batch(base: i64, values: &str) -> RecordBatch {
        build(BatchBuilder::new(Offset(base)), values)
    }

    fn build(mut builder: BatchBuilder, values: &str) -> RecordBatch {
        for value in values.split(' ') {
            builder.push(NewRecord { value: Some(value.as_bytes()), ..NewRecord::default() });
        }
        builder.build()
    }

    /// Removes the record at `offset`, if there is one, and sets a delete horizon.
    pub(crate) fn without(batch: &RecordBatch, offset: i64) -> RecordBatch {
        match batch.filter(DeleteHorizon { at: Timestamp(99), always: true }, |it| it.offset.0 != offset) {
            Ok(Filtered::Changed(batch)) => batch,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn fetched_batches_may_differ_only_by_compaction() {
        let [a, b, c] = [batch(0, "a"), batch(1, "b b"), batch(3, "c")];
        for (copied, is_compacted, expected) in [
            (vec![&a, &b, &c], false, Ok(4)),
            (vec![&a], false, Ok(1)),
            (vec![], false, Ok(0)),
            (vec![&a, &c], false, Err("lacks records of the source at offset 1")),
            (vec![&a, &without(&b, 1)], false, Err("lacks records of the source at offset 1")),
            (vec![&without(&b, 1), &c], true, Ok(4)),
            (vec![&a, &batch(1, "b x")], true, Err("has different records at offset 1")),
        ] {
            let range =
                OffsetRange { start: Offset(0), end: Offset(4), is_compacted, ..OffsetRange::default() };
            let fetched =
                [copied, vec![&a, &b, &c]].map(|all| all.iter().flat_map(|it| it.bytes().clone()).collect());
            assert_eq!(
                compare_fetched(&range, fetched).map_err(|it| it.to_string()),
                expected.map(Offset).map_err(str::to_owned)
            );
        }
    }

    #[test]
    fn headers_decide_unless_a_batch_is_compacted() {
        let copied = batch(4, "a b c");
        for (source, expected) in [
            (copied.stamped(Offset(4), LeaderEpoch(9)), Comparison::Same),
            (batch(4, "a b x"), Comparison::Different),
            (batch(5, "a b c"), Comparison::Different),
            (batch(4, "a b c d").emptied(), Comparison::Different),
            (batch(7, "d"), Comparison::Removed),
            (without(&copied, 6), Comparison::Compacted),
            (without(&copied, -1), Comparison::Compacted),
            (copied.emptied(), Comparison::Compacted),
        ] {
            assert_eq!(compare(copied.header(), source.header()), expected, "{source:?}");
        }
        assert_eq!(compare(copied.emptied().header(), copied.header()), Comparison::Compacted);
    }

    #[test]
    fn producer_and_sequence_of_an_emptied_batch_are_compared() {
        let header = |id, epoch, sequence| {
            let builder = BatchBuilder::default().producer(ProducerId(id), ProducerEpoch(epoch), sequence);
            *build(builder, "a").emptied().header()
        };
        for other in [header(2, 1, 1), header(1, 2, 1), header(1, 1, 2)] {
            assert_eq!(compare(&header(1, 1, 1), &other), Comparison::Different);
        }
    }

    #[test]
    fn only_records_that_both_sides_kept_are_compared() {
        let copied = without(&batch(0, "a b c"), 0);
        for (source, expected) in [
            (batch(0, "a b c"), true),
            (without(&batch(0, "a b c"), 1), true),
            (batch(0, "a b c").emptied(), true),
            (without(&batch(0, "a b x"), 1), false),
        ] {
            assert_eq!(records_match(&copied, &source), Ok(expected));
            assert_eq!(records_match(&source, &copied), Ok(expected));
        }
    }
}
