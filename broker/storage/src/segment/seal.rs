//! The seal of a segment records what batches cannot show: that a gap at its end is no loss, and that its aborted index is whole.
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 8 | base offset of the next segment, or the largest number while the segment is active |
//! | 8 | 4 | size of the `.log` file |
//! | 12 | 4 | entries of the aborted index |
//! | 16 | 4 | checksum of those entries |
//! | 20 | 4 | CRC-32C of the previous fields |
//!
//! It is an extended attribute of the `.log` file. It therefore disappears when Kafka or an earlier version compacts the segment. A
//! segment without a seal counts as complete unless its indexes have later batches, and its next inspection seals it.

use bytes::{Buf as _, BufMut as _};
use crc_fast::crc32_iscsi;
use milena_protocol::Offset;

use super::{Segment, SegmentEnd, batch_size};
use crate::aborted::ENTRY_BYTES;
use crate::disk::check_may_block;
use crate::error::{Context as _, StorageError};
use crate::index::OffsetEntry;

const FIELD_BYTES: usize = 20;

struct Seal {
    next: Offset,
    size: u32,
    aborted: (u32, u32),
}

impl Seal {
    /// An inactive segment gets no further entries.
    fn covered_entries(&self, segment: &Segment) -> u32 {
        if self.next.0 < i64::MAX && self.size == segment.end().position { u32::MAX } else { self.aborted.0 }
    }
}

impl Segment {
    /// Seals the current contents. `next` is the base offset of the next segment. The segment must not change during the call.
    pub(crate) fn seal(&self, next: Option<Offset>) -> Result<(), StorageError> {
        let (next, size) = (next.unwrap_or(Offset(i64::MAX)), self.end().position);
        self.write_seal(&Seal { next, size, aborted: self.aborted.checksum(u32::MAX)? })?;
        self.health.lock().needs_seal_check = false;
        Ok(())
    }

    /// Seals a copied segment, whose aborted index can be incomplete. It counts as damaged until a rebuild or a repair.
    pub(crate) fn seal_unverified(&self, next: Offset) -> Result<(), StorageError> {
        let (count, checksum) = self.aborted.checksum(u32::MAX)?;
        self.write_seal(&Seal { next, size: self.end().position, aborted: (count, !checksum) })
    }

    /// Like [`Segment::seal`], but keeps a seal that shows damage. That case and a full disk are left to the next inspection.
    pub(crate) fn renew_seal(&self, next: Option<Offset>) -> Result<(), StorageError> {
        if next.is_none() && self.aborted.len() == 0 {
            return Ok(());
        }
        match self.check_seal(next.unwrap_or(self.end().offset)).and_then(|()| self.seal(next)) {
            Err(error) if error.is_damage() || error.is_transient() => Ok(()),
            sealed => sealed,
        }
    }

    /// Removes the end from the seal of a segment that a truncation has made the active one.
    pub(crate) fn unseal_if_shorter(&self) -> Result<(), StorageError> {
        let size = self.end().position;
        match self.read_seal()?.filter(|it| it.size > size || it.next.0 < i64::MAX) {
            Some(seal) if seal.aborted.0 > 0 && size > 0 => {
                self.write_seal(&Seal { next: Offset(i64::MAX), size, ..seal })
            }
            Some(_) => self.file.set_attribute(&[]).context("unseal", &self.path),
            None => Ok(()),
        }
    }

    /// Replaces the checksum of the aborted index, whose first `count` entries must be correct.
    pub(crate) fn reseal_aborted(&self, count: u64) -> Result<(), StorageError> {
        let Some(seal) = self.read_seal()? else { return Ok(()) };
        self.write_seal(&Seal {
            aborted: self.aborted.checksum(count.min(seal.covered_entries(self).into()) as u32)?,
            ..seal
        })
    }

    pub(crate) fn is_sealed(&self) -> Result<bool, StorageError> {
        // A file that is copied over an empty segment inherits its seal.
        Ok(self
            .read_seal()?
            .is_some_and(|it| it.next.0 < i64::MAX && (it.size > 0 || self.end().position == 0)))
    }

    pub(crate) fn is_sealed_at(&self, end: SegmentEnd) -> Result<bool, StorageError> {
        Ok(self.read_seal()?.is_some_and(|it| (it.size, it.next) == (end.position, end.offset)))
    }

    /// Fails if batches are missing between the end of the file and `next`.
    pub(crate) fn check_end(&self, next: Offset) -> Result<(), StorageError> {
        let size = self.end().position;
        let is_beyond =
            |it: OffsetEntry| it.position >= size && self.base_offset + i64::from(it.relative_offset) < next;
        let reason = match self.read_seal()? {
            Some(seal) if size < seal.size => format!("the file had {} bytes", seal.size),
            Some(seal) if size == seal.size && next > seal.next => {
                format!("the segment at offset {} is missing", seal.next)
            }
            None if size == 0 && self.times.len() > 0 || self.offsets.last()?.is_some_and(is_beyond) => {
                "an indexed batch is missing".to_owned()
            }
            _ => return Ok(()),
        };
        // The seal is outdated if Kafka or an earlier version has truncated the segment and appended other batches.
        match self.find(next + -1, SegmentEnd { position: size, offset: next }) {
            Ok(Some((position, last)))
                if last.next_offset() == next && batch_size(&last) == size - position =>
            {
                Ok(())
            }
            Err(error) if !error.is_damage() => Err(error),
            _ => Err(self.corrupt(size, reason)),
        }
    }

    /// Returns the size without any bytes that were added to the file after its seal.
    pub(crate) fn sealed_size(&self) -> Result<u32, StorageError> {
        let size = self.end().position;
        if !self.health.lock().needs_size_check {
            return Ok(size);
        }
        let sealed = self.read_seal()?.filter(|it| it.next.0 < i64::MAX).map_or(size, |it| it.size.min(size));
        self.health.lock().needs_size_check = sealed < size;
        Ok(sealed)
    }

    /// Compares the end and the aborted index with the seal, once.
    pub(crate) fn check_seal(&self, next: Offset) -> Result<(), StorageError> {
        if !self.health.lock().needs_seal_check {
            return Ok(());
        }
        self.check_end(next)?;
        self.check_marker(self.check_aborted()?)?;
        self.health.lock().needs_seal_check = false;
        Ok(())
    }

    /// Fails if the aborted index has an entry at `index`, but the segment lacks its marker. The file may be padded.
    fn check_marker(&self, index: u64) -> Result<(), StorageError> {
        let entries =
            (index < self.aborted.len()).then(|| self.aborted.read_valid(index, index + 1)).transpose()?;
        let Some(entry) = entries.and_then(|mut it| it.pop()) else { return Ok(()) };
        if let Some((position, header)) = self.find(entry.last_offset, self.end())?
            && (header.base_offset, header.producer_id) == (entry.last_offset, entry.producer_id)
            && self.marker_at(position, &header)?.is_some_and(|it| it.is_abort)
        {
            return Ok(());
        }
        Err(StorageError::corrupt(
            &self.aborted.path.full(),
            index * ENTRY_BYTES,
            "the entry has no abort marker",
        ))
    }

    /// Returns true if the aborted index has all aborts below `end`. Those of a missing segment are lost with it.
    pub(crate) fn has_all_aborts(&self, end: Offset) -> Result<bool, StorageError> {
        self.check_aborted()?;
        Ok(self.read_seal()?.is_some_and(|it| end <= it.next))
    }

    /// Returns the number of entries that the seal covers.
    pub(super) fn check_aborted(&self) -> Result<u64, StorageError> {
        let (count, sealed) =
            self.read_seal()?.map_or((0, (0, 0)), |it| (it.covered_entries(self), it.aborted));
        if self.aborted.checksum(count)? != sealed {
            return Err(StorageError::corrupt(
                &self.aborted.path.full(),
                0,
                "the index differs from its checksum",
            ));
        }
        Ok(count.into())
    }

    fn write_seal(&self, seal: &Seal) -> Result<(), StorageError> {
        let mut value = seal.next.0.to_be_bytes().to_vec();
        [seal.size, seal.aborted.0, seal.aborted.1].into_iter().for_each(|field| value.put_u32(field));
        value.put_u32(crc32_iscsi(&value));
        if self.attribute()? == value {
            Ok(())
        } else {
            self.file.set_attribute(&value).context("seal", &self.path)
        }
    }

    fn read_seal(&self) -> Result<Option<Seal>, StorageError> {
        let value = self.attribute()?;
        let valid = value
            .split_at_checked(FIELD_BYTES)
            .filter(|(fields, crc)| *crc == crc32_iscsi(fields).to_be_bytes());
        Ok(valid.map(|(mut it, _)| Seal {
            next: Offset(it.get_i64()),
            size: it.get_u32(),
            aborted: (it.get_u32(), it.get_u32()),
        }))
    }

    fn attribute(&self) -> Result<Vec<u8>, StorageError> {
        check_may_block().and_then(|()| self.file.attribute()).context("get the seal of", &self.path)
    }
}
