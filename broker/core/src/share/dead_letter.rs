//! Dead letters (KIP-1191): the checks of a group's dead-letter topic, and the records that are written to it.
//!
//! Source: `ShareGroupDLQStateManager` and `ShareGroupDLQRecordFetcher` of Apache Kafka 4.4.

use bytes::Bytes;
use bytestring::ByteString;
use milena_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use milena_protocol::records::{BatchBuilder, Excerpts, Field, NewRecord, batches};
use milena_protocol::{NodeId, Offset, PartitionIndex, Timestamp, TopicId};

use super::ShareKey;
use crate::clamp;
use crate::config::broker::coordinators;
use crate::config::group::{self, GroupConfig};
use crate::config::{Key, Properties, topic};
use crate::metadata::features::{DEAD_LETTER_SHARE_LEVEL, SHARE_VERSION};
use crate::metadata::{ConfigResource, MetadataImage, ResourceType, topic_name};

/// The maximum size of a batch with more than one dead letter.
pub const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// The maximum size of a dead letter without its key, value, topic name and group id.
const OVERHEAD_BYTES_MAX: usize = 256;

/// The reason why a record is not delivered again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// A member rejected the record.
    Rejected,
    /// The last allowed delivery failed.
    DeliveryLimit,
}

/// A record for the dead-letter topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetter {
    /// The offset of the source record.
    pub offset: Offset,
    /// The number of deliveries of the source record.
    pub delivery_count: i16,
    /// The reason for the dead letter.
    pub cause: Cause,
    /// The key of the source record, if it is copied.
    pub key: Option<Vec<u8>>,
    /// The value of the source record, if it is copied.
    pub value: Option<Vec<u8>>,
}

impl DeadLetter {
    /// Returns the size of the key and the value.
    pub fn copied_bytes(&self) -> usize {
        self.key.iter().chain(&self.value).map(Vec::len).sum()
    }
}

/// The result of checking a group's dead-letter topic.
#[derive(Debug, Clone, PartialEq)]
pub enum Destination {
    /// The topic exists and accepts dead letters.
    Ready(Target),
    /// The topic must be created first.
    Missing(CreatableTopic),
    /// The group no longer has a dead-letter topic.
    Removed,
    /// The configuration does not allow the group's topic, for this reason.
    Invalid(&'static str),
}

/// The partition that gets the dead letters of a share partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// The name of the dead-letter topic.
    pub name: ByteString,
    /// The id of the dead-letter topic.
    pub id: TopicId,
    /// The source partition's index, modulo the number of partitions.
    pub index: PartitionIndex,
    /// The partition's leader, if it has one.
    pub leader: Option<NodeId>,
    /// The topic's `max.message.bytes`.
    pub bytes_max: usize,
    /// Whether dead letters contain the key and value of the source record.
    pub copies_records: bool,
}

/// Returns true if the cluster supports dead letters and the group names a topic for them.
pub fn is_enabled(image: &MetadataImage, group: &ByteString) -> bool {
    configured_name(image, group).is_some()
        && image.features().get(SHARE_VERSION).is_some_and(|level| *level >= DEAD_LETTER_SHARE_LEVEL)
}

fn configured_name<'a>(image: &'a MetadataImage, group: &ByteString) -> Option<&'a str> {
    let values = image.config(&ConfigResource::new(ResourceType::Group, group.clone()))?;
    let name = values.get(group::ERRORS_DEADLETTERQUEUE_TOPIC_NAME.name)?.trim();
    (!name.is_empty()).then_some(name)
}

/// Checks the dead-letter topic of a share partition on the broker `node`, whose static configuration is `file`.
pub fn destination(image: &MetadataImage, node: NodeId, file: &Properties, key: &ShareKey) -> Destination {
    let Some(name) = configured_name(image, &key.group) else {
        return Destination::Removed;
    };
    if name.starts_with("__") || topic_name::validate(name).is_err() {
        return Destination::Invalid("the topic name is invalid or reserved");
    }
    let layers = image.layers(node, Some(&ConfigResource::new(ResourceType::Topic, name)), file);
    let broker_value =
        |key: &'static Key| layers.broker(key).into_iter().find_map(|entry| entry.value).unwrap_or_default();
    let is_true = |text: String| text.trim().eq_ignore_ascii_case("true");
    if !name.starts_with(broker_value(&coordinators::ERRORS_DEADLETTERQUEUE_TOPIC_NAME_PREFIX).trim()) {
        return Destination::Invalid("the topic name lacks errors.deadletterqueue.topic.name.prefix");
    }
    let Some(found) = image.topic(name) else {
        return if is_true(broker_value(&coordinators::ERRORS_DEADLETTERQUEUE_AUTO_CREATE_TOPICS_ENABLE)) {
            Destination::Missing(new_topic(name))
        } else {
            Destination::Invalid("the topic does not exist")
        };
    };
    if !layers.boolean(&topic::ERRORS_DEADLETTERQUEUE_GROUP_ENABLE) {
        return Destination::Invalid("the topic lacks errors.deadletterqueue.group.enable=true");
    }
    let index = PartitionIndex(key.partition.1.0 % found.partition_count().max(1));
    let config = GroupConfig::new(image, node, file, &key.group);
    Destination::Ready(Target {
        name: found.name.clone(),
        id: found.id,
        index,
        leader: image.leader(name, index),
        bytes_max: clamp::count(layers.integer(&topic::MAX_MESSAGE_BYTES)),
        copies_records: is_true(config.text(&group::ERRORS_DEADLETTERQUEUE_COPY_RECORD_ENABLE)),
    })
}

fn new_topic(name: &str) -> CreatableTopic {
    let config =
        |key: &Key, value: &str| CreatableTopicConfig { name: key.name.into(), value: Some(value.into()) };
    CreatableTopic {
        name: name.into(),
        num_partitions: -1,
        replication_factor: -1,
        assignments: Vec::new(),
        configs: vec![
            config(&topic::ERRORS_DEADLETTERQUEUE_GROUP_ENABLE, "true"),
            config(&topic::MESSAGE_TIMESTAMP_TYPE, "CreateTime"),
        ],
    }
}

/// Copies keys and values into `letters`, which are in offset order. `source` is a read of the log at the first letter's offset.
///
/// Returns the letters that `source` covers, and stops when it has copied [`BATCH_BYTES_MAX`]. A letter gets no key and value if
/// its record was compacted, is in a damaged batch, or exceeds `bytes_max`.
pub fn copy_records(mut letters: Vec<DeadLetter>, source: Bytes, bytes_max: usize) -> Vec<DeadLetter> {
    let (mut covered, mut copied_bytes) = (0, 0);
    for batch in batches(source).map_while(Result::ok) {
        let end = letters.partition_point(|letter| letter.offset <= batch.header().last_offset());
        if end <= covered {
            continue;
        }
        covered = end;
        // A consumer rejects a batch with a wrong CRC. A copy would give the damaged records a valid CRC.
        let Ok(records) = batch.check_crc().and_then(|()| Excerpts::of(&batch, bytes_max)) else { continue };
        for record in records.map_while(Result::ok) {
            let Ok(index) = letters.binary_search_by_key(&record.offset, |letter| letter.offset) else {
                continue;
            };
            let size_bytes: usize =
                record.key.iter().chain(&record.value).map(|field| field.size_bytes).sum();
            if size_bytes <= bytes_max {
                // A slice would keep the whole decompressed batch in memory.
                let copy = |field: Field| field.bytes.to_vec();
                letters[index].key = record.key.map(copy);
                letters[index].value = record.value.map(copy);
                copied_bytes += size_bytes;
            }
            if copied_bytes >= BATCH_BYTES_MAX {
                letters.truncate(index + 1);
                return letters;
            }
        }
    }
    letters.truncate(covered);
    letters
}

/// Encodes the first letter, and the following ones that fit into `bytes_max`. `topic` is the name of the source topic.
pub fn encode(
    key: &ShareKey,
    topic: &str,
    letters: &[DeadLetter],
    now: Timestamp,
    bytes_max: usize,
) -> BatchBuilder {
    let (mut batch, partition) = (BatchBuilder::new(Offset::ZERO), key.partition.1.0.to_string());
    let overhead_bytes = OVERHEAD_BYTES_MAX + topic.len() + key.group.len();
    for letter in letters {
        if !batch.is_empty() && batch.size_bytes() + overhead_bytes + letter.copied_bytes() > bytes_max {
            break;
        }
        let (offset, count) = (letter.offset.0.to_string(), letter.delivery_count.to_string());
        let message = match letter.cause {
            Cause::Rejected => "Offset rejected by client.",
            Cause::DeliveryLimit => "Offset delivery count exceeded the threshold.",
        };
        let headers = [
            ("__dlq.errors.topic", topic),
            ("__dlq.errors.partition", partition.as_str()),
            ("__dlq.errors.offset", offset.as_str()),
            ("__dlq.errors.group", &key.group[..]),
            ("__dlq.errors.delivery.count", count.as_str()),
            ("__dlq.errors.message", message),
        ];
        batch.push(NewRecord {
            timestamp: now,
            key: letter.key.as_deref(),
            value: letter.value.as_deref(),
            headers: &headers.map(|(name, value)| (name, Some(value.as_bytes()))),
        });
    }
    batch
}

#[cfg(test)]
mod tests {
    use milena_protocol::records::Compression;

    use super::*;

    fn letter(offset: i64) -> DeadLetter {
        DeadLetter {
            offset: Offset(offset),
            delivery_count: i16::MAX,
            cause: Cause::DeliveryLimit,
            key: None,
            value: None,
        }
    }

    /// Copies from a compressed batch at offset 10 whose values have these sizes. Returns the copied sizes.
    fn copy(offsets: &[i64], sizes: &[usize], bytes_max: usize) -> Vec<usize> {
        let mut batch = BatchBuilder::new(Offset(10)).compression(Compression::Lz4);
        for size in sizes {
            batch.push(NewRecord { value: Some(vec![0; *size].as_slice()), ..NewRecord::default() });
        }
        let letters = offsets.iter().copied().map(letter).collect();
        copy_records(letters, batch.build().into_bytes(), bytes_max)
            .iter()
            .map(DeadLetter::copied_bytes)
            .collect()
    }

    #[test]
    fn compacted_and_oversized_records_are_not_copied() {
        assert_eq!(copy(&[9, 10, 12, 13], &[1, 2, 101, 100], 100), [0, 1, 0, 100]);
    }

    #[test]
    fn damaged_records_are_not_copied() {
        let mut batch = BatchBuilder::new(Offset(10));
        batch.push(NewRecord { value: Some(b"value".as_slice()), ..NewRecord::default() });
        let mut source = batch.build().into_bytes().to_vec();
        let in_value = source.len() - 2;
        source[in_value] ^= 1;
        assert_eq!(copy_records(vec![letter(10)], source.into(), 100), [letter(10)]);
    }

    #[test]
    fn copying_stops_at_the_end_of_the_read_or_at_the_size_limit() {
        assert_eq!(copy(&[11, 12], &[1, 2], 100), [2]);
        assert_eq!(copy(&[10, 11], &[BATCH_BYTES_MAX, 2], usize::MAX), [BATCH_BYTES_MAX]);
    }

    #[test]
    fn only_a_single_letter_exceeds_the_batch_size() {
        let key = ShareKey::new("workers", (TopicId::ZERO, PartitionIndex(i32::MAX)));
        let letters = vec![DeadLetter { value: Some(vec![0; 100]), ..letter(i64::MAX) }; 3];
        let batch = |bytes_max| encode(&key, "jobs", &letters, Timestamp(0), bytes_max);
        for bytes_max in 0..1200 {
            assert!(batch(bytes_max).count() == 1 || batch(bytes_max).size_bytes() <= bytes_max);
        }
        assert_eq!((batch(0).count(), batch(1200).count()), (1, 3));
    }
}
