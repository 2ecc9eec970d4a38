//! Encodes the values in a footer. Numbers are big-endian. A struct stores its fields in order. A list begins with a `u32` count.

use milena_protocol::{LeaderEpoch, Offset, PartitionIndex, ProducerId, Timestamp, TopicId, Uuid};

use crate::{AbortedTransaction, EpochStart};

/// A value in a footer. Its encoding has at least one byte, and a reader can tell where it ends.
pub(super) trait Field: Sized {
    fn write(&self, out: &mut Vec<u8>);
    /// Decodes one value, and advances `bytes` past it. Returns `None` if `bytes` is too short.
    fn read(bytes: &mut &[u8]) -> Option<Self>;
}

macro_rules! number_fields {
    ($($name:ty),+) => {$(
        impl Field for $name {
            fn write(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_be_bytes());
            }

            fn read(bytes: &mut &[u8]) -> Option<Self> {
                let (number, rest) = bytes.split_first_chunk()?;
                *bytes = rest;
                Some(Self::from_be_bytes(*number))
            }
        }
    )+};
}

macro_rules! newtype_fields {
    ($($name:ty),+) => {$(
        impl Field for $name {
            fn write(&self, out: &mut Vec<u8>) {
                Field::write(&self.0, out);
            }

            fn read(bytes: &mut &[u8]) -> Option<Self> {
                Field::read(bytes).map(Self)
            }
        }
    )+};
}

/// Implements `Field` for a struct. The order of the listed fields is the stored order.
macro_rules! struct_field {
    ($name:ident: $($field:ident),+) => {
        impl $crate::pack::field::Field for $name {
            fn write(&self, out: &mut Vec<u8>) {
                $($crate::pack::field::Field::write(&self.$field, out);)+
            }

            fn read(bytes: &mut &[u8]) -> Option<Self> {
                Some(Self { $($field: $crate::pack::field::Field::read(bytes)?),+ })
            }
        }
    };
}
pub(super) use struct_field;

number_fields!(u8, u16, u32, u64, u128, i32, i64);
newtype_fields!(LeaderEpoch, Offset, PartitionIndex, ProducerId, Timestamp, TopicId);
struct_field!(EpochStart: epoch, start_offset);
struct_field!(AbortedTransaction: first_offset, producer_id, last_offset, last_stable_offset);

impl Field for Uuid {
    fn write(&self, out: &mut Vec<u8>) {
        self.as_u128().write(out);
    }

    fn read(bytes: &mut &[u8]) -> Option<Self> {
        u128::read(bytes).map(Self::from_u128)
    }
}

impl<T: Field> Field for Vec<T> {
    fn write(&self, out: &mut Vec<u8>) {
        stored_length(self.len()).write(out);
        self.iter().for_each(|item| T::write(item, out));
    }

    fn read(bytes: &mut &[u8]) -> Option<Self> {
        // The count comes from the bucket and can be wrong, so it must not decide the size of an allocation.
        let mut items = Self::new();
        for _ in 0..u32::read(bytes)? {
            items.push(T::read(bytes)?);
        }
        Some(items)
    }
}

/// Returns `length` as a `u32`, or `u32::MAX` if it is larger. A footer with such a length is later rejected as too large.
pub(super) fn stored_length(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}
