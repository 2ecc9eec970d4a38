//! Validates the offsets of a source's batches, and adds padding: empty batches without a producer or a timestamp. Each takes one
//! offset that the source's log does not have. Consumers skip them, as they skip the empty batches of a compacted log.
//!
//! | padding is | because |
//! |---|---|
//! | at the log end, if an epoch begins with a gap | a follower would keep its records of an older epoch inside the gap |
//! | after each [`GROUP_OFFSETS_MAX`] offsets of a gap | recovery treats a gap between two segments as damage |
//! | before the requested end | the log end offset is the end of the last batch |

use milena_protocol::Offset;
use milena_protocol::records::{BatchBuilder, BatchHeader, RecordBatch};

use crate::replica::partition::follow::GROUP_OFFSETS_MAX;

/// Maximum number of offsets between the log end and a batch of the next append. It limits the segments that one append creates.
pub(crate) const GAP_OFFSETS_MAX: i64 = 1 << 42;
/// Maximum offset from a source. It leaves enough offsets for local records.
pub(super) const OFFSET_MAX: Offset = Offset(1 << 62);

/// The state of the log before an append.
#[derive(Debug, Clone, Copy)]
pub(super) struct Position {
    pub(super) end: Offset,
    /// True if the log starts at `end`. That offset may then be inside the first batch.
    pub(super) is_empty: bool,
    /// True if the leader has not appended in its epoch yet.
    pub(super) begins_epoch: bool,
}

/// Returns the batches to append, or `None` if their offsets overlap or exceed a limit.
pub(super) fn pad(
    position: Position,
    mut batches: Vec<RecordBatch>,
    skip_to: Option<Offset>,
) -> Option<Vec<RecordBatch>> {
    let last_end = batches.last().map_or(position.end, |last| last.header().next_offset());
    batches.extend(skip_to.filter(|end| *end > last_end).map(|end| padding_at(end + -1)));
    let base_max = (position.end + GAP_OFFSETS_MAX).min(OFFSET_MAX);
    let (mut end, mut padded) = (position.end, Vec::with_capacity(batches.len()));
    for batch in batches {
        let (header, is_first) = (*batch.header(), padded.is_empty());
        let base_min = if is_first && position.is_empty { Offset::ZERO } else { end };
        let is_valid = (base_min..=base_max).contains(&header.base_offset)
            && (0..GROUP_OFFSETS_MAX).contains(&i64::from(header.last_offset_delta))
            && header.next_offset() > end;
        if !is_valid {
            return None;
        }
        if is_first && position.begins_epoch && header.base_offset > end {
            padded.push(padding_at(end));
            end += 1;
        }
        while header.base_offset - end > GROUP_OFFSETS_MAX {
            padded.push(padding_at(end + GROUP_OFFSETS_MAX));
            end += GROUP_OFFSETS_MAX + 1;
        }
        debug_assert!(end <= header.base_offset || is_first && position.is_empty, "batches are disjoint");
        padded.push(batch);
        end = header.next_offset();
    }
    Some(padded)
}

pub(crate) fn is_padding(header: &BatchHeader) -> bool {
    header.count == 0 && !header.has_producer_id()
}

fn padding_at(offset: Offset) -> RecordBatch {
    BatchBuilder::new(offset).build()
}

#[cfg(test)]
mod tests {
    use milena_protocol::Timestamp;
    use milena_protocol::records::NewRecord;

    use super::*;

    #[test]
    fn padding_equals_a_batch_that_compaction_has_emptied() {
        let mut batch = BatchBuilder::new(Offset(5));
        batch.push(NewRecord { timestamp: Timestamp::NONE, ..NewRecord::default() });
        assert_eq!(padding_at(Offset(5)).bytes(), batch.build().emptied().bytes());
    }
}
