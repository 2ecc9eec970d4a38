//! The sparse indexes of a segment: sorted fixed-size entries in Kafka's format.
//!
//! | file | entry |
//! |---|---|
//! | `.index` | 4 bytes relative offset of a batch's last record, 4 bytes position of the batch |
//! | `.timeindex` | 8 bytes largest timestamp so far, 4 bytes relative offset of the last record of its batch |
//!
//! New entries are buffered in memory and written in groups of [`TAIL_ENTRIES_MAX`]. After a crash, segment recovery rebuilds the
//! entries that were not written. Lookups read the file with `pread`, so an idle index uses no memory. The internal lock only
//! guards the buffer and is never held during I/O.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use milena_sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::disk::{Disk, DiskFile, Open};
use crate::error::{Context, StorageError};
use crate::segment::{IndexContext as _, IndexPath};

/// Maximum number of entries buffered in memory.
const TAIL_ENTRIES_MAX: usize = 128;
/// When at most this many candidate entries remain, a binary search reads all of them in one block.
const BLOCK_ENTRIES: u32 = 256;

/// One entry of an index.
pub(crate) trait Entry: Copy + std::fmt::Debug + Send + Sync {
    /// Bytes on disk.
    const SIZE: usize;
    /// The file name extension.
    const EXTENSION: &'static str;
    fn decode(bytes: &[u8]) -> Option<Self>;
    fn encode(&self, out: &mut Vec<u8>);
    /// Returns whether this entry may come after `before`.
    fn follows(&self, before: &Self) -> bool;
}

/// The position of a batch in the segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OffsetEntry {
    /// The relative offset of the batch's last record.
    pub(crate) relative_offset: u32,
    pub(crate) position: u32,
}

impl Entry for OffsetEntry {
    const SIZE: usize = 8;
    const EXTENSION: &'static str = "index";

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (offset, rest) = bytes.split_first_chunk()?;
        let position = u32::from_be_bytes(*rest.first_chunk()?);
        Some(Self { relative_offset: u32::from_be_bytes(*offset), position })
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.relative_offset.to_be_bytes());
        out.extend_from_slice(&self.position.to_be_bytes());
    }

    fn follows(&self, before: &Self) -> bool {
        self.relative_offset > before.relative_offset && self.position > before.position
    }
}

/// No record before `relative_offset` has a timestamp greater than `timestamp`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TimeEntry {
    pub(crate) timestamp: i64,
    pub(crate) relative_offset: u32,
}

impl Entry for TimeEntry {
    const SIZE: usize = 12;
    const EXTENSION: &'static str = "timeindex";

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (timestamp, rest) = bytes.split_first_chunk()?;
        let relative_offset = u32::from_be_bytes(*rest.first_chunk()?);
        Some(Self { timestamp: i64::from_be_bytes(*timestamp), relative_offset })
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.timestamp.to_be_bytes());
        out.extend_from_slice(&self.relative_offset.to_be_bytes());
    }

    fn follows(&self, before: &Self) -> bool {
        self.timestamp > before.timestamp && self.relative_offset >= before.relative_offset
    }
}

/// An index file, and the newest entries that are still buffered in memory. It allows one writer and any number of readers.
#[derive(Debug)]
pub(crate) struct Index<E> {
    pub(crate) path: IndexPath,
    file: Arc<dyn DiskFile>,
    tail: RwLock<Tail<E>>,
    /// The number of matching entries at the last lookup in the file. A sequential reader continues near it.
    last_count: AtomicU32,
}

#[derive(Debug)]
struct Tail<E> {
    /// The number of entries in the file.
    written: u32,
    /// The entries that are not written yet.
    entries: Vec<E>,
    /// True if `entries` has some below the recovery point. Recovery trusts those, so their write must be whole and synced.
    must_sync: bool,
}

impl<E: Entry> Index<E> {
    /// Opens the index at `path`, or creates an empty one. A partial entry at the end is ignored.
    pub(crate) fn open(disk: &dyn Disk, path: PathBuf) -> Result<Self, StorageError> {
        let file = disk.open(&path, Open::Create).context("open index", &path)?;
        let size = file.len().context("get the size of index", &path)?;
        Self::new(path, file, size)
    }

    /// Opens an index of `size` bytes from a directory listing. The file is not accessed until it is used.
    pub(crate) fn listed(disk: &dyn Disk, path: PathBuf, size: u64) -> Result<Self, StorageError> {
        let file = disk.open(&path, Open::Listed).context("open index", &path)?;
        Self::new(path, file, size)
    }

    fn new(path: PathBuf, file: Arc<dyn DiskFile>, size: u64) -> Result<Self, StorageError> {
        let written = u32::try_from(size / E::SIZE as u64)
            .map_err(|_| StorageError::corrupt(&path, 0, "too many entries"))?;
        Ok(Self {
            path: path.into(),
            file,
            tail: RwLock::new(Tail { written, entries: Vec::new(), must_sync: false }),
            last_count: AtomicU32::new(0),
        })
    }

    pub(crate) fn len(&self) -> usize {
        let tail = self.read_tail();
        tail.written as usize + tail.entries.len()
    }

    /// Adds an entry in memory. It must sort after the last one.
    pub(crate) fn push(&self, entry: E) {
        self.write_tail().entries.push(entry);
    }

    /// Writes the buffered entries once there are [`TAIL_ENTRIES_MAX`] of them.
    pub(crate) fn write_if_full(&self) -> Result<(), StorageError> {
        let is_full = self.read_tail().entries.len() >= TAIL_ENTRIES_MAX;
        if is_full { self.write() } else { Ok(()) }
    }

    /// Writes the buffered entries to the file.
    pub(crate) fn write(&self) -> Result<(), StorageError> {
        let (position, bytes, count) = {
            let tail = self.read_tail();
            let mut bytes = Vec::with_capacity(tail.entries.len() * E::SIZE);
            tail.entries.iter().for_each(|entry| entry.encode(&mut bytes));
            (u64::from(tail.written) * E::SIZE as u64, bytes, tail.entries.len())
        };
        if count == 0 {
            return Ok(());
        }
        let written = self.file.write_all_at(&[&bytes], position).index_context("write index", &self.path);
        let must_sync = self.read_tail().must_sync;
        match written {
            Ok(()) if must_sync => self.sync_written()?,
            Err(error) if must_sync => return self.truncate_excess().and(Err(error)),
            written => written?,
        }
        let mut tail = self.write_tail();
        tail.must_sync = false;
        debug_assert_eq!(u64::from(tail.written) * E::SIZE as u64, position, "an index has one writer");
        tail.entries.drain(..count);
        tail.entries.shrink_to(TAIL_ENTRIES_MAX);
        tail.written += u32::try_from(count).unwrap_or(u32::MAX);
        Ok(())
    }

    /// Writes the buffered entries, truncates any excess bytes, and syncs the file.
    pub(crate) fn sync(&self) -> Result<(), StorageError> {
        self.write()?;
        self.truncate_excess()?;
        self.sync_written()
    }

    /// Undoes a failed [`Index::sync`]. The next write of the buffered entries also syncs them.
    pub(crate) fn postpone_sync(&self) -> Result<(), StorageError> {
        self.write_tail().must_sync = true;
        self.truncate_excess()
    }

    /// Truncates any bytes that a failed write left after the last entry.
    pub(crate) fn truncate_excess(&self) -> Result<(), StorageError> {
        let length = u64::from(self.read_tail().written) * E::SIZE as u64;
        if self.file.len().index_context("get the size of index", &self.path)? != length {
            self.file.set_len(length).index_context("truncate index", &self.path)?;
        }
        Ok(())
    }

    /// Syncs the entries that are already in the file. Concurrent writes are allowed.
    pub(crate) fn sync_written(&self) -> Result<(), StorageError> {
        self.file.sync().index_context("sync index", &self.path)
    }

    /// Truncates the index at the first entry for which `keep` is false. `keep` must also be false for all later entries.
    pub(crate) fn truncate(&self, keep: impl Fn(&E) -> bool) -> Result<(), StorageError> {
        self.write_tail().entries.retain(&keep);
        let retained = self.prefix_len(&keep)?;
        self.truncate_to_len(retained)
    }

    /// Truncates the index at the first entry that fails `keep` or is out of order, and returns the last remaining entry. Use it
    /// after a crash, when the file may be damaged and a binary search would be unreliable.
    pub(crate) fn truncate_to_valid(&self, keep: impl Fn(&E) -> bool) -> Result<Option<E>, StorageError> {
        let written = self.read_tail().written;
        let (mut retained, mut last): (u32, Option<E>) = (0, None);
        'blocks: while retained < written {
            let block = self.read(retained, BLOCK_ENTRIES.min(written - retained))?;
            if block.is_empty() {
                break;
            }
            for entry in block {
                if !keep(&entry) || last.is_some_and(|last| !entry.follows(&last)) {
                    break 'blocks;
                }
                (retained, last) = (retained + 1, Some(entry));
            }
        }
        self.truncate_to_len(retained)?;
        Ok(last)
    }

    /// Truncates the file to the given number of entries.
    fn truncate_to_len(&self, retained: u32) -> Result<(), StorageError> {
        if self.read_tail().written > retained {
            self.file
                .set_len(u64::from(retained) * E::SIZE as u64)
                .index_context("truncate index", &self.path)?;
            self.write_tail().written = retained;
        }
        Ok(())
    }

    /// Returns all entries. Fails if there are more than `count_max`, or if some are missing or out of order.
    pub(crate) fn entries(&self, count_max: usize) -> Result<Vec<E>, StorageError> {
        let stored = self.file.len().index_context("get the size of index", &self.path)? / E::SIZE as u64;
        let (written, buffered) = {
            let tail = self.read_tail();
            (tail.written, tail.entries.clone())
        };
        let mut entries = if written as usize > count_max { Vec::new() } else { self.read(0, written)? };
        if entries.len() != written as usize
            || buffered.is_empty() && stored > written.into()
            || !entries.is_sorted_by(|a, b| b.follows(a))
        {
            return Err(StorageError::corrupt(&self.path.full(), 0, "the index has the wrong size or order"));
        }
        entries.extend(buffered);
        Ok(entries)
    }

    pub(crate) fn last(&self) -> Result<Option<E>, StorageError> {
        self.last_where(|_| true)
    }

    /// Returns the last entry that satisfies `matches`. This is a binary search, so all matching entries must come before all
    /// other entries.
    pub(crate) fn last_where(&self, matches: impl Fn(&E) -> bool) -> Result<Option<E>, StorageError> {
        {
            let tail = self.read_tail();
            let count = tail.entries.partition_point(&matches);
            if let Some(entry) = count.checked_sub(1).and_then(|index| tail.entries.get(index)) {
                return Ok(Some(*entry));
            }
        }
        if let Some(entry) = self.near_last_lookup(&matches)? {
            return Ok(Some(entry));
        }
        let count = self.prefix_len(&matches)?;
        self.last_count.store(count, Ordering::Relaxed);
        match count {
            0 => Ok(None),
            count => self.read(count - 1, 1).map(|entries| entries.first().copied()),
        }
    }

    /// Returns the last entry of the file that satisfies `matches`, if one read near the previous result finds it.
    fn near_last_lookup(&self, matches: &impl Fn(&E) -> bool) -> Result<Option<E>, StorageError> {
        let (written, last_count) = (self.read_tail().written, self.last_count.load(Ordering::Relaxed));
        if !(1..=written).contains(&last_count) {
            return Ok(None);
        }
        // A read begins at the entry before the one at which the previous read has ended.
        let first = last_count.saturating_sub(2);
        let block = self.read(first, BLOCK_ENTRIES.min(written - first))?;
        let count = block.partition_point(matches);
        if count == 0 || count == block.len() && first + (count as u32) < written {
            return Ok(None);
        }
        self.last_count.store(first + count as u32, Ordering::Relaxed);
        Ok(Some(block[count - 1]))
    }

    /// Returns the number of entries in the file that satisfy `matches`.
    fn prefix_len(&self, matches: &impl Fn(&E) -> bool) -> Result<u32, StorageError> {
        let (mut low, mut high) = (0, self.read_tail().written);
        // Most lookups are near the end, so probe there first.
        if high > BLOCK_ENTRIES {
            let probe = high - BLOCK_ENTRIES;
            if self.matches_at(probe, matches)? { low = probe + 1 } else { high = probe }
        }
        while high - low > BLOCK_ENTRIES {
            let middle = low + (high - low) / 2;
            if self.matches_at(middle, matches)? { low = middle + 1 } else { high = middle }
        }
        let block = self.read(low, high - low)?;
        Ok(low + u32::try_from(block.partition_point(matches)).unwrap_or(0))
    }

    fn matches_at(&self, index: u32, matches: &impl Fn(&E) -> bool) -> Result<bool, StorageError> {
        Ok(self.read(index, 1)?.first().is_some_and(matches))
    }

    fn read(&self, first: u32, count: u32) -> Result<Vec<E>, StorageError> {
        if count == 0 {
            return Ok(Vec::new());
        }
        let mut bytes = vec![0; count as usize * E::SIZE];
        let position = u64::from(first) * E::SIZE as u64;
        let read = self.file.read_at(&mut bytes, position).index_context("read index", &self.path)?;
        let mut entries = Vec::with_capacity(count as usize);
        entries.extend(bytes[..read].chunks_exact(E::SIZE).filter_map(E::decode));
        Ok(entries)
    }

    fn read_tail(&self) -> RwLockReadGuard<'_, Tail<E>> {
        self.tail.read()
    }

    fn write_tail(&self) -> RwLockWriteGuard<'_, Tail<E>> {
        self.tail.write()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::disk::MemDisk;

    fn mk_index(disk: &MemDisk, entries: u32) -> Index<OffsetEntry> {
        disk.create_dir_all(Path::new("/log")).unwrap();
        let index = Index::open(disk, "/log/0.index".into()).unwrap();
        for entry in 0..entries {
            index.push(OffsetEntry { relative_offset: entry * 10, position: entry * 100 });
            index.write_if_full().unwrap();
        }
        index
    }

    #[test]
    fn search_finds_the_last_entry_at_or_before_a_key() {
        for count in [0, 1, 100, 128, 500, 5_000] {
            let index = mk_index(&MemDisk::new(), count);
            let targets = (0..count * 10 + 20).step_by(7);
            let jumps = targets.clone().take(500).map(|it| it * 367 % (count * 10 + 20));
            for target in targets.clone().chain(targets.rev().take(500)).chain(jumps) {
                let expected = (count > 0).then(|| (target / 10).min(count - 1) * 100);
                let found = index.last_where(|entry| entry.relative_offset <= target).unwrap();
                assert_eq!(found.map(|entry| entry.position), expected, "{target} of {count}");
            }
        }
    }

    #[test]
    fn lookup_near_the_previous_one_reads_one_block() {
        let disk = MemDisk::new();
        let index = mk_index(&disk, 5_000);
        let find = |position| index.last_where(|entry| entry.position <= position).unwrap().unwrap().position;
        find(100_000);
        let before = disk.bytes_read();
        assert_eq!([99_900, 110_000].map(find), [99_900, 110_000]);
        assert_eq!(disk.bytes_read() - before, 2 * u64::from(BLOCK_ENTRIES) * OffsetEntry::SIZE as u64);
        index.truncate(|entry| entry.position <= 500).unwrap();
        assert_eq!(find(110_000), 500);
    }

    #[test]
    fn written_entries_are_there_when_opened_again() {
        let disk = MemDisk::new();
        mk_index(&disk, 300).sync().unwrap();
        let index = Index::<OffsetEntry>::open(&disk, "/log/0.index".into()).unwrap();
        assert_eq!(index.len(), 300);
        assert_eq!(index.last().unwrap(), Some(OffsetEntry { relative_offset: 2_990, position: 29_900 }));
        index.truncate(|entry| entry.position < 1_000).unwrap();
        assert_eq!(index.len(), 10);
        assert_eq!(index.last().unwrap(), Some(OffsetEntry { relative_offset: 90, position: 900 }));
    }
}
