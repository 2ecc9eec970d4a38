//! Kafka's formatters for the coordinators' topics, such as `OffsetsMessageFormatter`.
//!
//! Each prints one JSON object for a record of its types, and nothing for other records. Unlike in Kafka, a line break follows
//! each object.

use std::io::{self, Write};
use std::ops::RangeInclusive;

use milena_protocol::messages::group_records::{
    GroupMetadataKey, LegacyOffsetCommitKey, OffsetCommitKey, ShareGroupMemberMetadataKey,
    ShareGroupStatePartitionMetadataKey,
};
use milena_protocol::records::Record;
use milena_protocol::{DecodeError, Decoder, Record as _};

use crate::dump_log::decode::{GROUPS, RecordType, SHARES, TRANSACTIONS, json};

#[derive(Debug)]
pub(super) struct CoordinatorFormat {
    types: &'static [RecordType],
    /// The ids of the types to print.
    ids: RangeInclusive<i16>,
}

impl CoordinatorFormat {
    /// Looks up a formatter by its class name, without the package.
    pub(super) fn for_class(name: &str) -> Option<Self> {
        let (types, ids) = match name.strip_suffix("MessageFormatter")? {
            "Offsets" => (GROUPS, LegacyOffsetCommitKey::KEY..=OffsetCommitKey::KEY),
            "GroupMetadata" => (GROUPS, GroupMetadataKey::KEY..=GroupMetadataKey::KEY),
            "ShareGroup" => {
                (GROUPS, ShareGroupMemberMetadataKey::KEY..=ShareGroupStatePartitionMetadataKey::KEY)
            }
            "TransactionLog" => (TRANSACTIONS, 0..=i16::MAX),
            "ShareGroupState" => (SHARES, 0..=i16::MAX),
            _ => return None,
        };
        Some(Self { types, ids })
    }

    pub(super) fn write(&self, record: &Record, out: &mut impl Write) -> io::Result<()> {
        match self.object(record) {
            Ok(Some(object)) => writeln!(out, "{object}"),
            Ok(None) => Ok(()),
            Err(error) => {
                let message = format!("cannot decode the record at offset {}: {error}", record.offset);
                Err(io::Error::new(io::ErrorKind::InvalidData, message))
            }
        }
    }

    fn object(&self, record: &Record) -> Result<Option<String>, DecodeError> {
        let Some(mut key) = record.key.clone().map(Decoder::new) else { return Ok(None) };
        let id = key.i16()?;
        let Some(kind) = self.types.iter().find(|kind| kind.id == id && self.ids.contains(&id)) else {
            return Ok(None);
        };
        let key = json(&(kind.key)(&mut key, 0)?);
        let value = match record.value.clone().map(Decoder::new) {
            Some(mut value) => {
                let version = value.i16()?;
                format!(r#"{{"version":{version},"data":{}}}"#, json(&(kind.value)(&mut value, version)?))
            }
            None => "null".to_owned(),
        };
        Ok(Some(format!(r#"{{"key":{{"type":{id},"data":{key}}},"value":{value}}}"#)))
    }
}
