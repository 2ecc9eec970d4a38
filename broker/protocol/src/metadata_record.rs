//! Metadata log records: one enum for all record types, and the frame that wraps each record.
//!
//! | field | size |
//! |---|---|
//! | frame version, always 1 | unsigned varint |
//! | record type, such as 2 for `TopicRecord` | unsigned varint |
//! | version of the record | unsigned varint |
//! | the record | rest |
//!
//! Source: KIP-631, and `MetadataRecordSerde` of Apache Kafka, which also rejects trailing bytes after the record.

use bytes::Bytes;

use crate::inspect::{Inspect, Value};
use crate::messages::metadata_records::*;
use crate::primitives::{DecodeError, DecodeReason, Decoder, EncodeError, Encoder};
use crate::wire::{Message, Record};

/// A record of a type that has no variant in [`MetadataRecord`]. Its bytes are preserved unchanged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnknownRecord {
    /// The number of its type.
    pub key: i16,
    /// The version of the record.
    pub version: i16,
    /// The encoded record, without the frame header.
    pub body: Bytes,
}

/// The only version of the frame.
const FRAME_VERSION: u32 = 1;
/// The `metadata.version` that adds eligible leader replicas to the partition records (4.0-IV1, KIP-966).
pub const ELR_LEVEL: i16 = 23;
/// The `metadata.version` that adds cordoned log directories to the broker records (4.3-IV0, KIP-1066).
pub const CORDONING_LEVEL: i16 = 30;

macro_rules! metadata_records {
    ($($name:ident),* $(,)?) => {
        /// A record of the metadata log.
        #[derive(Debug, Clone, PartialEq, derive_more::From)]
        pub enum MetadataRecord {
            $(
                #[doc = concat!("See [`", stringify!($name), "`].")]
                $name($name),
            )*
            /// A record of another type.
            Unknown(UnknownRecord),
        }

        impl Inspect for MetadataRecord {
            fn to_value(&self, version: i16) -> Value {
                match self {
                    $(Self::$name(record) => record.to_value(version),)*
                    Self::Unknown(unknown) => unknown.body.to_value(version),
                }
            }
        }

        impl MetadataRecord {
            /// The number of the record's type.
            pub const fn key(&self) -> i16 {
                match self {
                    $(Self::$name(_) => $name::KEY,)*
                    Self::Unknown(record) => record.key,
                }
            }

            /// The name of the record's type.
            pub const fn name(&self) -> &'static str {
                match self {
                    $(Self::$name(_) => $name::NAME,)*
                    Self::Unknown(_) => "record of an unknown type",
                }
            }

            /// Returns the record's highest version, which a cluster at the newest `metadata.version` writes.
            pub const fn version(&self) -> i16 {
                match self {
                    $(Self::$name(_) => *$name::VERSIONS.end(),)*
                    Self::Unknown(record) => record.version,
                }
            }

            fn encode_body(&self, encoder: &mut Encoder, version: i16) {
                match self {
                    $(Self::$name(record) => record.encode(encoder, version),)*
                    Self::Unknown(record) => encoder.slice(&record.body),
                }
            }

            fn decode_body(decoder: &mut Decoder, key: u32, version: i16) -> Result<Self, DecodeError> {
                match i16::try_from(key) {
                    $(Ok($name::KEY) => $name::decode(decoder, version).map(Self::$name),)*
                    Ok(key) => {
                        let body = decoder.bytes(decoder.remaining())?;
                        Ok(Self::Unknown(UnknownRecord { key, version, body }))
                    }
                    Err(_) => Err(decoder.error(DecodeReason::Type(key))),
                }
            }
        }
    };
}

metadata_records! {
    AbortTransactionRecord, AccessControlEntryRecord, BeginTransactionRecord, BrokerRegistrationChangeRecord,
    ClearElrRecord, ClientQuotaRecord, ConfigRecord, DelegationTokenRecord, EndTransactionRecord, FeatureLevelRecord,
    FenceBrokerRecord, NoOpRecord, PartitionChangeRecord, PartitionRecord, ProducerIdsRecord, RegisterBrokerRecord,
    RegisterControllerRecord, RemoveAccessControlEntryRecord, RemoveDelegationTokenRecord, RemoveTopicRecord,
    RemoveUserScramCredentialRecord, TopicRecord, UnfenceBrokerRecord, UnregisterBrokerRecord, UnregisterControllerRecord,
    UserScramCredentialRecord, ZkMigrationStateRecord,
}

impl MetadataRecord {
    /// Fails if the record cannot be encoded.
    pub fn check(&self) -> Result<(), EncodeError> {
        let mut encoder = Encoder::new();
        self.encode_body(&mut encoder, self.version());
        encoder.check()
    }

    /// Encodes the record as a log record value, at [`MetadataRecord::version`]. The value is empty if
    /// [`MetadataRecord::check`] fails.
    pub fn to_bytes(&self) -> Bytes {
        self.to_bytes_at_level(i16::MAX)
    }

    /// Encodes the record for a cluster whose `metadata.version` is `level`. Fields of later levels are omitted. Levels below 21
    /// (3.9-IV0) get the versions of level 21.
    pub fn to_bytes_at_level(&self, level: i16) -> Bytes {
        let version = match self {
            Self::PartitionRecord(_) | Self::PartitionChangeRecord(_) if level < ELR_LEVEL => 1,
            Self::RegisterBrokerRecord(_) if level < CORDONING_LEVEL => 3,
            Self::BrokerRegistrationChangeRecord(_) if level < CORDONING_LEVEL => 2,
            _ => self.version(),
        };
        let mut encoder = Encoder::new();
        encoder.uvarint(FRAME_VERSION);
        encoder.uvarint(self.key() as u32);
        encoder.uvarint(version as u32);
        self.encode_body(&mut encoder, version);
        encoder.into_bytes_or_empty()
    }

    /// Decodes the value of a metadata log record.
    pub fn from_bytes(value: Bytes) -> Result<Self, DecodeError> {
        let mut decoder = Decoder::new(value);
        let frame_version = decoder.uvarint()?;
        if frame_version != FRAME_VERSION {
            return Err(decoder.error(DecodeReason::Type(frame_version)));
        }
        let (key, version) = (decoder.uvarint()?, decoder.uvarint()?);
        let version = i16::try_from(version).map_err(|_| decoder.error(DecodeReason::Version(i16::MAX)))?;
        let record = Self::decode_body(&mut decoder, key, version)?;
        decoder.finish()?;
        Ok(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_survives_its_frame() {
        let record = MetadataRecord::from(TopicRecord { name: "trucks".into(), ..TopicRecord::default() });
        let bytes = record.to_bytes();
        assert_eq!(bytes[..3], [1, 2, 0]);
        assert_eq!(MetadataRecord::from_bytes(bytes), Ok(record));
    }

    #[test]
    fn a_record_of_an_unknown_type_is_preserved() {
        let bytes = Bytes::from_static(&[1, 99, 3, 7, 8, 9]);
        let record = MetadataRecord::from_bytes(bytes.clone()).unwrap();
        assert_eq!((record.key(), record.version()), (99, 3));
        assert_eq!(record.to_bytes(), bytes);
    }

    #[test]
    fn malformed_records_are_rejected() {
        let reason =
            |bytes: &'static [u8]| MetadataRecord::from_bytes(Bytes::from_static(bytes)).unwrap_err().reason;
        assert_eq!(reason(&[2, 20, 0, 0]), DecodeReason::Type(2));
        assert_eq!(reason(&[1, 0xff, 0xff, 0x7f, 0, 0]), DecodeReason::Type(0x1f_ffff));
        assert_eq!(reason(&[1, 29, 1, 0, 0, 0, 7, 0]), DecodeReason::Version(1));
        assert_eq!(reason(&[1, 20, 9, 0]), DecodeReason::Version(9));
        assert_eq!(reason(&[1, 20, 0, 0, 0]), DecodeReason::Trailing(1));
    }
}
