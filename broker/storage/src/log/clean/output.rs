//! The output segment of a compaction. Its files have the suffix `.cleaned` until the swap.

use milena_protocol::records::BatchHeader;
use milena_protocol::{Offset, Timestamp};

use super::SegmentGroup;
use crate::aborted::AbortedTransaction;
use crate::disk::remove_if_exists;
use crate::error::{Context, StorageError};
use crate::log::{Log, LogConfig};
use crate::segment::{EXTENSIONS, Indexer, Segment, SegmentEnd, segment_path};

/// The suffix of the files of a segment that is being written.
pub(super) const CLEANED: &str = "cleaned";
/// The output leaves one byte free for this many of its own.
const BYTES_PER_FREE_BYTE: u64 = 4;

/// A new segment that holds the retained batches of a group of segments.
#[derive(Debug)]
pub struct CleanedSegment {
    pub(super) group: SegmentGroup,
    pub(super) segment: Segment,
    indexer: Indexer,
    config: LogConfig,
    /// Copies of the batches that are not written yet. They are copied because a slice of a batch would keep the whole read
    /// buffer in memory.
    buffer: Vec<u8>,
    written_bytes: u32,
}

impl Log {
    /// Creates the segment for the remaining batches of `group`. Before beginning another segment, the caller must either pass
    /// this segment to [`Log::swap`] or pass the group to [`Log::discard`].
    ///
    /// # Errors
    /// Disk errors. The change is undone or the log is closed.
    pub fn begin_cleaned(&self, group: &SegmentGroup) -> Result<CleanedSegment, StorageError> {
        self.begin_cleaned_at(group, group.base_offset())
    }

    pub(super) fn begin_cleaned_at(
        &self,
        group: &SegmentGroup,
        base_offset: Offset,
    ) -> Result<CleanedSegment, StorageError> {
        if self.is_low_on_space(group.size_bytes()) {
            self.sweep_now()?;
        }
        let config = self.lock_to_change()?.config;
        let created = self.close_unless_transient(|| {
            let segment = Segment::create(&*self.disk, &self.dir, base_offset, Some(CLEANED))?;
            if group.segments.iter().any(|segment| segment.aborted.len() > 0) {
                segment.aborted.create(&*self.disk)?;
            }
            Ok(segment)
        });
        if created.as_ref().is_err_and(StorageError::is_transient) {
            self.discard_at(base_offset)?;
        }
        let (indexer, buffer) = (Indexer::default(), Vec::new());
        Ok(CleanedSegment {
            group: group.clone(),
            segment: created?,
            indexer,
            config,
            buffer,
            written_bytes: 0,
        })
    }

    /// Removes the files of a cleaning that ended early.
    ///
    /// # Errors
    /// Disk errors, which close the log. The log cannot continue with a leftover `.cleaned` file: after a crash, recovery would
    /// take that file as a sign that a later swap was incomplete, and would partly undo that swap.
    pub fn discard(&self, group: &SegmentGroup) -> Result<(), StorageError> {
        self.discard_at(group.base_offset())
    }

    pub(super) fn discard_at(&self, base_offset: Offset) -> Result<(), StorageError> {
        self.check_open()?;
        let path = |extension| segment_path(&self.dir, base_offset, extension).with_added_extension(CLEANED);
        self.or_close(|| EXTENSIONS.into_iter().try_for_each(|it| remove_if_exists(&*self.disk, &path(it))))
    }
}

impl CleanedSegment {
    /// Returns the size after compaction and the size before it, in bytes.
    pub fn sizes(&self) -> (u64, u64) {
        (self.written_bytes.into(), self.group.size_bytes())
    }

    /// Returns true if `bytes` more would exceed both `segment.bytes` and the old size.
    pub(super) fn is_full(&self, bytes: usize) -> bool {
        let size = self.written_bytes as usize + self.buffer.len();
        size > 0 && (size + bytes) as u64 > self.group.size_bytes().max(self.config.segment_bytes.into())
    }

    pub(super) fn push(&mut self, header: &BatchHeader, bytes: &[u8]) -> Result<(), StorageError> {
        let position = self.written_bytes as usize + self.buffer.len();
        if i32::try_from(position + bytes.len()).is_err() {
            return Err(std::io::Error::from(std::io::ErrorKind::FileTooLarge))
                .context("write", &self.segment.path);
        }
        self.indexer.add(&self.segment, position as u32, header, self.config.index_interval_bytes);
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    pub(super) fn push_aborted(
        &mut self,
        log: &Log,
        aborted: AbortedTransaction,
    ) -> Result<(), StorageError> {
        self.segment.aborted.append(&*log.disk, aborted)
    }

    pub(super) fn write(&mut self, log: &Log) -> Result<(), StorageError> {
        log.check_space(self.buffer.len() as u64, u64::from(self.written_bytes) / BYTES_PER_FREE_BYTE)?;
        self.segment.write(&[&self.buffer], self.written_bytes)?;
        self.written_bytes += self.buffer.len() as u32;
        self.buffer.clear();
        self.segment.offsets.write_if_full()?;
        self.segment.times.write_if_full()
    }

    /// Makes the segment durable. It gets the modification time of the newest segment of its group.
    pub(super) fn finish(&mut self, log: &Log, modified: Option<Timestamp>) -> Result<(), StorageError> {
        self.write(log)?;
        self.indexer.index_time(&self.segment);
        self.segment.set_end(SegmentEnd { position: self.written_bytes, offset: self.group.end });
        self.segment.renew_seal(Some(self.group.end))?;
        self.segment.sync_with_indexes()?;
        modified.map_or(Ok(()), |at| self.segment.set_modified(at))
    }
}
