//! Newtypes for numbers that must not be confused. They wrap wire values, but the structs of Kafka's messages do not use them.

use std::ops::{Add, AddAssign, Sub};

use base64::Engine as _;
use base64::alphabet::URL_SAFE;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use derive_more::{Display, From, Into};
pub use uuid::Uuid;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Display, From, Into)]
        pub struct $name(pub $inner);
    };
}

number! {
    /// The position of a record in its partition.
    Offset(i64)
}
number! {
    /// Counts the leader changes of a partition or of the quorum.
    LeaderEpoch(i32)
}
number! {
    /// A broker or controller of the cluster.
    NodeId(i32)
}
number! {
    /// An idempotent producer.
    ProducerId(i64)
}
number! {
    /// The epoch of a producer. A higher epoch fences lower ones.
    ProducerEpoch(i16)
}
number! {
    /// A partition of a topic, counted from zero.
    PartitionIndex(i32)
}
number! {
    /// Milliseconds since 1970-01-01T00:00:00Z.
    Timestamp(i64)
}

impl Offset {
    /// No offset: the wire's -1.
    pub const NONE: Self = Self(-1);
    /// The first offset of a partition.
    pub const ZERO: Self = Self(0);
}

/// Advances the offset by `records`, saturating on overflow.
impl Add<i64> for Offset {
    type Output = Self;

    fn add(self, records: i64) -> Self {
        Self(self.0.saturating_add(records))
    }
}

impl AddAssign<i64> for Offset {
    fn add_assign(&mut self, records: i64) {
        *self = *self + records;
    }
}

/// The distance in offsets.
impl Sub for Offset {
    type Output = i64;

    fn sub(self, other: Self) -> i64 {
        self.0.saturating_sub(other.0)
    }
}

impl LeaderEpoch {
    /// No epoch: the wire's -1.
    pub const NONE: Self = Self(-1);
    /// The epoch of a new partition's first leader.
    pub const ZERO: Self = Self(0);

    /// The epoch of the next leader.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl NodeId {
    /// No node: the wire's -1.
    pub const NONE: Self = Self(-1);
}

impl ProducerId {
    /// Not idempotent: the wire's -1.
    pub const NONE: Self = Self(-1);
}

impl ProducerEpoch {
    /// Not idempotent: the wire's -1.
    pub const NONE: Self = Self(-1);
}

impl Timestamp {
    /// No timestamp: the wire's -1.
    pub const NONE: Self = Self(-1);

    /// Returns the timestamp `ms` milliseconds later.
    #[must_use]
    pub const fn plus_ms(self, ms: i64) -> Self {
        Self(self.0.saturating_add(ms))
    }

    /// Returns the milliseconds since `earlier`. The result is negative if `earlier` is in fact later.
    pub const fn ms_since(self, earlier: Self) -> i64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// The unique id of a topic. A topic that is recreated with the same name gets a new id. It is displayed as in Kafka.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Display, From, Into)]
#[display("{}", base64(*_0))]
pub struct TopicId(pub Uuid);

impl TopicId {
    /// No topic: the wire's zero.
    pub const ZERO: Self = Self(Uuid::nil());

    /// Returns whether this is the zero id, which means no topic.
    pub const fn is_zero(self) -> bool {
        self.0.is_nil()
    }
}

/// Like Java's decoder, it ignores the unused bits of the last digit.
const BASE64_URL: GeneralPurpose =
    GeneralPurpose::new(&URL_SAFE, NO_PAD.with_decode_allow_trailing_bits(true));

/// Formats an id as Kafka does in `meta.properties` and tool output: URL-safe base64 without padding.
pub fn base64(id: Uuid) -> String {
    BASE64_URL.encode(id)
}

/// Parses the output of [`base64`]. Padding is accepted.
pub fn from_base64(text: &str) -> Option<Uuid> {
    Uuid::from_slice(&BASE64_URL.decode(text.trim_end_matches('=')).ok()?).ok()
}

/// The type of a configuration resource. The numbers are those of `ConfigResource.Type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, strum::FromRepr)]
#[repr(i8)]
pub enum ResourceType {
    /// A topic, by name.
    Topic = 2,
    /// One broker, by node id. The empty name means all brokers.
    Broker = 4,
    /// The log levels of a broker, by node id.
    BrokerLogger = 8,
    /// A subscription of client metrics, by name.
    ClientMetrics = 16,
    /// A group, by name.
    Group = 32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_spelled_as_kafka_spells_them() {
        // Uuid.METADATA_TOPIC_ID and a value printed by `kafka-storage random-uuid`.
        assert_eq!(TopicId(Uuid::from_u128(1)).to_string(), "AAAAAAAAAAAAAAAAAAAAAQ");
        let id = from_base64("MkU3OEVBNTcwNTJENDM2Qg").unwrap();
        assert_eq!(id.as_bytes(), b"2E78EA57052D436B");
        assert_eq!(base64(id), "MkU3OEVBNTcwNTJENDM2Qg");
        assert_eq!(from_base64("MkU3OEVBNTcwNTJENDM2Qg=="), Some(id));
        assert_eq!(from_base64("too-short"), None);
    }

    #[test]
    fn distances_saturate() {
        assert_eq!(Offset(i64::MAX) + 1, Offset(i64::MAX));
        assert_eq!(Offset(7) - Offset(3), 4);
        assert_eq!(Timestamp(5).ms_since(Timestamp(9)), -4);
    }
}
