//! Tests of the rules for a move in place.

use milena_protocol::messages::describe_configs::{DescribeConfigsResourceResult, DescribeConfigsSynonym};
use milena_protocol::messages::describe_quorum::{ReplicaState, ResponsePartitionData};
use milena_protocol::messages::metadata::{
    MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};

use super::*;
use crate::acl::AclText;
use crate::config::effective::Source::{self, DynamicBroker, DynamicDefaultBroker, StaticBroker, Topic};

fn findings(target: Target, check: impl FnOnce(&mut Report)) -> Vec<Finding> {
    let mut report = Report::new(target);
    check(&mut report);
    report.into_findings()
}

fn summary(check: impl FnOnce(&mut Report)) -> String {
    let lines =
        findings(Target::Milena, check).into_iter().map(|it| format!("{} {}", it.code.name(), it.subject));
    lines.collect::<Vec<_>>().join("; ")
}

fn assert_setting(target: Target, source: Source, line: &str, expected: &str) {
    let (name, value) = line.split_once('=').map_or((line, None), |(name, value)| (name, Some(value)));
    let found = findings(target, |report| report.check_setting("owner", Setting { name, value, source }));
    assert_eq!(found.first().map_or("", |it| it.code.name()), expected, "{line}");
    assert!(!format!("{found:?}").contains("hunter2"), "{found:?}");
}

#[test]
fn keys_that_milena_rejects_or_ignores_are_reported_without_secrets() {
    for (source, line, expected) in [
        (StaticBroker, "num.io.threads=16", ""),
        (StaticBroker, "super.users", ""),
        (StaticBroker, "num.partitions=${env:COUNT}", ""),
        (StaticBroker, "remote.log.storage.system.enable=false", ""),
        (StaticBroker, "remote.log.storage.system.enable=true", "config-key"),
        (StaticBroker, "authorizer.class.name=a.B", "config-key"),
        (StaticBroker, "group.streams.assignors=sticky,a.B", "config-key"),
        (StaticBroker, "group.streams.topology.description.plugin.class=a.B", "config-key"),
        (StaticBroker, "group.share.dlq.manager.class.name=", "ignored-key"),
        (StaticBroker, "listener.name.a.ssl.typo=hunter2", "config-key"),
        (StaticBroker, "delegation.token.master.key=hunter2", "config-key"),
        (StaticBroker, "zookeeper.metadata.migration.enable=true", "zookeeper"),
        (StaticBroker, "password.encoder.secret=hunter2", "ignored-key"),
        (StaticBroker, "MIIhunter2=", "ignored-key"),
        (DynamicBroker, "leader.replication.throttled.rate", ""),
        (DynamicBroker, "listeners=A://:1", "config-key"),
        (DynamicBroker, "listener.name.a.ssl.keystore.location=${env:STORE}", "config-key"),
        (DynamicDefaultBroker, "metric.reporters=a.B", "ignored-key"),
        (DynamicDefaultBroker, "log.message.downconversion.enable=false", "ignored-key"),
        (DynamicDefaultBroker, "mirror.m.bootstrap.servers=a:1", ""),
        (DynamicDefaultBroker, "object.storage.timeline=1-a", ""),
        (Topic, "retention.ms=1", ""),
        (Topic, "message.format.version=2.8", "ignored-key"),
        (Topic, "segment.bytes=1000", "config-key"),
        (Topic, "remote.storage.enable=true", "config-key"),
    ] {
        assert_setting(Target::Milena, source, line, expected);
    }
}

#[test]
fn features_of_milena_block_the_return() {
    for (source, line, expected) in [
        (StaticBroker, "create.topic.policy.class.name=a.B", ""),
        (StaticBroker, "topic.names=[a-z]+", "milena-only"),
        (StaticBroker, "authorizer.class.name=kafka.security.authorizer.AclAuthorizer", "milena-only"),
        (StaticBroker, "create.users=alice:hunter2", "ignored-key"),
        (DynamicDefaultBroker, "mirror.m.bootstrap.servers=a:1", "milena-only"),
        (Topic, "mirror.name=m", "milena-only"),
        (Topic, "remote.storage.enable=true", "milena-only"),
        (Topic, "remote.storage.enable=false", ""),
        (StaticBroker, "remote.log.storage.system.enable=true", "milena-only"),
        (StaticBroker, "object.storage.url=file:///objects", "ignored-key"),
    ] {
        assert_setting(Target::Kafka, source, line, expected);
    }
}

#[test]
fn remedy_for_a_mirrored_topic_says_when_it_is_safe() {
    let setting = Setting { name: "mirror.name", value: Some("m"), source: Topic };
    let found = findings(Target::Kafka, |report| report.check_setting("owner", setting));
    assert!(format!("{found:?}").contains("retention has deleted all copied records"), "{found:?}");
}

#[test]
fn overridden_values_of_a_broker_are_checked() {
    let config = |name: &str, value: &str, source: Source| DescribeConfigsResourceResult {
        name: name.into(),
        value: Some(value.into()),
        config_source: source as i8,
        ..Default::default()
    };
    let mut configs = [
        config("log.segment.bytes", "2000000", DynamicBroker),
        config("listeners", "A://:1,B://:2,C://:3", StaticBroker),
        config("listener.security.protocol.map", "A:SSL,B:SASL_SSL,C:SASL_SSL", StaticBroker),
        config("listener.name.b.sasl.enabled.mechanisms", "PLAIN", StaticBroker),
        config("sasl.enabled.mechanisms", "GSSAPI", Source::Default),
    ];
    let name = configs[0].name.clone();
    configs[0].synonyms.push(DescribeConfigsSynonym {
        name,
        value: Some("100".into()),
        source: StaticBroker as i8,
    });
    assert_eq!(
        summary(|report| report.check_broker_configs(1, &configs)),
        "config-key broker 1: log.segment.bytes; config-key broker 1: sasl.enabled.mechanisms of listener C"
    );
}

#[test]
fn changed_defaults_are_named_unless_the_file_decides() {
    let check = |target, source: Source| {
        let configs =
            ["default.replication.factor", "min.insync.replicas"].map(|name| DescribeConfigsResourceResult {
                name: name.into(),
                value: Some("1".into()),
                config_source: source as i8,
                ..Default::default()
            });
        let found = findings(target, |report| report.check_broker_configs(1, &configs));
        let subjects = found.into_iter().map(|finding| finding.subject);
        subjects.filter(|subject| subject.contains("replica")).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(
        check(Target::Milena, Source::Default),
        "default.replication.factor log.flush.single.replica.enable min.insync.replicas"
    );
    assert_eq!(check(Target::Milena, StaticBroker), "log.flush.single.replica.enable");
    assert_eq!(
        check(Target::Kafka, Source::Default),
        "default.replication.factor log.flush.single.replica.enable"
    );
}

#[test]
fn both_directions_name_the_token_claims_that_are_not_verified() {
    for url_key in
        ["listener.name.a.sasl.oauthbearer.jwks.endpoint.url", "sasl.oauthbearer.jwks.endpoint.url"]
    {
        let configs = [
            ("listeners", "A://:1,B://:2"),
            ("listener.security.protocol.map", "A:SASL_SSL,B:SASL_SSL"),
            ("sasl.enabled.mechanisms", "OAUTHBEARER"),
            (url_key, "file:///keys"),
            ("sasl.oauthbearer.expected.audience", "kafka"),
            ("sasl.oauthbearer.allow.unverified.issuer", "false"),
            ("listener.name.b.sasl.oauthbearer.expected.issuer", "other"),
        ]
        .map(|(name, value)| DescribeConfigsResourceResult {
            name: name.into(),
            value: Some(value.into()),
            ..Default::default()
        });
        for target in [Target::Kafka, Target::Milena] {
            let found = findings(target, |report| report.check_broker_configs(1, &configs));
            assert!(found.len() == 1 && found[0].subject.ends_with("expected.issuer"), "{found:?}");
        }
    }
}

#[test]
fn keys_of_kafka_4_4_are_reported_for_an_older_release() {
    for (release, name, count) in [
        ("4.3", "max.decompressed.message.bytes", 1),
        ("4.4", "max.decompressed.message.bytes", 0),
        ("4.3", "max.message.bytes", 0),
    ] {
        let mut report = Report::for_release(Target::Kafka, release.parse().ok());
        report.check_setting("owner", Setting { name, value: Some("1"), source: Topic });
        assert_eq!(report.into_findings().len(), count, "{name} for {release}");
    }
}

#[test]
fn cidr_range_blocks_a_move_if_kafka_may_ignore_it() {
    for (target, release, level, host, is_blocked) in [
        (Target::Milena, "", 31, "10.0.0.0/8", true),
        (Target::Milena, "", 32, "10.0.0.0/8", false),
        (Target::Milena, "", 30, "10.0.0.1", false),
        (Target::Milena, "", 30, "/10.0.0.1", false),
        (Target::Kafka, "", 30, "10.0.0.0/8", true),
        (Target::Kafka, "4.3", 30, "10.0.0.0/8", true),
        (Target::Kafka, "4.4", 30, "10.0.0.0/8", false),
    ] {
        let acl = AclText {
            permission: 2,
            principal: "User:a",
            host,
            operation: 3,
            kind: 2,
            pattern: 3,
            name: "t",
        };
        let mut report = Report::for_release(target, release.parse().ok());
        report.check_acl(acl, &Levels::from([("metadata.version".to_owned(), level)]));
        let has_blocker = report.into_findings().iter().any(|it| it.code.is_blocker());
        assert_eq!(has_blocker, is_blocked, "{host} at {level} to {target:?} {release}");
    }
}

#[test]
fn dynamic_value_that_only_one_side_applies_blocks_both_moves() {
    for target in [Target::Milena, Target::Kafka] {
        for (line, expected) in [
            ("listener.name.a.ssl.client.auth=required", "config-key"),
            ("listener.name.a.plain.sasl.jaas.config", "config-key"),
            ("listener.name.a.sasl.enabled.mechanisms=PLAIN", "config-key"),
            ("listener.name.a.ssl.keystore.location=new.jks", ""),
            ("listener.name.a.max.connections=5", ""),
        ] {
            assert_setting(target, DynamicBroker, line, expected);
        }
    }
}

#[test]
fn two_phase_commit_acl_blocks_a_return_to_a_release_without_it() {
    let acl = AclText {
        permission: 3,
        principal: "User:a",
        host: "*",
        operation: 15,
        kind: 5,
        pattern: 3,
        name: "t",
    };
    for (release, level, count) in [("4.0", 25, 1), ("4.1", 25, 0), ("", 25, 1), ("", 27, 0)] {
        let mut report = Report::for_release(Target::Kafka, release.parse().ok());
        report.check_acl(acl, &Levels::from([("metadata.version".to_owned(), level)]));
        assert_eq!(report.into_findings().len(), count, "{release} at {level}");
    }
}

#[test]
fn defaults_and_synonyms_are_compared_by_their_effect() {
    let timestamps = "log.message.timestamp.after.max.ms";
    for (source, running, file, expected) in [
        (Source::Default, (timestamps, "9"), vec![], "config-difference"),
        (Source::Default, (timestamps, "9"), vec![(timestamps, "+9")], ""),
        (Source::Default, ("num.recovery.threads.per.data.dir", "1"), vec![], "minor-difference"),
        (StaticBroker, ("log.roll.ms", "9"), vec![("log.roll.ms", "9"), ("log.roll.hours", "1")], ""),
        (StaticBroker, ("ssl.endpoint.identification.algorithm", ""), vec![], "config-difference"),
    ] {
        let mut next = NextStart::default();
        file.iter().for_each(|(name, value)| next.properties.set(name, value).unwrap());
        let configs = [DescribeConfigsResourceResult {
            name: running.0.into(),
            value: Some(running.1.into()),
            config_source: source as i8,
            ..Default::default()
        }];
        let found = findings(Target::Milena, |report| report.compare(1, &next, &configs, Target::Kafka));
        assert_eq!(found.first().map_or("", |it| it.code.name()), expected, "{running:?} and {file:?}");
    }
}

#[test]
fn levels_of_kafka_3_9_to_4_4_are_accepted() {
    for (version, feature, level, expected) in [
        (20, "kraft.version", 1, "metadata-version metadata.version=20 (3.8-IV0)"),
        (21, "kraft.version", 1, "not-checked client versions"),
        (30, "streams.version", 1, ""),
        (33, "share.version", 2, ""),
        (34, "share.version", 3, "metadata-version metadata.version=34 (4.5-IV0); feature share.version=3"),
        (30, "group.version", 2, "feature group.version=2"),
        (99, "other.version", 1, "metadata-version metadata.version=99; feature other.version=1"),
    ] {
        let levels = Levels::from([("metadata.version".to_owned(), version), (feature.to_owned(), level)]);
        assert_eq!(summary(|report| report.check_levels(&levels, true)), expected);
    }
    assert_eq!(summary(|report| report.check_levels(&Levels::new(), false)), "zookeeper cluster");
}

#[test]
fn levels_above_the_kafka_release_block_the_return() {
    for (release, version, feature, expected) in [
        ("3.9", 21, "kraft.version", ""),
        ("3.9.1", 21, "group.version", "feature group.version=1"),
        ("4.0", 25, "eligible.leader.replicas.version", ""),
        ("4.1", 27, "share.version", ""),
        (
            "4.1",
            28,
            "streams.version",
            "metadata-version metadata.version=28 (4.2-IV0); feature streams.version=1",
        ),
        ("4.3", 31, "share.version", "metadata-version metadata.version=31 (4.4-IV0)"),
        ("4.4", 33, "share.version", ""),
        ("4.3", 30, "other.version", "not-checked other.version=1"),
    ] {
        let levels = Levels::from([("metadata.version".to_owned(), version), (feature.to_owned(), 1)]);
        assert_eq!(summary(|report| report.check_release(&levels, Some(release.parse().unwrap()))), expected);
    }
    for text in ["", "4", "3.8", "4.10", "4.1.", "4.1.x"] {
        assert!(text.parse::<KafkaRelease>().is_err(), "{text}");
    }
}

#[test]
fn check_without_a_release_names_the_oldest_possible_one() {
    let levels: Levels =
        crate::metadata::features::KNOWN.iter().map(|(name, level)| ((*name).to_owned(), *level)).collect();
    let found = findings(Target::Kafka, |report| report.check_release(&levels, None));
    assert!(found.len() == 1 && found[0].remedy.contains("Kafka 4.4 or later"), "{found:?}");
}

#[test]
fn groups_need_a_supported_and_enabled_protocol() {
    let levels = Levels::from([("group.version".to_owned(), 1)]);
    for (kind, expected) in
        [("classic", ""), ("consumer", ""), ("share", "feature group g"), ("Streams", "feature group g")]
    {
        assert_eq!(summary(|report| report.check_group("g", kind, &levels)), expected);
    }
    let levels = Levels::from([("streams.version".to_owned(), 1)]);
    assert_eq!(summary(|report| report.check_group("g", "Streams", &levels)), "");
}

/// A topic on brokers 1 and 2, with one partition for each ISR.
fn topic(isrs: &[&[i32]]) -> MetadataResponseTopic {
    let partitions = (0..).zip(isrs).map(|(partition_index, isr)| MetadataResponsePartition {
        partition_index,
        leader_id: 1,
        replica_nodes: vec![1, 2],
        isr_nodes: isr.to_vec(),
        ..Default::default()
    });
    MetadataResponseTopic { name: Some("t".into()), partitions: partitions.collect(), ..Default::default() }
}

#[test]
fn partitions_of_a_topic_share_one_finding() {
    let mut topic = topic(&[&[1], &[1], &[1, 2], &[1, 2]]);
    topic.partitions[3].leader_id = -1;
    assert_eq!(
        summary(|report| report.check_replicas(&topic, 1)),
        "under-replicated topic t, partitions 0-1,3"
    );
    assert!(
        summary(|report| report.check_replicas(&topic, 2))
            .ends_with("no-spare-replica topic t, partitions 0-3")
    );
}

#[test]
fn broker_is_ready_when_it_is_unfenced_and_in_sync() {
    let brokers = [1, 2].map(|node_id| MetadataResponseBroker { node_id, ..Default::default() }).to_vec();
    let mut metadata =
        MetadataResponse { brokers, topics: vec![topic(&[&[1, 2], &[1]])], ..Default::default() };
    assert_eq!(broker_delay(&metadata, 1, true), None);
    assert!(broker_delay(&metadata, 2, true).unwrap().ends_with("t-1"));
    assert_eq!(broker_delay(&metadata, 3, false), None);
    assert!(broker_delay(&metadata, 3, true).is_some());
    metadata.brokers.clear();
    assert!(broker_delay(&metadata, 1, false).unwrap().contains("fenced"));
}

#[test]
fn only_progress_after_the_first_response_of_a_leader_counts() {
    let replica = |replica_id, last_caught_up_timestamp| ReplicaState {
        replica_id,
        last_caught_up_timestamp,
        ..Default::default()
    };
    let mut progress = QuorumProgress::default();
    assert!(!progress.is_caught_up(0));
    for (leader_epoch, now_ms, voter_ms, lagging) in [
        (1, 5000, 5000, vec![2, 3]),
        (1, 7000, 5500, vec![2]),
        (1, 8000, 7900, vec![]),
        (2, 90_000, 90_000, vec![2, 3]),
    ] {
        progress.observe(ResponsePartitionData {
            leader_id: 1,
            leader_epoch,
            current_voters: vec![replica(1, now_ms), replica(2, voter_ms)],
            observers: vec![replica(2, now_ms), replica(3, now_ms)],
            ..Default::default()
        });
        assert_eq!(progress.lagging(&[3].into()), lagging, "at {now_ms}");
    }
    let found = summary(|report| report.check_quorum(&progress, &BTreeSet::new()));
    assert_eq!(found, "quorum-lag node 2; no-spare-replica metadata quorum");
}

#[test]
fn records_that_are_only_in_the_bucket_block_the_return() {
    let found = findings(Target::Kafka, |report| {
        for (index, local_start) in (0..).zip([5, 6, 4, -1]) {
            report.check_local_start("t", index, 5, local_start);
        }
    });
    let found: Vec<_> = found.iter().map(|it| (it.code, it.subject.as_str())).collect();
    assert_eq!(found, [(Code::MilenaOnly, "topic t, partition 1")]);
}
