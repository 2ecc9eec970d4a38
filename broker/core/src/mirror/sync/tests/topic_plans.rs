//! Tests of the plans for topics and ACLs.

use milena_protocol::messages::create_acls::AclCreation;
use milena_protocol::messages::describe_acls::{AclDescription, DescribeAclsResource};
use milena_protocol::messages::describe_configs::{DescribeConfigsResourceResult, DescribeConfigsResult};
use milena_protocol::messages::metadata_records::AccessControlEntryRecord;

use super::*;

const OWN: i8 = 1;
const INHERITED: i8 = 4;
const DENY: i8 = 2;
const ALLOW: i8 = 3;

/// Plans with the same configuration for all source topics. The source rejects the request for the topic `denied`.
fn plan(fixture: &mut Fixture, entries: &[(&str, &str, i8)]) -> topics::TopicPlan {
    let all = entries.iter().copied().chain([("cleanup.policy", "compact", INHERITED)]);
    let entries = Vec::from_iter(all.map(|(name, value, config_source)| DescribeConfigsResourceResult {
        name: name.into(),
        value: Some(value.into()),
        config_source,
        ..Default::default()
    }));
    let configs = fixture.source.keys().map(|name| {
        let error_code = if *name == "denied" { 29 } else { 0 };
        (
            name.clone(),
            DescribeConfigsResult {
                error_code,
                resource_name: name.clone(),
                configs: entries.clone(),
                ..Default::default()
            },
        )
    });
    topics::plan(
        &fixture.settings(),
        &fixture.image,
        &fixture.source,
        &configs.collect(),
        &fixture.file,
        &mut fixture.findings,
    )
}

#[test]
fn new_topic_gets_effective_retention_and_no_cluster_specific_keys() {
    let mut fixture = Fixture::new(&[]);
    fixture.add_source("a", 3);
    let entries = [
        ("retention.ms", "77", INHERITED),
        ("retention.bytes", "much", OWN),
        ("delete.retention.ms", "8", INHERITED),
        ("flush.ms", "1", INHERITED),
        ("compression.type", "lz4", OWN),
        ("min.insync.replicas", "3", OWN),
        ("remote.storage.enable", "true", OWN),
        ("mirror.state", "promoted", OWN),
        ("mirror.end.0", "4", OWN),
        ("vendor.key", "1", OWN),
    ];
    let topic = plan(&mut fixture, &entries).create.remove(0);
    assert_eq!((topic.num_partitions, topic.replication_factor), (3, -1));
    let configs =
        Vec::from_iter(topic.configs.into_iter().map(|it| format!("{}={}", it.name, it.value.unwrap())));
    let copied = "cleanup.policy=compact compression.type=lz4 delete.retention.ms=8 retention.bytes=-1 retention.ms=77";
    assert_eq!(
        configs.join(" "),
        format!("{copied} mirror.name=m mirror.state=following mirror.source.topic.id={SOURCE_ID}")
    );
    assert!(
        fixture.warns("vendor.key")
            && fixture.warns("retention.bytes")
            && fixture.warns("tiered only at the source")
            && fixture.findings.warnings.len() == 3
    );
}

#[test]
fn new_topic_is_replicated_like_its_source_but_not_below_the_defaults() {
    for (default, replicas, min_isr, expected) in [
        ("1", 1, "2", (-1, None)),
        ("1", 2, "2", (2, Some("2"))),
        ("3", 2, "1", (3, None)),
        ("1", 3, "2", (3, None)),
        ("1", 3, "3", (3, Some("3"))),
        ("1", 5, "3", (3, None)),
    ] {
        let mut fixture = Fixture::new(&[]);
        fixture.file.set("default.replication.factor", default).unwrap();
        fixture.add_source("a", 1);
        fixture.source.get_mut("a").unwrap().replicas = replicas;
        let topic = plan(&mut fixture, &[("min.insync.replicas", min_isr, INHERITED)]).create.remove(0);
        let set = topic.configs.iter().find(|it| it.name == "min.insync.replicas");
        let found = (topic.replication_factor, set.and_then(|it| it.value.as_deref()));
        assert_eq!(found, expected, "{default} {replicas} {min_isr}");
    }
}

#[test]
fn copy_of_a_tiered_topic_is_tiered_if_this_cluster_can() {
    let mut fixture = Fixture::new(&[]);
    fixture.file.set("remote.log.storage.system.enable", "true").unwrap();
    fixture.add_source("a", 1);
    let entries = [("remote.storage.enable", "true", OWN), ("local.retention.ms", "5", INHERITED)];
    let configs = plan(&mut fixture, &entries).create.remove(0).configs;
    for (name, value, _) in entries {
        assert!(
            configs.iter().any(|it| it.name == name && it.value.as_deref() == Some(value)),
            "{configs:?}"
        );
    }
    assert!(fixture.findings.warnings.is_empty());
}

#[test]
fn local_retention_falls_with_the_retention_of_the_source() {
    let mut fixture = Fixture::new(&[("a", "following")]);
    fixture.configure("a", "local.retention.ms", "9");
    for (retention, falls) in [("-1", false), ("9", false), ("8", true)] {
        let changes = values(&plan(&mut fixture, &[("retention.ms", retention, OWN)]).alter);
        assert_eq!(changes.contains(&"a local.retention.ms=-2".to_owned()), falls);
    }
}

#[test]
fn own_retention_is_copied_only_to_a_new_topic() {
    let mut fixture = Fixture::new(&[("a", "following")]);
    fixture.configure("", "mirror.m.own.retention", "true");
    fixture.add_source("b", 1);
    let plan = plan(&mut fixture, &[("retention.ms", "1", OWN), ("delete.retention.ms", "8", OWN)]);
    assert_eq!(values(&plan.alter), ["a delete.retention.ms=8"]);
    assert!(
        plan.create[0].configs.iter().any(|it| it.name == "retention.ms" && it.value.as_deref() == Some("1"))
    );
}

#[test]
fn unusable_topics_do_not_affect_others() {
    let mut fixture =
        Fixture::new(&[("deleted", "following"), ("done", "promoted"), ("recreated", "following")]);
    fixture.configure("", "mirror.m.topics", "[^x]*");
    for name in ["__own", "denied", "done", "good", "recreated", "taken", "x"] {
        fixture.add_source(name, 20_000);
    }
    fixture.add_local("taken");
    fixture.source.remove("deleted");
    fixture.recreate_source("recreated");
    let plan = plan(&mut fixture, &[]);
    assert_eq!(
        Vec::from_iter(plan.create.iter().map(|it| (&*it.name, it.num_partitions))),
        [("good", 5_000)]
    );
    assert!(plan.grow.is_empty() && plan.alter.is_empty() && fixture.findings.error.is_none());
    for text in ["topic deleted", "topic recreated", "topic taken", "DESCRIBE_CONFIGS"] {
        assert!(fixture.warns(text), "{text}");
    }
}

#[test]
fn copy_follows_partitions_and_keys_until_it_is_equal() {
    let mut fixture = Fixture::new(&[("a", "promoting")]);
    for config in plan(&mut fixture, &[("flush.ms", "1", OWN)]).alter.remove(0).configs {
        fixture.configure("a", &config.name, &config.value.unwrap());
    }
    assert_eq!(plan(&mut fixture, &[("flush.ms", "1", OWN)]), topics::TopicPlan::default());
    fixture.add_source("a", 4);
    let plan = plan(&mut fixture, &[("flush.ms", "9", INHERITED)]);
    assert_eq!(values(&plan.alter), ["a flush.ms=9"]);
    assert_eq!(plan.grow[0].count, 4);
}

#[test]
fn topic_without_a_copy_blocks_only_the_last_promotion() {
    for missing in ["denied", "new"] {
        let mut fixture = Fixture::new(&[("a", "promoting"), ("b", "following")]);
        fixture.add_source(missing, 1);
        plan(&mut fixture, &[]);
        assert!(fixture.findings.blockers.is_empty());
        fixture.configure("b", keys::STATE, "promoting");
        plan(&mut fixture, &[]);
        let cause = fixture.findings.blockers.get(&None).unwrap();
        assert!(cause.contains(&format!("topic {missing} has no copy")), "{cause}");
    }
}

#[test]
fn skipped_topics_are_described_before_and_after_the_promotion() {
    for state in ["following", "promoted"] {
        let mut fixture = Fixture::new(&[("a", state)]);
        fixture.configure("", "mirror.m.topics", "[^x]*");
        for name in ["__own", "denied", "taken", "x"] {
            fixture.add_source(name, 1);
        }
        fixture.add_local("taken");
        assert!(plan(&mut fixture, &[]).create.is_empty());
        assert!(fixture.warns("topic denied") && fixture.warns("topic taken"));
        fixture.state.skipped_topics = topics::skipped(&fixture.settings(), &fixture.image, &fixture.source);
        assert_eq!(fixture.describe().skipped_topics, ["denied", "taken"].map(ByteString::from));
    }
}

fn plan_acls(fixture: &mut Fixture, all: &[(i8, &str, i8)]) -> acls::AclPlan {
    let resources =
        Vec::from_iter(all.iter().map(|&(resource_type, name, permission_type)| DescribeAclsResource {
            resource_type,
            resource_name: name.into(),
            pattern_type: 3,
            acls: vec![AclDescription {
                principal: "User:u".into(),
                host: "*".into(),
                operation: 3,
                permission_type,
            }],
        }));
    acls::plan(&fixture.settings(), &fixture.image, &fixture.source, &resources, &mut fixture.findings)
}

#[test]
fn promoted_mirror_adds_no_topics_and_no_acls() {
    let mut fixture = Fixture::new(&[("a", "promoted")]);
    fixture.add_source("b", 1);
    assert_eq!(plan(&mut fixture, &[]), topics::TopicPlan::default());
    assert_eq!(plan_acls(&mut fixture, &[(2, "*", ALLOW)]), acls::AclPlan::default());
}

#[test]
fn allow_acl_is_withheld_if_its_deny_acl_is_not_copied() {
    for state in ["stopped", "promoted", "following"] {
        let mut fixture = Fixture::new(&[("a", "following"), ("b", state)]);
        if state == "following" {
            fixture.recreate_source("b");
        }
        let plan = plan_acls(&mut fixture, &[(2, "*", ALLOW), (2, "a", ALLOW), (2, "b", DENY)]);
        assert_eq!((plan.deny.len(), plan.allow.len(), plan.withheld.len()), (0, 1, 1));
        assert!(fixture.warns("on * is skipped: this cluster lacks a DENY ACL on b"));
    }
}

#[test]
fn topic_is_not_created_if_all_its_acls_are_missing() {
    let mut fixture = Fixture::new(&[]);
    for name in ["a", "b", "c"] {
        fixture.add_source(name, 1);
    }
    fixture.replay(AccessControlEntryRecord {
        id: Uuid::from_u128(5),
        resource_type: 2,
        resource_name: "b".into(),
        pattern_type: 3,
        principal: "User:other".into(),
        host: "*".into(),
        operation: 3,
        permission_type: ALLOW,
    });
    let missing = plan_acls(&mut fixture, &[(2, "a", ALLOW), (2, "b", ALLOW), (3, "c", ALLOW)]).allow;
    let mut create = plan(&mut fixture, &[]).create;
    acls::skip_without_acls(&mut create, &missing, &fixture.image, &mut fixture.findings);
    assert_eq!(Vec::from_iter(create.iter().map(|it| &*it.name)), ["b", "c"]);
}

#[test]
fn missing_acls_are_copied_without_widening_access() {
    let mut fixture = Fixture::new(&[("a", "following"), ("done", "promoted")]);
    fixture.add_local("taken");
    fixture.replay(AccessControlEntryRecord {
        id: Uuid::from_u128(5),
        resource_type: 3,
        resource_name: "known".into(),
        pattern_type: 3,
        principal: "User:u".into(),
        host: "*".into(),
        operation: 3,
        permission_type: ALLOW,
    });
    let all = [
        (2, "*", ALLOW),
        (2, "a", ALLOW),
        (2, "done", ALLOW),
        (2, "taken", ALLOW),
        (2, "taken", DENY),
        (3, "g", ALLOW),
        (3, "known", ALLOW),
        (4, "kafka-cluster", ALLOW),
    ];
    let plan = plan_acls(&mut fixture, &all);
    let names = |acls: &[AclCreation]| Vec::from_iter(acls.iter().map(|it| it.resource_name.to_string()));
    assert_eq!(names(&plan.deny), ["taken"]);
    assert_eq!(names(&plan.allow), ["*", "a", "g"]);
    assert_eq!(
        Vec::from_iter(plan.allow.iter().map(|it| acls::may_restrict(&plan.deny[0], it))),
        [true, false, false]
    );
    assert!(fixture.warns("ACLs of the cluster"));
}

#[test]
fn deny_acl_with_an_invalid_range_is_skipped_and_withholds_no_other_acl() {
    let mut fixture = Fixture::new(&[("a", "following")]);
    let entries = [("/10.0.0.1", DENY), ("10.0.0.0/8", DENY), ("*", ALLOW)].map(|(host, permission_type)| {
        AclDescription { principal: "User:u".into(), host: host.into(), operation: 3, permission_type }
    });
    let resource = DescribeAclsResource {
        resource_type: 2,
        resource_name: "a".into(),
        pattern_type: 3,
        acls: entries.into(),
    };
    let plan =
        acls::plan(&fixture.settings(), &fixture.image, &fixture.source, &[resource], &mut fixture.findings);
    assert_eq!((plan.deny.len(), plan.allow.len(), plan.withheld.len()), (1, 1, 1));
    assert!(fixture.warns("/10.0.0.1 is not a valid CIDR range"));
}
