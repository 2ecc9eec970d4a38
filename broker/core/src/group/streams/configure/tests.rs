//! Tests of derived partition counts and statuses. `topology::tests::request` explains the notation of topologies.

use milena_protocol::messages::metadata_records::{PartitionRecord, TopicRecord};
use milena_protocol::messages::streams_group_heartbeat::KeyValue;
use uuid::Uuid;

use super::*;
use crate::group::settings::SUBTOPOLOGIES_MAX;
use crate::group::streams::topology::tests::{request, topology};

/// Returns an image with the topics `two`, `three` and `five`, which are named after their partition counts.
pub(in crate::group::streams) fn image() -> MetadataImage {
    let mut image = MetadataImage::default();
    for (id, name, count) in [(102, "two", 2), (103, "three", 3), (105, "five", 5)] {
        let topic_id = Uuid::from_u128(id);
        image.replay(image.next_offset(), &TopicRecord { name: name.into(), topic_id }.into()).unwrap();
        for partition_id in 0..count {
            let partition = PartitionRecord { topic_id, partition_id, ..PartitionRecord::default() };
            image.replay(image.next_offset(), &partition.into()).unwrap();
        }
    }
    image
}

fn configured(subtopologies: &[&str]) -> ConfiguredTopology {
    configure(&topology(subtopologies), &image()).unwrap()
}

#[track_caller]
fn check_counts(subtopologies: &[&str], tasks: &[i32], missing: &[(&str, i32)]) {
    let result = configured(subtopologies);
    assert_eq!(result.subtopologies.values().map(|it| it.task_count).collect::<Vec<_>>(), tasks);
    let topics: Vec<_> = result.missing_topics.iter().map(|it| (&*it.name, it.num_partitions)).collect();
    assert_eq!(topics, missing);
    assert_eq!(result.is_ready(), missing.is_empty());
}

#[track_caller]
fn check_incorrect(subtopologies: &[&str], detail: &str) {
    let status = Some(StreamsStatus::IncorrectlyPartitionedTopics.with_detail(detail));
    assert_eq!(configured(subtopologies), ConfiguredTopology { status, ..Default::default() });
}

#[test]
fn counts_follow_the_largest_input_topic() {
    check_counts(&["two five +log"], &[5], &[("log", 5)]);
    check_counts(&["<s +log", "<r >s", "two three >r"], &[3, 3, 3], &[("log", 3), ("r", 3), ("s", 3)]);
    check_counts(&["two >r", "<r:7 >s", "<s"], &[2, 7, 7], &[("r", 7), ("s", 7)]);
    check_counts(&["two <s >r", "<r >s"], &[2, 2], &[("r", 2), ("s", 2)]);
    check_counts(&["two +two >three", "<three:3"], &[2, 3], &[]);
}

#[test]
fn the_first_visit_with_a_known_input_decides_a_count() {
    check_counts(&["two >r", "five >r", "<r"], &[2, 5, 2], &[("r", 2)]);
    check_counts(&["two <r >s", "five >r", "<s"], &[5, 5, 2], &[("r", 5), ("s", 2)]);
    check_counts(&["<q <r >s", "two >q", "five >r", "<s"], &[5, 2, 5, 5], &[("q", 2), ("r", 5), ("s", 5)]);
}

#[test]
fn the_longest_chain_is_resolved() {
    let mut chain: Vec<_> = (1..SUBTOPOLOGIES_MAX).map(|link| format!("<r{link} >r{}", link - 1)).collect();
    chain.push(format!("two >r{}", SUBTOPOLOGIES_MAX - 1));
    let result = configured(&chain.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(result.subtopologies.values().filter(|it| it.task_count == 2).count(), SUBTOPOLOGIES_MAX);
}

#[test]
fn copartitioned_topics_get_a_common_count() {
    check_counts(&["five >r", "two <r = +log"], &[5, 2], &[("log", 2), ("r", 2)]);
    check_counts(&["two >r", "five >s", "<r <s ="], &[2, 5, 5], &[("r", 5), ("s", 5)]);
    check_counts(&["five >r >s", "<r:3 <s ="], &[5, 3], &[("r", 3), ("s", 3)]);
    check_counts(&["five >q >r >s", "<q:1", "<r <s ="], &[5, 1, 1], &[("q", 1), ("r", 1), ("s", 1)]);
    check_counts(&["= <r:1 <s:2"], &[2], &[("r", 1), ("s", 2)]);
}

#[test]
fn conflicting_counts_are_reported() {
    let differ = "Following topics do not have the same number of partitions:";
    check_incorrect(&["two five ="], &format!("{differ} [{{five=5, two=2}}]"));
    check_incorrect(&["<r:1 <s:2 ="], &format!("{differ} [{{r=1, s=2}}]"));
    check_incorrect(
        &["two <r:3 ="],
        "Number of partitions [3] of repartition topic [r] doesn't match number of partitions [2] of the source topic.",
    );
    let existing = "Existing topic three has different number of partitions: expected 2, found 3";
    check_incorrect(&["two +log +three"], existing);
    check_incorrect(&["two >three", "<three"], existing);
    check_incorrect(&["<three:2 ="], existing);
}

#[test]
fn tasks_and_internal_partitions_are_limited() {
    assert_eq!(configured(&["<r:20000 +a +b +c +d"]).missing_topics.len(), 5);
    check_incorrect(&["<r:20000", "<s:1"], "The topology needs 20001 tasks, but the limit is 20000.");
    check_incorrect(
        &["<r:2147483647", "two"],
        "The topology needs 2147483649 tasks, but the limit is 20000.",
    );
    check_incorrect(
        &["<r:20000 <s:1 +a +b +c +d"],
        "The topology needs 100001 partitions of internal topics, but the limit is 100000.",
    );
}

#[test]
fn no_internal_topic_is_requested_while_source_topics_are_missing() {
    let detail = "Source topics a, b, c and 2 additional topics are missing.";
    let status = Some(StreamsStatus::MissingSourceTopics.with_detail(detail));
    assert_eq!(configured(&["e d a two +log", "c b a"]), ConfiguredTopology { status, ..Default::default() });
}

#[test]
fn missing_internal_topics_have_the_requested_settings() {
    let mut sent = request(&["two >r", "<r +log"]);
    let changelog = &mut sent.subtopologies[1].state_changelog_topics[0];
    changelog.replication_factor = 3;
    changelog.topic_configs.push(KeyValue { key: "cleanup.policy".into(), value: "compact".into() });
    let result = configure(&Topology::from_request(&sent).unwrap(), &image()).unwrap();

    let status = StreamsStatus::MissingInternalTopics.with_detail("Internal topics are missing: log, r");
    assert_eq!(result.status, Some(status));
    assert_eq!(result.subtopologies.values().map(|it| it.is_stateful).collect::<Vec<_>>(), [false, true]);
    let config = CreatableTopicConfig { name: "cleanup.policy".into(), value: Some("compact".into()) };
    let settings: Vec<_> =
        result.missing_topics.into_iter().map(|it| (it.replication_factor, it.configs)).collect();
    assert_eq!(settings, [(3, vec![config]), (-1, vec![])]);
}

#[test]
fn unresolvable_topologies_are_rejected() {
    let mut stored = topology(&["two ="]).value;
    stored.subtopologies[0].copartition_groups[0].source_topics.push(9);
    let cases = [
        (topology(&["<r >s", "<s >r"]), "There may be loops"),
        (topology(&["two <r"]), "never used as a sink topic"),
        (topology(&["two", "+log"]), "No source topics found for subtopology 1"),
        (Topology::new(stored), "out of range"),
    ];
    for (unresolvable, expected) in cases {
        let text = configure(&unresolvable, &image()).unwrap_err().text();
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn derived_counts_are_described_only_for_a_ready_topology() {
    for (words, expected) in [("two +two", vec![("two", 2)]), ("two +two +log", vec![("log", 0), ("two", 0)])]
    {
        let described = topology(&[words]).describe(Some(&configured(&[words]))).subtopologies.unwrap();
        let changelogs = described[0].state_changelog_topics.iter();
        assert_eq!(changelogs.map(|it| (&*it.name, it.partitions)).collect::<Vec<_>>(), expected);
    }
}
