//! Decides which batches of a segment get entries in its sparse indexes. Appends, recovery and the cleaner share it.

use milena_protocol::records::BatchHeader;
use milena_protocol::{Offset, Timestamp};

use super::{Segment, SegmentEnd, batch_size};
use crate::error::StorageError;
use crate::index::{OffsetEntry, TimeEntry};

/// The indexing state of the segment that is being written. New entries are buffered in memory, so indexing cannot fail.
#[derive(Debug)]
pub(crate) struct Indexer {
    /// Bytes since the last entry of the offset index.
    unindexed_bytes: u32,
    max_timestamp: Timestamp,
    /// The last offset of the batch with the largest timestamp.
    offset_of_max_timestamp: Offset,
    /// The timestamp of the last entry of the time index.
    indexed_timestamp: Timestamp,
    /// The largest timestamp of the first batch.
    pub(crate) first_timestamp: Option<Timestamp>,
}

impl Default for Indexer {
    fn default() -> Self {
        Self {
            unindexed_bytes: 0,
            max_timestamp: Timestamp::NONE,
            offset_of_max_timestamp: Offset::NONE,
            indexed_timestamp: Timestamp::NONE,
            first_timestamp: None,
        }
    }
}

impl Indexer {
    /// Restores the indexer from the last index entries of a segment with `size` bytes.
    pub(crate) fn at_last_entry(segment: &Segment, size: u32) -> Result<Self, StorageError> {
        let first = segment.walk(0, size).next().transpose()?;
        let mut indexer =
            Self { first_timestamp: first.map(|(_, header)| header.max_timestamp), ..Self::default() };
        if let Some(entry) = segment.times.last()? {
            indexer.max_timestamp = Timestamp(entry.timestamp);
            indexer.indexed_timestamp = indexer.max_timestamp;
            indexer.offset_of_max_timestamp = segment.base_offset + i64::from(entry.relative_offset);
        }
        Ok(indexer)
    }

    /// Restores the indexer at the end of a segment, which must have complete batches up to `size`. Also returns that end.
    pub(crate) fn at_end(segment: &Segment, size: u32) -> Result<(Self, SegmentEnd), StorageError> {
        let corrupt =
            |position: u32, reason| Err(StorageError::corrupt(&segment.path, position.into(), reason));
        let mut indexer = Self::at_last_entry(segment, size)?;
        let indexed = segment.offsets.last()?.map_or(0, |entry| entry.position);
        if indexed > size {
            return corrupt(size, "indexed batch is missing");
        }
        let mut end = SegmentEnd { position: 0, offset: segment.base_offset };
        for found in segment.walk(indexed, size) {
            let (position, header) = found?;
            indexer.add_timestamp(&header);
            end = SegmentEnd {
                position: position.saturating_add(batch_size(&header)),
                offset: header.next_offset(),
            };
        }
        if end.position != size {
            return corrupt(end.position, "last batch is incomplete");
        }
        indexer.unindexed_bytes = size - indexed;
        segment.set_max_timestamp(indexer.max_timestamp);
        Ok((indexer, end))
    }

    /// Indexes the batch at `position`. The header contains the offsets assigned in the log.
    pub(crate) fn add(
        &mut self,
        segment: &Segment,
        position: u32,
        header: &BatchHeader,
        interval_bytes: u32,
    ) {
        self.first_timestamp.get_or_insert(header.max_timestamp);
        self.add_timestamp(header);
        segment.set_max_timestamp(self.max_timestamp);
        if self.unindexed_bytes > interval_bytes {
            if let Some(relative_offset) = relative(segment, header.last_offset()) {
                segment.offsets.push(OffsetEntry { relative_offset, position });
            }
            self.index_time(segment);
            self.unindexed_bytes = 0;
        }
        self.unindexed_bytes = self.unindexed_bytes.saturating_add(batch_size(header));
    }

    /// Adds the largest timestamp to the time index. The last entry of an inactive segment must contain that timestamp.
    pub(crate) fn index_time(&mut self, segment: &Segment) {
        debug_assert!(
            self.indexed_timestamp <= self.max_timestamp,
            "the largest timestamp does not decrease"
        );
        if self.max_timestamp > self.indexed_timestamp
            && let Some(relative_offset) = relative(segment, self.offset_of_max_timestamp)
        {
            segment.times.push(TimeEntry { timestamp: self.max_timestamp.0, relative_offset });
            self.indexed_timestamp = self.max_timestamp;
        }
    }

    fn add_timestamp(&mut self, header: &BatchHeader) {
        if header.max_timestamp > self.max_timestamp {
            (self.max_timestamp, self.offset_of_max_timestamp) = (header.max_timestamp, header.last_offset());
        }
    }
}

fn relative(segment: &Segment, offset: Offset) -> Option<u32> {
    u32::try_from(offset - segment.base_offset).ok()
}
