//! Encodes and decodes the footer of a journal and the plan of a restore. `docs/development/object-format.md` has the layouts.
//!
//! The fields of a struct are stored in the order that this file lists. Numbers are varints to save space, because even an idle
//! broker stores an entry for each partition every few seconds. The object's trailer has the version and the CRC.

use std::collections::BTreeMap;

use bytes::Bytes;
use milena_protocol::{
    LeaderEpoch, NodeId, Offset, PartitionIndex, ProducerEpoch, ProducerId, Timestamp, TopicId, Uuid,
};

use super::{
    Claim, ClockOffset, Commit, CompactedCopy, EndedTransaction, Entry, Journal, JournalName,
    OpenTransaction, PartitionCut, Plan, Point, Timeline,
};
use crate::fetcher::Key;

/// A decoding error. The text says which rule of the format the journal or plan breaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(pub &'static str);

impl Journal {
    /// Returns the payload of the object's footer.
    pub fn encode(&self) -> Bytes {
        encode(self)
    }

    /// Decodes the output of [`Self::encode`]. The caller must check `name` against the object's key, and the positions of the
    /// batches against the object's size.
    pub fn decode(bytes: Bytes) -> Result<Self, Malformed> {
        let journal: Self = decode(&bytes)?;
        let is_valid =
            |it: &Entry| it.base <= it.end && it.position.checked_add(it.size_bytes.into()).is_some();
        if journal.entries.iter().all(is_valid) {
            Ok(journal)
        } else {
            Err(Malformed("an entry has an invalid range"))
        }
    }
}

impl Plan {
    /// Returns the plan as the timeline's `start` object stores it.
    pub fn encode(&self) -> Bytes {
        encode(self)
    }

    /// Decodes the output of [`Self::encode`].
    pub fn decode(bytes: Bytes) -> Result<Self, Malformed> {
        let plan: Self = decode(&bytes)?;
        let is_valid = plan.point.partitions.values().all(PartitionCut::is_valid);
        if is_valid { Ok(plan) } else { Err(Malformed("a partition has invalid offsets or epochs")) }
    }
}

fn encode(value: &impl Stored) -> Bytes {
    let mut out = Vec::new();
    value.write(&mut out);
    out.into()
}

fn decode<T: Stored>(mut bytes: &[u8]) -> Result<T, Malformed> {
    let value = T::read(&mut bytes).ok_or(Malformed("a field is truncated or has an invalid value"))?;
    if bytes.is_empty() { Ok(value) } else { Err(Malformed("bytes follow the last field")) }
}

/// A value that can be encoded. Its encoding has at least one byte, and a reader can tell where it ends.
trait Stored: Sized {
    fn write(&self, out: &mut Vec<u8>);
    /// Decodes one value, and advances `bytes` past it.
    fn read(bytes: &mut &[u8]) -> Option<Self>;
}

macro_rules! stored_structs {
    ($($name:ident: $($field:ident),+;)+) => {$(
        impl Stored for $name {
            fn write(&self, out: &mut Vec<u8>) {
                $(Stored::write(&self.$field, out);)+
            }

            fn read(bytes: &mut &[u8]) -> Option<Self> {
                Some(Self { $($field: Stored::read(bytes)?),+ })
            }
        }
    )+};
}

stored_structs! {
    Key: topic_id, partition;
    JournalName: node, time, run, sequence;
    Journal: name, taken, is_full, is_partial, stored_below, metadata, metadata_offset, next_producer_id, brokers, clock,
        commits, entries;
    ClockOffset: controller_epoch, clock_offset_ms;
    Commit: producer, decided, completed, partitions;
    Entry: key, epoch, claim, log_start, floor, compacted_copy, chunked, journaled_from, since, epochs, base, end, position,
        size_bytes, crc, open, ended, is_compacted;
    CompactedCopy: id, end;
    OpenTransaction: producer, epoch, first;
    EndedTransaction: producer, first, marker, is_commit, time;
    Plan: url, source, point, is_partial, epoch, next_producer_id;
    Point: time, margin_ms, metadata, next_producer_id, needs_from, partitions;
    PartitionCut: epoch, log_start, floor, end, epochs, compacted_copy, chunked, journal, journaled_from, is_downloaded,
        reverted, added;
}

/// Implements `Stored` for types by converting them to another type. The two expressions convert to that type and back.
macro_rules! stored_as {
    ($($name:ty),+ => $stored:ty, |$it:ident| $to:expr, $from:expr) => {$(
        impl Stored for $name {
            fn write(&self, out: &mut Vec<u8>) {
                let $it = self;
                <$stored as Stored>::write(&$to, out);
            }

            fn read(bytes: &mut &[u8]) -> Option<Self> {
                let $it = <$stored as Stored>::read(bytes)?;
                $from
            }
        }
    )+};
}

stored_as!(i64 => u64, |it| ((*it << 1) ^ (*it >> 63)) as u64, Some((it >> 1) as i64 ^ -((it & 1) as i64)));
stored_as!(u32 => u64, |it| u64::from(*it), it.try_into().ok());
stored_as!(usize => u64, |it| *it as u64, it.try_into().ok());
stored_as!(bool => u64, |it| u64::from(*it), (it <= 1).then_some(it == 1));
stored_as!(Claim => usize, |it| *it as usize, [Self::Covered, Self::Pending, Self::Released].get(it).copied());
stored_as!(Offset, ProducerId, Timestamp => i64, |it| it.0, Some(Self(it)));
stored_as!(LeaderEpoch, NodeId, PartitionIndex, ProducerEpoch => i64, |it| i64::from(it.0), it.try_into().ok().map(Self));
stored_as!(Timeline => String, |it| it.to_string(), Self::parse(&it));

impl Stored for u64 {
    fn write(&self, out: &mut Vec<u8>) {
        let mut rest = *self;
        while rest >= 0x80 {
            out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        out.push(rest as u8);
    }

    fn read(bytes: &mut &[u8]) -> Option<Self> {
        let length = bytes.iter().take(10).position(|byte| *byte < 0x80)? + 1;
        let digits = take(bytes, length)?.iter().rev();
        digits.fold(0_u128, |value, byte| (value << 7) | u128::from(*byte & 0x7f)).try_into().ok()
    }
}

impl Stored for TopicId {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.0.as_bytes());
    }

    fn read(bytes: &mut &[u8]) -> Option<Self> {
        Uuid::from_slice(take(bytes, 16)?).ok().map(Self)
    }
}

impl Stored for String {
    fn write(&self, out: &mut Vec<u8>) {
        self.len().write(out);
        out.extend_from_slice(self.as_bytes());
    }

    fn read(bytes: &mut &[u8]) -> Option<Self> {
        let length = usize::read(bytes)?;
        Self::from_utf8(take(bytes, length)?.to_vec()).ok()
    }
}

impl<T: Stored> Stored for Option<T> {
    fn write(&self, out: &mut Vec<u8>) {
        self.is_some().write(out);
        if let Some(value) = self {
            value.write(out);
        }
    }

    fn read(bytes: &mut &[u8]) -> Option<Self> {
        if bool::read(bytes)? { T::read(bytes).map(Some) } else { Some(None) }
    }
}

impl<A: Stored, B: Stored> Stored for (A, B) {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
        self.1.write(out);
    }

    fn read(bytes: &mut &[u8]) -> Option<Self> {
        Some((A::read(bytes)?, B::read(bytes)?))
    }
}

impl<T: Stored> Stored for Vec<T> {
    fn write(&self, out: &mut Vec<u8>) {
        self.len().write(out);
        self.iter().for_each(|item| item.write(out));
    }

    fn read(bytes: &mut &[u8]) -> Option<Self> {
        // The count comes from the bucket and can be wrong, so it must not decide the size of an allocation.
        let mut items = Self::new();
        for _ in 0..usize::read(bytes)? {
            items.push(T::read(bytes)?);
        }
        Some(items)
    }
}

impl<T: Stored> Stored for BTreeMap<Key, T> {
    fn write(&self, out: &mut Vec<u8>) {
        self.len().write(out);
        for (key, value) in self {
            key.write(out);
            value.write(out);
        }
    }

    fn read(bytes: &mut &[u8]) -> Option<Self> {
        let items = Vec::<(Key, T)>::read(bytes)?;
        items.is_sorted_by(|a, b| a.0 < b.0).then(|| items.into_iter().collect())
    }
}

fn take<'a>(bytes: &mut &'a [u8], length: usize) -> Option<&'a [u8]> {
    let (taken, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some(taken)
}
