//! Rules for groups that run on Apache Kafka but exceed a limit of Milena.

use std::collections::{BTreeMap, BTreeSet};

use bytestring::ByteString;
use milena_protocol::messages::consumer_group_describe::DescribedGroup as ConsumerGroup;
use milena_protocol::messages::streams_group_describe::DescribedGroup as StreamsGroup;

use super::{Code, Report};
use crate::group::{MEMBERS_MAX, compile_pattern, exceeded_streams_limits};

impl Report {
    /// Checks the size of a consumer group, and the regular expressions of its members.
    pub fn check_consumer_group(&mut self, group: &ConsumerGroup) {
        let count = group.members.len();
        if count > MEMBERS_MAX {
            let reason = format!("The group has {count} members, but the limit is {MEMBERS_MAX}.");
            self.add_group_limit(&group.group_id, &reason);
        }
        let patterns: BTreeSet<&str> =
            group.members.iter().filter_map(|it| it.subscribed_topic_regex.as_deref()).collect();
        for error in patterns.into_iter().filter_map(|pattern| compile_pattern(pattern).err()) {
            self.add_group_limit(
                &group.group_id,
                &format!("A member's regular expression would be rejected: {error}."),
            );
        }
    }

    /// Checks the topology and the members of a streams group. `partition_counts` has the existing topics by name.
    pub fn check_streams_group(
        &mut self,
        group: &StreamsGroup,
        partition_counts: &BTreeMap<ByteString, usize>,
    ) {
        for reason in exceeded_streams_limits(group, partition_counts) {
            self.add_group_limit(&group.group_id, &reason);
        }
    }

    fn add_group_limit(&mut self, id: &str, reason: &str) {
        let remedy = format!(
            "Milena cannot run this group. {reason} Change the application, use a classic group, or delete the group if it is \
             unused."
        );
        self.add(Code::GroupLimit, format!("group {id}"), remedy);
    }
}

#[cfg(test)]
mod tests {
    use milena_protocol::messages::consumer_group_describe::Member as Consumer;
    use milena_protocol::messages::streams_group_describe::{
        KeyValue, Member, Subtopology, TopicInfo, Topology,
    };

    use super::*;
    use crate::migrate::Target;

    fn assert_blocker(report: Report, expected: Option<&str>) {
        let found = report.into_findings();
        assert_eq!(found.len(), usize::from(expected.is_some()), "{expected:?}: {found:?}");
        for (finding, part) in found.iter().zip(expected) {
            assert!(finding.code.is_blocker() && finding.remedy.contains(part), "{part}: {finding:?}");
        }
    }

    fn check_streams(subtopologies: Vec<Subtopology>, members: Vec<Member>) -> Report {
        let topology = Some(Topology { epoch: 0, subtopologies: Some(subtopologies) });
        let group = StreamsGroup { group_id: "g".into(), topology, members, ..Default::default() };
        let mut report = Report::new(Target::Milena);
        report.check_streams_group(&group, &BTreeMap::from([("small".into(), 1), ("large".into(), 20_000)]));
        report
    }

    fn topic(name: &str, partitions: i32) -> TopicInfo {
        TopicInfo { name: name.into(), partitions, ..Default::default() }
    }

    fn reader(id: &str, source: &str) -> Subtopology {
        Subtopology { subtopology_id: id.into(), source_topics: vec![source.into()], ..Default::default() }
    }

    #[test]
    fn topology_blocks_only_above_a_limit() {
        let readers = |count: usize| Vec::from_iter((0..count).map(|id| reader(&id.to_string(), "small")));
        let stores = |count: usize| Subtopology {
            state_changelog_topics: (0..count).map(|id| topic(&id.to_string(), 20_000)).collect(),
            ..reader("0", "large")
        };
        let repartitioned =
            |input: TopicInfo| Subtopology { repartition_source_topics: vec![input], ..reader("0", "small") };
        let topic_configs = vec![KeyValue { key: "k".into(), value: "v".repeat(1_024).into() }; 512];
        for (subtopologies, expected) in [
            (readers(1_000), None),
            (readers(1_001), Some("1000 subtopologies")),
            (vec![reader(&"x".repeat(256), "small")], Some("255 bytes")),
            (vec![repartitioned(TopicInfo { topic_configs, ..topic("r", 1) })], Some("524288 bytes")),
            (vec![repartitioned(topic("large", 0))], None),
            (vec![repartitioned(topic("large", 0)), reader("1", "small")], Some("20001 tasks")),
            (vec![repartitioned(topic("missing", 20_001))], Some("20001 tasks")),
            (vec![stores(5)], None),
            (vec![stores(6)], Some("120000 partitions")),
        ] {
            assert_blocker(check_streams(subtopologies, Vec::new()), expected);
        }
    }

    #[test]
    fn streams_members_block_only_above_a_limit() {
        let member = Member { member_id: "m".into(), ..Default::default() };
        let client_tags = vec![KeyValue { key: "k".into(), value: "v".repeat(8_192).into() }];
        for (members, expected) in [
            (vec![member.clone(); 10_000], None),
            (vec![member.clone(); 10_001], Some("10001 members")),
            (vec![Member { client_tags, ..member }], Some("the limit is 8192")),
        ] {
            assert_blocker(check_streams(Vec::new(), members), expected);
        }
    }

    #[test]
    fn consumer_group_blocks_only_above_a_limit() {
        let classes = r"\W".repeat(257);
        for (count, pattern, expected) in [
            (100_000, "", None),
            (100_001, "t.*", Some("100001 members")),
            (1, classes.as_str(), Some("too many character classes")),
        ] {
            let member = Consumer { subscribed_topic_regex: Some(pattern.into()), ..Default::default() };
            let mut report = Report::new(Target::Milena);
            report
                .check_consumer_group(&ConsumerGroup { members: vec![member; count], ..Default::default() });
            assert_blocker(report, expected);
        }
    }
}
