//! One segment of a log: a file of batches, its two sparse indexes and its aborted index, named after the base offset.
//!
//! One atomic holds the end that is visible to readers: the byte position and the next offset. It advances only after the bytes
//! are written, so readers need no lock and never see a partial write.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU32, AtomicU64, Ordering};

use milena_protocol::records::{BatchHeader, RecordBatch};
use milena_protocol::{Offset, Records, Timestamp};
use milena_sync::Mutex;

use crate::aborted::{self, AbortedIndex};
use crate::disk::{Disk, DiskFile, Open, page_cache, remove_if_exists};
use crate::error::{Context, StorageError};
use crate::index::{Entry as _, Index, OffsetEntry, TimeEntry};
use crate::transactions::{Marker, ends_transaction};

mod checker;
mod health;
mod index_path;
mod indexer;
mod legacy;
pub(crate) mod scan;
mod seal;

pub(crate) use checker::Checker;
pub(crate) use health::Findings;
use health::Health;
pub(crate) use index_path::{IndexContext, IndexPath};
pub(crate) use indexer::Indexer;
use scan::HeaderWalk;

/// Marks that the largest timestamp has not been loaded yet.
const TIMESTAMP_UNREAD: i64 = i64::MIN;

/// A segment's files as found in the directory listing, with their sizes in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ListedSegment {
    pub(crate) base_offset: Offset,
    pub(crate) log_bytes: u64,
    pub(crate) index_bytes: Option<u64>,
    pub(crate) time_index_bytes: Option<u64>,
    pub(crate) aborted_index_bytes: Option<u64>,
}

/// The extensions of a segment's files, in removal order. The log file is first, because a crash must not leave batches without
/// their aborted index. Recovery removes indexes that have no log file.
pub(crate) const EXTENSIONS: [&str; 4] = ["log", "index", "timeindex", "txnindex"];

/// The end of a segment, as visible to readers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentEnd {
    /// The byte position after the last complete batch.
    pub(crate) position: u32,
    /// The offset after the last complete batch.
    pub(crate) offset: Offset,
}

/// A segment. One writer, any number of readers.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) base_offset: Offset,
    pub(crate) path: Arc<Path>,
    file: Arc<dyn DiskFile>,
    /// The upper 32 bits hold the end offset, relative to the base offset. The lower 32 bits hold the end position in bytes.
    end: AtomicU64,
    max_timestamp: AtomicI64,
    /// The position of the last checkpoint. Recovery after a crash does not read the bytes before it.
    checkpointed: AtomicU32,
    pub(crate) offsets: Index<OffsetEntry>,
    pub(crate) times: Index<TimeEntry>,
    pub(crate) aborted: AbortedIndex,
    pub(crate) health: Mutex<Health>,
}

impl Segment {
    /// Creates the files of an empty segment. If `suffix` is given, the file names keep it until the caller renames them.
    pub(crate) fn create(
        disk: &dyn Disk,
        dir: &Path,
        base_offset: Offset,
        suffix: Option<&str>,
    ) -> Result<Self, StorageError> {
        let name =
            |extension| segment_path(dir, base_offset, extension).with_added_extension(suffix.unwrap_or(""));
        let file = disk.open(&name("log"), Open::Create).context("create segment", &name("log"))?;
        let offsets = Index::open(disk, name(OffsetEntry::EXTENSION))?;
        let times = Index::open(disk, name(TimeEntry::EXTENSION))?;
        let mut segment = Self::new(base_offset, segment_path(dir, base_offset, "log"), file, offsets, times);
        if suffix.is_some() {
            segment.aborted = AbortedIndex::empty(name(aborted::EXTENSION));
        }
        Ok(segment)
    }

    /// Opens a segment from a directory listing. Its files are not accessed until they are used. A missing sparse index is
    /// created empty.
    pub(crate) fn listed(disk: &dyn Disk, dir: &Path, listed: &ListedSegment) -> Result<Self, StorageError> {
        let name = |extension| segment_path(dir, listed.base_offset, extension);
        let file = disk.open(&name("log"), Open::Listed).context("open segment", &name("log"))?;
        let offsets = match listed.index_bytes {
            Some(size) => Index::listed(disk, name(OffsetEntry::EXTENSION), size)?,
            None => Index::open(disk, name(OffsetEntry::EXTENSION))?,
        };
        let times = match listed.time_index_bytes {
            Some(size) => Index::listed(disk, name(TimeEntry::EXTENSION), size)?,
            None => Index::open(disk, name(TimeEntry::EXTENSION))?,
        };
        let mut segment = Self::new(listed.base_offset, name("log"), file, offsets, times);
        if let Some(size) = listed.aborted_index_bytes {
            segment.aborted = AbortedIndex::listed(disk, name(aborted::EXTENSION), size)?;
        }
        let health = segment.health.get_mut();
        (health.needs_seal_check, health.needs_size_check, health.needs_time_check) = (true, true, true);
        Ok(segment)
    }

    fn new(
        base_offset: Offset,
        path: PathBuf,
        file: Arc<dyn DiskFile>,
        mut offsets: Index<OffsetEntry>,
        mut times: Index<TimeEntry>,
    ) -> Self {
        let path = Arc::from(path);
        offsets.path = IndexPath::beside(&path, OffsetEntry::EXTENSION);
        times.path = IndexPath::beside(&path, TimeEntry::EXTENSION);
        let (end, max_timestamp) = (AtomicU64::new(0), AtomicI64::new(-1));
        let (checkpointed, aborted) =
            (AtomicU32::new(0), AbortedIndex::empty(IndexPath::beside(&path, aborted::EXTENSION)));
        Self {
            base_offset,
            path,
            file,
            end,
            max_timestamp,
            checkpointed,
            offsets,
            times,
            aborted,
            health: Mutex::default(),
        }
    }

    /// Updates the paths of a segment that was created with a suffix, after its files were renamed.
    pub(crate) fn renamed(mut self) -> Self {
        self.aborted.path = IndexPath::beside(&self.path, aborted::EXTENSION);
        self
    }

    pub(crate) fn end(&self) -> SegmentEnd {
        let packed = self.end.load(Ordering::Acquire);
        let offset = self.base_offset + i64::from((packed >> 32) as u32);
        SegmentEnd { position: packed as u32, offset }
    }

    pub(crate) fn set_end(&self, end: SegmentEnd) {
        let relative = u32::try_from(end.offset - self.base_offset).unwrap_or(u32::MAX);
        self.end.store(u64::from(relative) << 32 | u64::from(end.position), Ordering::Release);
    }

    /// The largest timestamp of the segment, -1 if there is none.
    pub(crate) fn max_timestamp(&self) -> Result<Timestamp, StorageError> {
        let known = self.max_timestamp.load(Ordering::Acquire);
        if known != TIMESTAMP_UNREAD {
            return Ok(Timestamp(known));
        }
        // The last time index entry of an inactive segment has the largest timestamp. If a concurrent append has set
        // `max_timestamp` in the meantime, keep the value from the append.
        let last = self.times.last()?.map_or(-1, |entry| entry.timestamp);
        let unread = (TIMESTAMP_UNREAD, Ordering::AcqRel, Ordering::Acquire);
        let known = self.max_timestamp.compare_exchange(unread.0, last, unread.1, unread.2);
        Ok(Timestamp(known.map_or_else(|newer| newer, |_| last)))
    }

    /// Marks the largest timestamp as not loaded, so that it is read from the time index on first use.
    pub(crate) fn defer_max_timestamp(&self) {
        self.max_timestamp.store(TIMESTAMP_UNREAD, Ordering::Release);
    }

    /// Bytes since the last checkpoint.
    pub(crate) fn unchecked_bytes(&self) -> u32 {
        self.end().position.saturating_sub(self.checkpointed.load(Ordering::Relaxed))
    }

    pub(crate) fn set_checkpointed(&self, position: u32) {
        self.checkpointed.store(position, Ordering::Relaxed);
    }

    pub(crate) fn set_max_timestamp(&self, timestamp: Timestamp) {
        self.max_timestamp.store(timestamp.0, Ordering::Release);
    }

    /// Writes bytes after the end. Readers do not see them before [`Segment::set_end`].
    pub(crate) fn write(&self, parts: &[&[u8]], position: u32) -> Result<(), StorageError> {
        self.file.write_all_at(parts, position.into()).context("append to", &self.path)
    }

    /// Truncates the file to the end that is visible to readers. Keeps the modification time, which a mirror uses as the time
    /// of the last append.
    pub(crate) fn truncate_to_end(&self) -> Result<(), StorageError> {
        let modified = self.modified();
        self.file.set_len(self.end().position.into()).context("truncate", &self.path)?;
        if let Some(at) = modified {
            // Only the owner of a file may set its time, and the log must work for other users too.
            self.set_modified(at).ok();
        }
        Ok(())
    }

    /// Truncates any bytes that a failed append left, because the file size of an inactive segment is used as its end.
    pub(crate) fn truncate_excess(&self) -> Result<(), StorageError> {
        if self.file_size()? > self.end().position.into() { self.truncate_to_end() } else { Ok(()) }
    }

    pub(crate) fn file_size(&self) -> Result<u64, StorageError> {
        self.file.len().context("get the size of", &self.path)
    }

    pub(crate) fn sync(&self) -> Result<(), StorageError> {
        self.file.sync().context("sync", &self.path)
    }

    /// Writes the buffered index entries, and syncs the batches and all indexes.
    pub(crate) fn sync_with_indexes(&self) -> Result<(), StorageError> {
        self.sync()?;
        self.offsets.sync()?;
        self.times.sync()?;
        self.aborted.sync()
    }

    /// Like [`Segment::read_batch`], and also checks the CRC.
    pub(crate) fn read_checked_batch(
        &self,
        position: u32,
        header: &BatchHeader,
    ) -> Result<RecordBatch, StorageError> {
        let batch = self.read_batch(position, header)?;
        batch.check_crc().map_err(|error| StorageError::corrupt(&self.path, position.into(), error))?;
        Ok(batch)
    }

    /// Reads the batch only if it is a transaction marker.
    pub(crate) fn marker_at(
        &self,
        position: u32,
        header: &BatchHeader,
    ) -> Result<Option<Marker>, StorageError> {
        let batch =
            ends_transaction(header).then(|| self.read_checked_batch(position, header)).transpose()?;
        Ok(batch.as_ref().and_then(Marker::from_batch))
    }

    /// Reads the batch at `position`, which has this header.
    pub(crate) fn read_batch(
        &self,
        position: u32,
        header: &BatchHeader,
    ) -> Result<RecordBatch, StorageError> {
        let corrupt =
            |reason: &dyn ToString| StorageError::corrupt(&self.path, position.into(), reason.to_string());
        if batch_size(header) > self.end().position.saturating_sub(position) {
            return Err(corrupt(&"batch is longer than its segment"));
        }
        let mut buffer = vec![0; header.size_bytes()];
        let read = self.read_at(&mut buffer, position.into())?;
        buffer.truncate(read);
        RecordBatch::take(&mut buffer.into()).map_err(|error| corrupt(&error))
    }

    pub(crate) fn set_modified(&self, at: Timestamp) -> Result<(), StorageError> {
        self.file.set_modified(at).context("set the modification time of", &self.path)
    }

    pub(crate) fn slice(&self, from: u32, to: u32) -> Result<Records, StorageError> {
        self.file.slice(from.into(), (to - from).into()).context("read", &self.path)
    }

    pub(crate) fn read_at(&self, buffer: &mut [u8], position: u64) -> Result<usize, StorageError> {
        if self.recent_from().is_some() {
            match page_cache::without_loading(|| self.file.read_at(buffer, position)) {
                Some(Err(error)) if error.kind() == std::io::ErrorKind::WouldBlock => self.forget_recent(),
                Some(read) => return read.context("read", &self.path),
                None => self.forget_recent(),
            }
        }
        self.file.read_at(buffer, position).context("read", &self.path)
    }

    /// Returns the file's modification time, or `None` on a disk without a clock.
    pub(crate) fn try_modified(&self) -> Result<Option<Timestamp>, StorageError> {
        self.file.modified().context("read the modification time of", &self.path)
    }

    /// Returns the file's modification time, if it is available.
    pub(crate) fn modified(&self) -> Option<Timestamp> {
        self.file.modified().ok().flatten()
    }

    /// Returns the largest record timestamp. If no record has a timestamp, returns the file's modification time, as Apache Kafka
    /// does.
    pub(crate) fn largest_timestamp(&self) -> Result<Option<Timestamp>, StorageError> {
        let timestamp = Some(self.max_timestamp()?).filter(|timestamp| timestamp.0 >= 0);
        Ok(timestamp.or_else(|| self.modified()))
    }

    /// Raises the largest timestamp to that of the batches, if it came from a time index that lacks its last entries.
    pub(crate) fn check_max_timestamp(self: &Arc<Self>) -> Result<(), StorageError> {
        if !self.health.lock().needs_time_check {
            return Ok(());
        }
        let (mut max, last) = (self.max_timestamp()?, self.times.last()?);
        let from = self.check_time_entry(last)?;
        let mut batches = Checker::near(self, from, self.end(), Arc::default())?;
        while let Some((_, header)) = batches.next(Offset(i64::MAX))? {
            max = max.max(header.max_timestamp);
        }
        self.max_timestamp.fetch_max(max.0, Ordering::AcqRel);
        self.health.lock().needs_time_check = false;
        Ok(())
    }

    /// Returns the offset of `entry` if its batch has its timestamp, and otherwise the base offset.
    pub(crate) fn check_time_entry(&self, entry: Option<TimeEntry>) -> Result<Offset, StorageError> {
        let Some(TimeEntry { timestamp, relative_offset }) = entry else { return Ok(self.base_offset) };
        let offset = self.base_offset + i64::from(relative_offset);
        let matches = self.find(offset, self.end())?.is_some_and(|(_, it)| it.max_timestamp.0 == timestamp);
        Ok(if matches { offset } else { self.base_offset })
    }

    /// Walks the batch headers from `position` to `end`.
    pub(crate) fn walk(&self, position: u32, end: u32) -> HeaderWalk<'_> {
        HeaderWalk::new(self, position, end)
    }

    /// Returns the position and header of the first batch before `end` whose last offset is at least `offset`.
    pub(crate) fn find(
        &self,
        offset: Offset,
        end: SegmentEnd,
    ) -> Result<Option<(u32, BatchHeader)>, StorageError> {
        if offset >= end.offset {
            return Ok(None);
        }
        let from = self.position_before(offset, end)?;
        for found in self.walk(from, end.position) {
            let (position, header) = found?;
            self.check_indexed(from, position, &header, offset)?;
            if header.last_offset() >= offset {
                return Ok(Some((position, header)));
            }
        }
        Ok(None)
    }

    /// Returns the position from which to search for `offset`. The index of a damaged segment is not used.
    pub(crate) fn position_before(&self, offset: Offset, end: SegmentEnd) -> Result<u32, StorageError> {
        if let Some(findings) = self.findings() {
            return Ok(findings
                .boundaries
                .iter()
                .rfind(|it| it.offset <= offset)
                .map_or(0, |it| it.position));
        }
        let relative = offset - self.base_offset;
        match self.offsets.last_where(|entry| i64::from(entry.relative_offset) < relative)? {
            Some(entry) if entry.position >= end.position => {
                Err(self.corrupt(end.position, "an indexed batch is missing"))
            }
            entry => Ok(entry.map_or(0, |it| it.position)),
        }
    }

    /// Fails if a search for `offset` begins with a later batch, because it would skip records.
    fn check_indexed(
        &self,
        from: u32,
        position: u32,
        header: &BatchHeader,
        offset: Offset,
    ) -> Result<(), StorageError> {
        if from > 0 && position == from && header.base_offset > offset && self.findings().is_none() {
            return Err(self.corrupt(position, "the batch does not match the offset index"));
        }
        Ok(())
    }

    pub(crate) fn corrupt(&self, position: u32, reason: impl ToString) -> StorageError {
        StorageError::corrupt(&self.path, position.into(), reason)
    }

    /// Returns the last batch boundary at or before position `limit`, searching from the batch at `from`.
    pub(crate) fn last_boundary(&self, from: u32, limit: u32, end: u32) -> Result<u32, StorageError> {
        let near = self.offsets.last_where(|entry| entry.position <= limit)?;
        let mut boundary = near.map_or(0, |entry| entry.position).max(from);
        for found in self.walk(boundary, end) {
            let (position, header) = found?;
            let next = position + batch_size(&header);
            if next > limit {
                break;
            }
            boundary = next;
        }
        Ok(boundary)
    }

    /// Returns the end that the segment would have without the batch that contains `offset` and all later batches.
    pub(crate) fn end_before(&self, offset: Offset) -> Result<SegmentEnd, StorageError> {
        let from = if self.findings().is_some() { 0 } else { self.position_before(offset, self.end())? };
        let mut end = SegmentEnd { position: 0, offset: self.base_offset };
        for found in self.walk(from, self.end().position) {
            let (position, header) = found?;
            if position > 0 && end.position == 0 && header.last_offset() >= offset {
                return Err(self.corrupt(position, "the batch does not match the offset index"));
            }
            if header.last_offset() >= offset {
                break;
            }
            end = SegmentEnd {
                position: position.saturating_add(batch_size(&header)),
                offset: header.next_offset(),
            };
        }
        Ok(end)
    }

    /// Durably removes everything from `end` on. The indexes are truncated after the log file, because recovery can repair the
    /// indexes if a crash interrupts this call.
    pub(crate) fn truncate(&self, end: SegmentEnd) -> Result<(), StorageError> {
        self.set_end(end);
        self.health.lock().on_truncate();
        // A damaged aborted index keeps its checksum, so that a reader still finds the damage.
        self.check_aborted()
            .and_then(|_| self.reseal_aborted(self.aborted.count_below(end.offset)?))
            .or_else(
                |error| if matches!(error, StorageError::Corrupt { .. }) { Ok(()) } else { Err(error) },
            )?;
        self.unseal_if_shorter()?;
        self.checkpointed.fetch_min(end.position, Ordering::Relaxed);
        self.truncate_to_end()?;
        self.sync()?;
        self.offsets.truncate(|entry| entry.position < end.position)?;
        self.times.truncate(|entry| i64::from(entry.relative_offset) < end.offset - self.base_offset)?;
        self.aborted.truncate(self.aborted.count_below(end.offset)?)?;
        self.aborted.sync()?;
        // The remaining records are durable, so no checkpoint would seal them.
        self.renew_seal(None)
    }

    /// Returns the paths of the files, in the order of [`EXTENSIONS`].
    pub(crate) fn paths(&self) -> impl Iterator<Item = PathBuf> {
        let has_file = |extension: &&str| *extension != aborted::EXTENSION || self.aborted.has_file();
        EXTENSIONS.into_iter().filter(has_file).map(|it| self.path.with_extension(it))
    }

    /// Removes the files. Readers that hold the segment can continue to read it.
    pub(crate) fn remove(&self, disk: &dyn Disk) -> Result<(), StorageError> {
        remove_files(disk, &self.path)
    }
}

/// Removes the files of the segment whose log file is `path`. Missing files are ignored.
pub(crate) fn remove_files(disk: &dyn Disk, path: &Path) -> Result<(), StorageError> {
    EXTENSIONS.iter().try_for_each(|extension| remove_if_exists(disk, &path.with_extension(extension)))
}

/// Returns the size of a batch, which never exceeds the 2 GiB limit of a segment.
pub(crate) fn batch_size(header: &BatchHeader) -> u32 {
    u32::try_from(header.size_bytes()).unwrap_or(u32::MAX)
}

/// Returns `<dir>/<base offset, 20 digits>.<extension>`.
pub(crate) fn segment_path(dir: &Path, base_offset: Offset, extension: &str) -> PathBuf {
    dir.join(format!("{:020}.{extension}", base_offset.0))
}

/// Parses the base offset from a file name such as `00000000000000000042.log`, if the name has this extension.
pub(crate) fn parse_base_offset(name: &str, extension: &str) -> Option<Offset> {
    let digits = name.strip_suffix(extension)?.strip_suffix('.')?;
    let is_offset = digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_offset.then(|| digits.parse().ok().map(Offset)).flatten()
}
