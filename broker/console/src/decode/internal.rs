//! Decodes records of `__consumer_offsets` and `__transaction_state` with the coordinators' codecs.

use milena_core::group::GroupRecord;
use milena_core::transaction::TransactionRecord;
use milena_protocol::Timestamp;
use milena_protocol::records::Excerpt;
use serde_json::{Value, json};

use crate::text::format_time;

/// Returns the key and value as JSON, or `None` for other topics and unknown record types.
pub(super) fn decode(topic: &str, record: &Excerpt) -> Option<[String; 2]> {
    let (key, value) =
        (record.key.as_ref()?.bytes.clone(), record.value.as_ref().map(|value| value.bytes.clone()));
    let decoded = match topic {
        "__consumer_offsets" => group_record_json(GroupRecord::decode(key, value).ok()??)?,
        "__transaction_state" => transaction_record_json(TransactionRecord::decode(key, value).ok()??),
        _ => return None,
    };
    Some(decoded.map(|value| value.to_string()))
}

fn group_record_json(record: GroupRecord) -> Option<[Value; 2]> {
    match record {
        GroupRecord::Offset { key, value } => {
            let value = value.map(|it| json!({"offset": it.offset, "metadata": *it.metadata, "time": format_time(Timestamp(it.commit_timestamp))}));
            Some([
                json!({"group": *key.group, "topic": *key.topic, "partition": key.partition}),
                value.into(),
            ])
        }
        GroupRecord::Group { key, value } => {
            let value = value.map(|it| {
                let members: Vec<_> = it.members.iter().map(|member| &*member.member_id).collect();
                json!({"generation": it.generation, "protocol": it.protocol.as_deref(), "leader": it.leader.as_deref(), "members": members})
            });
            Some([json!({"group": *key.group}), value.into()])
        }
        _ => None,
    }
}

fn transaction_record_json(record: TransactionRecord) -> [Value; 2] {
    let value = record.value.map(|it| {
        let partitions: Vec<_> = it.partitions.iter().map(|(topic, index)| format!("{topic}-{index}")).collect();
        json!({"state": it.state.name(), "producer_id": it.producer_id.0, "epoch": it.epoch.0, "partitions": partitions})
    });
    [json!({"transactional_id": *record.id}), value.into()]
}
