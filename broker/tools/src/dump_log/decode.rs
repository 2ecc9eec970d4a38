//! Decodes control records, the metadata log and the coordinators' topics to the JSON that Kafka's `DumpLogSegments` prints.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use milena_protocol::inspect::{Inspect, Value};
use milena_protocol::messages::client_data::{ConsumerProtocolAssignment, ConsumerProtocolSubscription};
use milena_protocol::messages::transaction_records::{TransactionLogKey, TransactionLogValue};
use milena_protocol::messages::{control_records, group_records, share_records};
use milena_protocol::records::{ControlRecordType, Record};
use milena_protocol::{DecodeError, Decoder, Message, MetadataRecord, ids};

use crate::failure::set_incomplete;
use crate::java;

/// The format of the records in a log.
#[derive(Debug, Clone, Copy)]
pub(super) enum Contents {
    Text,
    Metadata,
    Coordinator(&'static [RecordType]),
}

/// The options that select a format. If several are present, the first one in this list applies.
pub(super) const DECODERS: [(&str, Contents); 4] = [
    ("offsets-decoder", Contents::Coordinator(GROUPS)),
    ("transaction-log-decoder", Contents::Coordinator(TRANSACTIONS)),
    ("cluster-metadata-decoder", Contents::Metadata),
    ("share-group-state-decoder", Contents::Coordinator(SHARES)),
];

/// The names of the transaction states, indexed by their number in the log.
const TRANSACTION_STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];

type Decode = fn(&mut Decoder, i16) -> Result<Value, DecodeError>;

/// A type of record in a coordinator's topic.
#[derive(Debug)]
pub(crate) struct RecordType {
    pub(crate) id: i16,
    pub(crate) key: Decode,
    pub(crate) value: Decode,
}

macro_rules! record_types {
    ($module:ident: $($key:ident $value:ident,)*) => {
        &[$(RecordType {
            id: <$module::$key as milena_protocol::Record>::KEY,
            key: decode::<$module::$key>,
            value: decode::<$module::$value>,
        },)*]
    };
}

pub(crate) const GROUPS: &[RecordType] = record_types! { group_records:
    ConsumerGroupCurrentMemberAssignmentKey ConsumerGroupCurrentMemberAssignmentValue,
    ConsumerGroupMemberMetadataKey ConsumerGroupMemberMetadataValue,
    ConsumerGroupMetadataKey ConsumerGroupMetadataValue,
    ConsumerGroupPartitionMetadataKey ConsumerGroupPartitionMetadataValue,
    ConsumerGroupRegularExpressionKey ConsumerGroupRegularExpressionValue,
    ConsumerGroupTargetAssignmentMemberKey ConsumerGroupTargetAssignmentMemberValue,
    ConsumerGroupTargetAssignmentMetadataKey ConsumerGroupTargetAssignmentMetadataValue,
    GroupMetadataKey GroupMetadataValue,
    LegacyOffsetCommitKey LegacyOffsetCommitValue,
    OffsetCommitKey OffsetCommitValue,
    ShareGroupCurrentMemberAssignmentKey ShareGroupCurrentMemberAssignmentValue,
    ShareGroupMemberMetadataKey ShareGroupMemberMetadataValue,
    ShareGroupMetadataKey ShareGroupMetadataValue,
    ShareGroupStatePartitionMetadataKey ShareGroupStatePartitionMetadataValue,
    ShareGroupTargetAssignmentMemberKey ShareGroupTargetAssignmentMemberValue,
    ShareGroupTargetAssignmentMetadataKey ShareGroupTargetAssignmentMetadataValue,
    StreamsGroupCurrentMemberAssignmentKey StreamsGroupCurrentMemberAssignmentValue,
    StreamsGroupMemberMetadataKey StreamsGroupMemberMetadataValue,
    StreamsGroupMetadataKey StreamsGroupMetadataValue,
    StreamsGroupTargetAssignmentMemberKey StreamsGroupTargetAssignmentMemberValue,
    StreamsGroupTargetAssignmentMetadataKey StreamsGroupTargetAssignmentMetadataValue,
    StreamsGroupTopologyKey StreamsGroupTopologyValue,
};
pub(crate) const TRANSACTIONS: &[RecordType] = &[RecordType {
    id: <TransactionLogKey as milena_protocol::Record>::KEY,
    key: decode::<TransactionLogKey>,
    value: decode_transaction,
}];
pub(crate) const SHARES: &[RecordType] = record_types! { share_records:
    ShareSnapshotKey ShareSnapshotValue,
    ShareUpdateKey ShareUpdateValue,
};

fn decode<M: Message + Inspect>(decoder: &mut Decoder, version: i16) -> Result<Value, DecodeError> {
    Ok(M::decode(decoder, version)?.to_value(version))
}

/// Decodes the metadata of a transaction, and replaces the number of its state with the name.
fn decode_transaction(decoder: &mut Decoder, version: i16) -> Result<Value, DecodeError> {
    let mut value = decode::<TransactionLogValue>(decoder, version)?;
    if let Some(status) = field(&mut value, "transaction_status")
        && let Value::Integer(number) = *status
    {
        let name = usize::try_from(number).ok().and_then(|index| TRANSACTION_STATES.get(index).copied());
        *status = Value::Text(name.map_or_else(|| number.to_string(), str::to_owned).into());
    }
    Ok(value)
}

impl Contents {
    /// Returns the texts of the key and the value. They describe the error if the record cannot be decoded.
    pub(super) fn format(self, record: &Record) -> [Option<String>; 2] {
        let offset = record.offset.0;
        match self {
            Self::Text => [&record.key, &record.value]
                .map(|part| part.as_deref().map(|part| String::from_utf8_lossy(part).into_owned())),
            Self::Metadata => {
                let text =
                    metadata(record.value.clone().unwrap_or_default()).inspect_err(|_| set_incomplete());
                [None, Some(text.unwrap_or_else(|error| format!("Error at {offset}, skipping. {error}")))]
            }
            Self::Coordinator(types) => coordinator(types, record)
                .inspect_err(|_| set_incomplete())
                .unwrap_or_else(|error| [Some(format!("Error at offset {offset}, skipping. {error}")), None]),
        }
    }
}

fn metadata(value: Bytes) -> Result<String, DecodeError> {
    let record = MetadataRecord::from_bytes(value.clone())?;
    let mut frame = Decoder::new(value);
    let (_frame_version, id, version) = (frame.uvarint()?, frame.uvarint()?, frame.uvarint()?);
    if matches!(record, MetadataRecord::Unknown(_)) {
        return Err(frame.error(milena_protocol::DecodeReason::Type(id)));
    }
    let mut name = String::new();
    for letter in record.name().chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    let data =
        json(&record.to_value(i16::try_from(version).expect("the record was decoded at this version")));
    Ok(format!(r#"{{"type":"{name}","version":{version},"data":{data}}}"#))
}

fn coordinator(types: &[RecordType], record: &Record) -> Result<[Option<String>; 2], DecodeError> {
    let mut key = Decoder::new(record.key.clone().unwrap_or_default());
    let id = key.i16()?;
    let Some(kind) = types.iter().find(|kind| kind.id == id) else {
        return Ok([
            Some(format!("Unknown record type {id} at offset {}, skipping.", record.offset.0)),
            None,
        ]);
    };
    let key = format!(r#"{{"type":"{id}","data":{}}}"#, json(&(kind.key)(&mut key, 0)?));
    let Some(mut value) = record.value.clone().map(Decoder::new) else {
        return Ok([Some(key), Some("<DELETE>".to_owned())]);
    };
    let version = value.i16()?;
    let mut data = (kind.value)(&mut value, version)?;
    decode_consumer_protocol(&mut data);
    Ok([Some(key), Some(format!(r#"{{"version":"{version}","data":{}}}"#, json(&data)))])
}

/// Decodes the subscriptions and assignments in the metadata of a classic consumer group. Invalid ones remain bytes.
fn decode_consumer_protocol(group: &mut Value) {
    if !matches!(field(group, "protocol_type"), Some(Value::Text(name)) if &**name == "consumer") {
        return;
    }
    let Some(Value::Array(members)) = field(group, "members") else { return };
    let parts: [(&str, Decode); 2] = [
        ("subscription", decode::<ConsumerProtocolSubscription>),
        ("assignment", decode::<ConsumerProtocolAssignment>),
    ];
    for member in members {
        for (name, decode_part) in parts {
            let Some(part) = field(member, name) else { continue };
            let Value::Bytes(bytes) = &*part else { continue };
            let mut decoder = Decoder::new(bytes.clone());
            if let Ok(decoded) = decoder.i16().and_then(|version| decode_part(&mut decoder, version)) {
                *part = decoded;
            }
        }
    }
}

fn field<'a>(value: &'a mut Value, name: &str) -> Option<&'a mut Value> {
    let Value::Struct(fields) = value else { return None };
    fields.iter_mut().find(|(field, _)| *field == name).map(|(_, value)| value)
}

/// Formats the value of a control record, which begins with its version.
pub(super) fn control(kind: ControlRecordType, value: Bytes) -> Result<String, DecodeError> {
    let mut start = Decoder::new(value.clone());
    let version = start.i16()?;
    let (name, decode_value): (&str, Decode) = match kind {
        ControlRecordType::Abort => {
            return Ok(format!("endTxnMarker: ABORT coordinatorEpoch: {}", start.i32()?));
        }
        ControlRecordType::Commit => {
            return Ok(format!("endTxnMarker: COMMIT coordinatorEpoch: {}", start.i32()?));
        }
        ControlRecordType::LeaderChange => ("LeaderChange:", decode::<control_records::LeaderChangeMessage>),
        ControlRecordType::SnapshotHeader => {
            ("SnapshotHeader", decode::<control_records::SnapshotHeaderRecord>)
        }
        ControlRecordType::SnapshotFooter => {
            ("SnapshotFooter", decode::<control_records::SnapshotFooterRecord>)
        }
        ControlRecordType::KRaftVersion => ("KRaftVersion", decode::<control_records::KRaftVersionRecord>),
        ControlRecordType::KRaftVoters => ("KRaftVoters", decode::<control_records::VotersRecord>),
    };
    Ok(format!("{name} {}", json(&decode_value(&mut Decoder::new(value), version)?)))
}

/// Formats a value as JSON, with the fields in the order of the schema.
pub(crate) fn json(value: &Value) -> String {
    match value {
        Value::Null => "null".to_owned(),
        Value::Bool(value) => value.to_string(),
        Value::Integer(value) => value.to_string(),
        Value::Float(value) => java::double(*value),
        Value::Uuid(id) => format!("\"{}\"", ids::base64(*id)),
        Value::Text(text) => serde_json::Value::from(&**text).to_string(),
        Value::Bytes(bytes) => format!("\"{}\"", STANDARD.encode(bytes)),
        Value::Array(values) => format!("[{}]", Vec::from_iter(values.iter().map(json)).join(",")),
        Value::Struct(fields) => {
            let fields =
                fields.iter().map(|(name, value)| format!("\"{}\":{}", java_name(name), json(value)));
            format!("{{{}}}", Vec::from_iter(fields).join(","))
        }
    }
}

/// Converts the name of a field: `kraft_version` becomes `kRaftVersion`.
fn java_name(name: &str) -> String {
    let mut name = name.replace("kraft", "k_raft");
    while let Some(index) = name.find('_') {
        name.remove(index);
        name[index..=index].make_ascii_uppercase();
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unregistered_controller_is_decoded() {
        let text = metadata(Bytes::from_static(&[1, 29, 0, 0, 0, 0, 7, 0])).unwrap();
        assert_eq!(text, r#"{"type":"UNREGISTER_CONTROLLER_RECORD","version":0,"data":{"controllerId":7}}"#);
    }
}
