//! A fixture with the metadata of both clusters, and tests of the parts that all plans share.

use milena_protocol::messages::describe_mirrors::{DescribedMirror, DescribedPartition};
use milena_protocol::messages::metadata_records::{
    ConfigRecord, PartitionRecord, RegisterBrokerRecord, TopicRecord,
};
use milena_protocol::{MetadataRecord, Offset, Uuid};

use super::describe::{FAILED, Progress, Reports};
use super::*;
use crate::config::Properties;
use crate::mirror::MirrorSettings;

mod group_plans;
mod states;
mod topic_plans;

const SOURCE_ID: TopicId = TopicId(Uuid::from_u128(900));

/// Broker 1 syncs the mirror `m`, and broker 2 leads all partitions. Each topic has one partition, which ends at 10.
#[derive(Default)]
struct Fixture {
    image: MetadataImage,
    source: SourceTopics,
    progress: Progress,
    findings: Findings,
    state: SyncState,
    file: Properties,
}

impl Fixture {
    fn new(states: &[(&str, &str)]) -> Self {
        let mut fixture = Self::default();
        for broker_id in 0..3 {
            fixture.replay(RegisterBrokerRecord { broker_id, fenced: broker_id == 0, ..Default::default() });
        }
        fixture.configure("", "mirror.m.bootstrap.servers", "localhost:1");
        for &(name, state) in states {
            fixture.add_local(name);
            fixture.add_source(name, 1);
            fixture.configure(name, keys::NAME, "m");
            fixture.configure(name, keys::STATE, state);
            fixture.configure(name, keys::SOURCE_TOPIC_ID, &SOURCE_ID.to_string());
            let partition = DescribedPartition {
                state: state.into(),
                source_end: Offset(10),
                end: Offset(10),
                ..Default::default()
            };
            fixture.progress.insert(name.into(), vec![partition]);
        }
        fixture.track(0);
        fixture
    }

    fn replay(&mut self, record: impl Into<MetadataRecord>) {
        self.image.replay(self.image.next_offset(), &record.into()).unwrap();
    }

    /// Sets a key of a topic, or of all brokers if `topic` is empty.
    fn configure(&mut self, topic: &str, key: &str, value: &str) {
        let kind = if topic.is_empty() { ResourceType::Broker } else { ResourceType::Topic };
        self.replay(ConfigRecord {
            resource_type: kind as i8,
            resource_name: topic.into(),
            name: key.into(),
            value: Some(value.into()),
        });
    }

    fn add_local(&mut self, name: &str) {
        let topic_id = Uuid::from_u128(100 + self.image.topic_count() as u128);
        self.replay(TopicRecord { name: name.into(), topic_id });
        let directories = vec![Uuid::from_u128(500)];
        self.replay(PartitionRecord {
            topic_id,
            partition_id: 0,
            replicas: vec![2],
            isr: vec![2],
            leader: 2,
            directories,
            ..Default::default()
        });
    }

    fn add_source(&mut self, name: &str, partitions: i32) {
        let leaders = (0..partitions).map(|index| (PartitionIndex(index), NodeId(7))).collect();
        self.source.insert(name.into(), SourceTopic { id: SOURCE_ID, leaders, replicas: 1 });
    }

    fn recreate_source(&mut self, name: &str) {
        self.source.get_mut(name).unwrap().id = TopicId(Uuid::from_u128(901));
    }

    fn partition(&mut self, topic: &str) -> &mut DescribedPartition {
        &mut self.progress.get_mut(topic).unwrap()[0]
    }

    fn settings(&self) -> MirrorSettings {
        MirrorSettings::parse("m", &cluster_values(&self.image)).unwrap()
    }

    fn track(&mut self, now_ms: i64) -> Copies {
        let copies = copies(&self.image, "m");
        self.state.promotion.track(Timestamp(now_ms), &copies);
        copies
    }

    fn reports(&self) -> Reports {
        let (name, copies) = (ByteString::from("m"), copies(&self.image, "m"));
        let syncing = describe::report(&name, &copies, Progress::new(), Some(&self.state));
        let leading = describe::report(&name, &copies, self.progress.clone(), None);
        [(NodeId(1), Ok(vec![syncing])), (NodeId(2), Ok(vec![leading]))].into()
    }

    fn describe(&self) -> DescribedMirror {
        describe::merge(&self.image, &"m".into(), &self.reports())
    }

    fn warns(&self, text: &str) -> bool {
        self.findings.warnings.iter().any(|warning| warning.contains(text))
    }
}

/// Formats the values that `changes` set.
fn values(changes: &[AlterConfigsResource]) -> Vec<String> {
    let all = changes
        .iter()
        .flat_map(|topic| topic.configs.iter().map(move |config| (&topic.resource_name, config)));
    all.filter_map(|(topic, config)| Some(format!("{topic} {}={}", config.name, config.value.as_ref()?)))
        .collect()
}

#[test]
fn first_active_broker_syncs_and_notices_only_changes_of_state() {
    let mut fixture = Fixture::new(&[("a", "following")]);
    assert_eq!(sync_broker(&fixture.image), Some(NodeId(1)));
    let known = fixture.track(0);
    fixture.add_local("other");
    fixture.configure("a", "retention.ms", "5");
    assert!(!states_differ(&fixture.image, "m", &known));
    fixture.configure("a", keys::STATE, "stopped");
    assert!(states_differ(&fixture.image, "m", &known));
}

#[test]
fn requests_and_warnings_are_limited() {
    assert_eq!(
        in_requests(vec![4_000, 1_000, 1, 6_000, 1], |it: &usize| *it),
        [vec![4_000, 1_000], vec![1], vec![6_000], vec![1]]
    );
    let mut findings = Findings::default();
    (0..1_000).for_each(|index| findings.warn(format!("{index}\n{}", "é".repeat(1_000))));
    assert_eq!(findings.warnings.len(), WARNINGS_MAX + 1);
    assert!(findings.warnings.iter().all(|it| it.chars().count() <= TEXT_CHARS_MAX && !it.contains('\n')));
}

#[test]
fn sync_with_a_previous_pattern_is_not_reported() {
    let mut fixture = Fixture::new(&[("a", "following")]);
    fixture.state.last_sync = Some(Timestamp(7));
    fixture.state.topics_pattern = "previous".into();
    assert_eq!(fixture.describe().last_sync_ms, -1);
    fixture.state.topics_pattern = fixture.settings().topics_pattern().into();
    assert_eq!(fixture.describe().last_sync_ms, 7);
}

#[test]
fn description_takes_progress_only_from_the_leader() {
    let mut fixture = Fixture::new(&[("a", "following")]);
    fixture.state.findings.fail("denied");
    let mirror = fixture.describe();
    assert_eq!((mirror.error.as_deref(), mirror.last_sync_ms), (Some("denied"), -1));
    assert_eq!(mirror.topics[0].partitions, fixture.progress["a"]);
    let mut reports = fixture.reports();
    let of_former_leader = reports.insert(NodeId(2), Err("down".into())).unwrap();
    reports.insert(NodeId(1), of_former_leader);
    let mirror = describe::merge(&fixture.image, &"m".into(), &reports);
    let partition = &mirror.topics[0].partitions[0];
    assert_eq!(
        (partition.lag(), partition.error.as_deref()),
        (None, Some("cannot get the progress from broker 2: down"))
    );
}
