//! The fields of a message as a tree of values, for tools that print records of any type.
//!
//! `#[derive(Message)]` implements [`Inspect`]. As in Kafka's JSON converters, a struct has the fields of the given version,
//! except for tagged fields that have their default value.

use crate::{ByteString, Bytes, Offset, PartitionIndex, Records, Uuid};

/// The value of a message or of one of its fields.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// A null field, or record batches that are not in one buffer.
    Null,
    /// A boolean.
    Bool(bool),
    /// An integer of any size.
    Integer(i64),
    /// A floating-point number.
    Float(f64),
    /// A UUID.
    Uuid(Uuid),
    /// A string.
    Text(ByteString),
    /// Bytes.
    Bytes(Bytes),
    /// An array.
    Array(Vec<Value>),
    /// The fields of a struct with their Rust names, in the order of the schema.
    Struct(Vec<(&'static str, Value)>),
}

/// A message, or the type of a field.
pub trait Inspect {
    /// Returns the value as message version `version` contains it.
    fn to_value(&self, version: i16) -> Value;
}

macro_rules! inspect_as {
    ($($type:ty: $variant:ident,)*) => {
        $(impl Inspect for $type {
            fn to_value(&self, _version: i16) -> Value {
                Value::$variant(Clone::clone(self).into())
            }
        })*
    };
}

inspect_as! {
    bool: Bool, i8: Integer, i16: Integer, u16: Integer, i32: Integer, u32: Integer, i64: Integer, f64: Float,
    Uuid: Uuid, ByteString: Text, Bytes: Bytes, Offset: Integer,
}

impl Inspect for PartitionIndex {
    fn to_value(&self, version: i16) -> Value {
        self.0.to_value(version)
    }
}

impl Inspect for Records {
    fn to_value(&self, version: i16) -> Value {
        if let Self::Bytes(bytes) = self { bytes.to_value(version) } else { Value::Null }
    }
}

impl<T: Inspect> Inspect for Option<T> {
    fn to_value(&self, version: i16) -> Value {
        self.as_ref().map_or(Value::Null, |value| value.to_value(version))
    }
}

impl<T: Inspect> Inspect for Vec<T> {
    fn to_value(&self, version: i16) -> Value {
        Value::Array(self.iter().map(|element| element.to_value(version)).collect())
    }
}
