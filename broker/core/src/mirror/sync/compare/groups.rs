//! Compares the committed offsets of groups, and the start offsets of share groups.

use std::collections::{BTreeMap, BTreeSet};

use bytestring::ByteString;
use milena_protocol::messages::offset_fetch::OffsetFetchResponseGroup;
use milena_protocol::{ErrorCode, Offset, PartitionIndex, TopicId};

use super::Comparison;
use crate::config::{Key, group};
use crate::metadata::{ConfigResource, ResourceType};
use crate::mirror::promotion::SourceEnds;
use crate::mirror::sync::groups::{SourceGroups, unmatched_pattern};
use crate::mirror::sync::topics::SourceConfigs;
use crate::mirror::verify::{BLOCKER, INFO, PENDING};

const SHARE_KEYS: [&Key; 3] = [
    &group::ERRORS_DEADLETTERQUEUE_TOPIC_NAME,
    &group::SHARE_AUTO_OFFSET_RESET,
    &group::SHARE_ISOLATION_LEVEL,
];

/// Offsets by group, topic and partition.
type GroupOffsets = BTreeMap<(ByteString, ByteString, PartitionIndex), i64>;

impl Comparison<'_> {
    /// Compares the offsets of the groups that the mirror copies.
    pub fn groups(&mut self, here: &[OffsetFetchResponseGroup], source: &[SourceGroups], ends: &SourceEnds) {
        let matched = source.iter().flat_map(|it| it.all_offsets()).count();
        if let Some(text) = unmatched_pattern(self.settings, matched) {
            self.differences.add(BLOCKER, text);
        } else if matched == 0 && !self.settings.groups_pattern().is_empty() {
            self.differences.add(
                INFO,
                "the source has no groups, or hides them because the mirror lacks DESCRIBE on them",
            );
        }
        for group in source.iter().flat_map(|it| &it.excluded) {
            self.differences.add(INFO, format!("group {group} is not copied"));
        }
        let mut here = self.committed(here.iter(), "here");
        let there = self.committed(source.iter().flat_map(|it| it.all_offsets()), "at the source");
        let existing =
            BTreeSet::from_iter(source.iter().flat_map(|it| it.all_offsets()).map(|it| &it.group_id));
        let mut share_groups = BTreeSet::new();
        for group in source.iter().flat_map(|it| &it.share_offsets) {
            share_groups.insert(&group.group_id);
            self.missing_starts(group, &mut here, &there, ends);
        }
        for key @ (group, topic, index) in BTreeSet::from_iter(here.keys().chain(there.keys())) {
            let (here, there) = (here.get(key), there.get(key));
            let end = ends.get(&(topic.clone(), *index)).and_then(|it| it.as_ref().ok());
            let (severity, advice) = match (here, there) {
                (_, Some(there))
                    if self.later_starts.get(&(topic.clone(), *index)).is_some_and(|start| there < start) =>
                {
                    (BLOCKER, ", so it would skip records that only the source still has")
                }
                _ if here == there => continue,
                // The mirror deletes no groups, so those that have expired at the source stay here.
                _ if !existing.contains(group) => (INFO, ""),
                _ if here > there && share_groups.contains(group) => (
                    BLOCKER,
                    ", so it would skip records; run kafka-share-groups --delete-offsets here for this topic",
                ),
                _ if here > there => (
                    BLOCKER,
                    ", so it would skip records; run kafka-consumer-groups --delete-offsets here for this topic",
                ),
                (Some(here), _) if end == Some(&Offset(*here)) => (INFO, ", which is the end of the log"),
                _ => (PENDING, ""),
            };
            let [here, there] = [here, there].map(|it| it.map_or("none".to_owned(), i64::to_string));
            let text = format!(
                "group {group} has the offset {there} for {topic}-{index} at the source and {here} here{advice}"
            );
            self.differences.add(severity, text);
        }
    }

    /// Compares the keys that decide which records a share group gets, and where its dead letters go. The mirror copies none.
    pub fn share_configs(&mut self, source: &SourceConfigs) {
        for (id, described) in source {
            if described.error_code != 0 {
                self.differences
                    .add(INFO, format!("the source does not describe the configuration of share group {id}"));
            }
            let own = self.image.config(&ConfigResource::new(ResourceType::Group, id.clone()));
            for key in SHARE_KEYS {
                let there = described
                    .configs
                    .iter()
                    .find(|it| it.name == key.name)
                    .and_then(|it| it.value.as_deref());
                let here =
                    own.and_then(|it| it.get(key.name)).map_or(key.default.unwrap_or_default(), |it| it);
                if let Some(there) = there.filter(|there| key.display_value(there) != key.display_value(here))
                {
                    let name = key.name;
                    let text = format!(
                        "share group {id} has {name}={there} at the source and {here} here; set it with kafka-configs --group"
                    );
                    let delivers_other_records = name == group::SHARE_ISOLATION_LEVEL.name;
                    self.differences.add(if delivers_other_records { BLOCKER } else { INFO }, text);
                }
            }
        }
    }

    /// Reports the partitions with records for which a share group has stored no start offset at the source. It would skip them
    /// here, unless a user has chosen an offset. Such an offset is no difference, so it is removed from `here`.
    fn missing_starts(
        &mut self,
        group: &OffsetFetchResponseGroup,
        here: &mut GroupOffsets,
        there: &GroupOffsets,
        ends: &SourceEnds,
    ) {
        let id = &group.group_id;
        for topic in group.topics.iter().filter(|topic| topic.partitions.iter().all(|it| it.error_code == 0))
        {
            let name = &topic.name;
            let Some(source) = self.source.get(name) else { continue };
            for &index in source.leaders.keys() {
                let key = (id.clone(), name.clone(), index);
                let has_records =
                    matches!(ends.get(&(name.clone(), index)), Some(Ok(end)) if *end > Offset::ZERO);
                if !there.contains_key(&key) && here.remove(&key).is_none() && has_records {
                    let text = format!(
                        "share group {id} has no start offset for {name}-{index} at the source, so it could skip records; \
                         choose one here with kafka-share-groups --reset-offsets --topic {name}:{index}"
                    );
                    self.differences.add(BLOCKER, text);
                }
            }
        }
    }

    fn committed<'g>(
        &mut self,
        groups: impl Iterator<Item = &'g OffsetFetchResponseGroup>,
        place: &str,
    ) -> GroupOffsets {
        let mut offsets = GroupOffsets::new();
        for group in groups {
            let mut codes = BTreeSet::from([group.error_code]);
            for topic in &group.topics {
                // The responses of this cluster have topic ids.
                let name = self.image.topic_by_id(TopicId(topic.topic_id)).map_or(&topic.name, |it| &it.name);
                for it in topic.partitions.iter().filter(|_| self.copies.contains_key(name)) {
                    let key = (group.group_id.clone(), name.clone(), PartitionIndex(it.partition_index));
                    codes.insert(it.error_code);
                    offsets.extend((it.committed_offset >= 0).then_some((key, it.committed_offset)));
                }
            }
            for code in codes
                .into_iter()
                .map(ErrorCode::from)
                .filter(|it| !it.is_none() && *it != ErrorCode::GroupIdNotFound)
            {
                self.differences.add(
                    PENDING,
                    format!("group {} has no known offsets {place}: {}", group.group_id, code.name()),
                );
            }
        }
        offsets
    }
}
