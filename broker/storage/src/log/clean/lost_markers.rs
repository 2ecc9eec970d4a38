//! Finds the transaction markers that were among lost offsets. Without its marker, a transaction would get the outcome of its
//! producer's next one.
//!
//! | the transaction | marker |
//! |---|---|
//! | is in the aborted index | abort, at its offset |
//! | is still open at the end of the segment, or the next marker of its producer commits | none |
//! | is not in an aborted index that is proven whole | commit |
//! | otherwise | abort, because consumers must never get aborted records |

use std::collections::BTreeMap;
use std::ops::Range;

use milena_protocol::records::{ControlRecordType, batches};
use milena_protocol::{Offset, ProducerId};

use super::STEP_BYTES;
use crate::error::StorageError;
use crate::log::Log;
use crate::log::replay::end_of;
use crate::segment::Segment;
use crate::transactions::{Marker, OpenTransactions};

/// `open` has the transactions at the start of `lost`, which is in `segment`.
pub(super) fn find(
    log: &Log,
    segment: &Segment,
    lost: &Range<Offset>,
    open: &OpenTransactions,
) -> Result<BTreeMap<Offset, (ProducerId, ControlRecordType)>, StorageError> {
    let (end, mut aborted) = (end_of(&log.segments.load_full(), segment).offset, Vec::new());
    let is_whole = unless_damaged(segment.aborted.collect(lost.start, end, &mut aborted))?.is_some()
        && unless_damaged(segment.has_all_aborts(lost.end))? == Some(true);
    let in_hole = aborted.iter().filter(|it| lost.contains(&it.last_offset));
    let mut markers: BTreeMap<_, _> =
        in_hole.map(|it| (it.last_offset, (it.producer_id, ControlRecordType::Abort))).collect();
    let at_end = unless_damaged(log.open_transactions_at(end))?;
    let mut ended: BTreeMap<_, _> = open.iter().collect();
    ended.retain(|producer, first| {
        at_end.as_ref().is_none_or(|it| it.first_offset(*producer) != Some(*first))
            && !aborted.iter().any(|it| (it.producer_id, it.first_offset) == (*producer, *first))
    });
    let kind =
        if is_whole && at_end.is_some() { ControlRecordType::Commit } else { ControlRecordType::Abort };
    remove_committed_later(log, lost.end..end, &mut ended, &markers)?;
    let free: Vec<_> = (lost.start.0..lost.end.0)
        .map(Offset)
        .filter(|it| !markers.contains_key(it))
        .take(ended.len())
        .collect();
    markers.extend(free.into_iter().zip(ended.into_keys().map(|producer| (producer, kind))));
    Ok(markers)
}

/// Removes the producers whose next marker in `offsets` commits their transaction anyway.
fn remove_committed_later(
    log: &Log,
    mut offsets: Range<Offset>,
    ended: &mut BTreeMap<ProducerId, Offset>,
    restored: &BTreeMap<Offset, (ProducerId, ControlRecordType)>,
) -> Result<(), StorageError> {
    let mut undecided: Vec<_> =
        ended.keys().copied().filter(|id| restored.values().all(|it| it.0 != *id)).collect();
    while !undecided.is_empty() && !offsets.is_empty() {
        let Some(bytes) = unless_damaged(log.copy(offsets.clone(), STEP_BYTES))?.filter(|it| !it.is_empty())
        else {
            break;
        };
        for batch in batches(bytes) {
            let batch = batch.map_err(|error| StorageError::corrupt(&log.dir, 0, error))?;
            let producer = batch.header().producer_id;
            offsets.start = batch.header().next_offset();
            if let Some(marker) = Marker::from_batch(&batch).filter(|_| undecided.contains(&producer)) {
                undecided.retain(|it| *it != producer);
                ended.retain(|it, _| marker.is_abort || *it != producer);
            }
        }
    }
    Ok(())
}

fn unless_damaged<T>(result: Result<T, StorageError>) -> Result<Option<T>, StorageError> {
    match result {
        Err(error) if error.is_damage() => Ok(None),
        result => result.map(Some),
    }
}
