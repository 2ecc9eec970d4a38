//! The coordinator's view of the cluster's topics: the metadata image, and the hashes that show when a group must rebalance.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytestring::ByteString;
use milena_protocol::{Offset, TopicId};
use twox_hash::XxHash3_64;

use crate::metadata::{ConfigResource, MetadataImage, ResourceType, TopicImage};
use crate::mirror::{TopicState, keys};

/// The current metadata image with cached topic hashes.
#[derive(Debug, Clone, Default, PartialEq)]
pub(in crate::group) struct Topics {
    pub(in crate::group) image: Arc<MetadataImage>,
    /// The metadata offset at the last change of a replica assignment or broker.
    pub(in crate::group) version: Offset,
    /// The metadata offset at the last creation or deletion of a topic.
    pub(super) names_version: Offset,
    hashes: BTreeMap<TopicId, i64>,
}

impl Topics {
    pub(in crate::group) fn set_image(&mut self, image: Arc<MetadataImage>) {
        if !image.shares_assignments_with(&self.image) {
            self.version = image.next_offset();
            self.hashes.retain(|id, _| image.shares_topic_assignment_with(&self.image, *id));
        }
        if !image.shares_topic_names_with(&self.image) {
            self.names_version = image.next_offset();
        }
        self.image = image;
    }

    /// Returns the current id of a topic, or zero if it does not exist.
    pub(in crate::group) fn id_of(&self, name: &str) -> TopicId {
        self.image.topic(name).map_or(TopicId::ZERO, |topic| topic.id)
    }

    /// Returns the state of a mirrored topic, or `None` for any other topic.
    pub(in crate::group) fn mirror_state(&self, name: &ByteString) -> Option<TopicState> {
        let values = self.image.config(&ConfigResource::new(ResourceType::Topic, name.clone()))?;
        TopicState::parse(values.get(keys::STATE)?)
    }

    /// Returns the ids of the named topics that exist.
    pub(super) fn ids<'a>(&self, names: impl Iterator<Item = &'a ByteString>) -> BTreeSet<TopicId> {
        names.filter_map(|name| Some(self.image.topic(name)?.id)).collect()
    }

    /// Returns the metadata hash of these topics (KIP-1101). It must equal the hash that Kafka computes. Otherwise every group
    /// would rebalance after a migration from or to Kafka.
    pub(in crate::group) fn hash(&mut self, names: &BTreeSet<&ByteString>) -> i64 {
        let mut bytes = Vec::new();
        for topic in names.iter().filter_map(|name| self.image.topic(name)) {
            let hash = self.hashes.entry(topic.id).or_insert_with(|| topic_hash(&self.image, topic));
            bytes.extend(hash.to_le_bytes());
        }
        if bytes.is_empty() { 0 } else { XxHash3_64::oneshot(&bytes).cast_signed() }
    }
}

fn topic_hash(image: &MetadataImage, topic: &TopicImage) -> i64 {
    let length = |text: &str| i32::try_from(text.encode_utf16().count()).unwrap_or(i32::MAX).to_le_bytes();
    let push = |bytes: &mut Vec<u8>, text: &str| {
        bytes.extend(text.encode_utf16().flat_map(u16::to_le_bytes).chain(length(text)));
    };
    let (high, low) = topic.id.0.as_u64_pair();
    let mut bytes = [&[0][..], &high.to_le_bytes(), &low.to_le_bytes()].concat();
    push(&mut bytes, &topic.name);
    bytes.extend(topic.partition_count().to_le_bytes());
    for (index, partition) in topic.partitions() {
        bytes.extend(index.0.to_le_bytes());
        let mut racks: Vec<_> =
            partition.replicas.iter().filter_map(|id| image.broker(*id)?.rack.as_ref()).collect();
        racks.sort();
        for rack in racks {
            bytes.extend(length(rack));
            push(&mut bytes, rack);
        }
    }
    XxHash3_64::oneshot(&bytes).cast_signed()
}
