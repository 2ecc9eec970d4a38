//! Tests of feature level updates and their side effects.

use crate::controller::UpdateFeatures;
use milena_protocol::messages::metadata_records::register_controller_record::ControllerFeature;

use super::brokers::Cluster;
use super::*;

#[test]
fn feature_level_changes_only_if_all_nodes_support_it() {
    let mut quorum = Quorum::new();
    let mut update = |updates: &[(&str, i16, i8)], validate_only| {
        let update = |(feature, level, kind): &(&str, i16, i8)| FeatureUpdateKey {
            feature: (*feature).into(),
            max_version_level: *level,
            upgrade_type: *kind,
            ..Default::default()
        };
        let updates = updates.iter().map(update).collect();
        let (records, reply) =
            quorum.send(ControllerRequest::UpdateFeatures(UpdateFeatures { updates, validate_only }));
        let ControllerReply::Done(result) = reply else { panic!("{reply:?}") };
        let rejected =
            |rejection: crate::controller::Rejection| (rejection.code, rejection.message.unwrap_or_default());
        result.map(|()| records.len()).map_err(rejected)
    };
    let (metadata, kraft, group) = ("metadata.version", "kraft.version", "streams.version");
    assert_eq!(update(&[(metadata, 33, 1)], false), Ok(1));
    assert_eq!(update(&[(metadata, 33, 1)], true), Ok(0));
    assert_eq!(update(&[(kraft, 1, 1), (group, 0, 2)], false), Ok(1));
    assert_eq!(update(&[(metadata, 29, 1), (metadata, 33, 1)], false), Ok(1), "the last update is used");
    let downgrade = "Can't downgrade the version of this feature without setting the upgrade type to either safe or \
                     unsafe downgrade.";
    for (name, level, kind, reason) in [
        (metadata, 20, 2, "Local controller 1 only supports versions 21-33"),
        (metadata, -1, 1, "A feature version cannot be less than 0."),
        (metadata, 33, 9, "The controller does not support the given upgrade type."),
        (kraft, 2, 1, "Local controller 1 only supports versions 0-1"),
        (kraft, 0, 1, downgrade),
        (kraft, 0, 3, "Can't downgrade the version of this feature."),
        (group, 1, 1, "Broker 1 does not support this feature."),
        (group, 2, 1, "Local controller 1 only supports versions 0-1"),
        ("nope", 1, 1, "Local controller 1 does not support this feature."),
        ("nope", 0, 1, "Feature nope not found."),
    ] {
        let message = format!("Invalid update version {level} for feature {name}. {reason}");
        let rejected = Err((ErrorCode::InvalidUpdateVersion, message));
        assert_eq!(update(&[(metadata, 33, 1), (name, level, kind)], false), rejected);
    }
    quorum.0.replay(&FeatureLevelRecord { name: group.into(), feature_level: 1 }.into());
    let lower = |upgrade_type| {
        let update = FeatureUpdateKey {
            feature: group.into(),
            max_version_level: 0,
            upgrade_type,
            ..Default::default()
        };
        ControllerRequest::UpdateFeatures(UpdateFeatures { updates: vec![update], validate_only: false })
    };
    assert!(matches!(quorum.send(lower(1)).1, ControllerReply::Done(Err(_))));
    assert_eq!(
        quorum.send(lower(2)).1,
        ControllerReply::Done(Ok(())),
        "a feature that a broker lacks can be disabled"
    );
    assert_eq!(quorum.image().features().get(group), None);
    quorum.0.replay(&RegisterBrokerRecord { broker_id: 2, ..Default::default() }.into());
    let updates =
        vec![FeatureUpdateKey { feature: metadata.into(), max_version_level: 33, ..Default::default() }];
    let (_, reply) =
        quorum.send(ControllerRequest::UpdateFeatures(UpdateFeatures { updates, validate_only: false }));
    let ControllerReply::Done(Err(rejection)) = reply else { panic!("{reply:?}") };
    assert!(rejection.message.unwrap().ends_with("Broker 2 does not support this feature."));
}

pub(super) fn raise(feature: &str, max_version_level: i16, upgrade_type: i8) -> ControllerRequest {
    let update =
        FeatureUpdateKey { feature: feature.into(), max_version_level, upgrade_type, ..Default::default() };
    ControllerRequest::UpdateFeatures(UpdateFeatures { updates: vec![update], validate_only: false })
}

fn rejection_message(reply: ControllerReply) -> String {
    match reply {
        ControllerReply::Done(Err(rejection)) => rejection.message.unwrap_or_default(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn every_controller_supports_a_level_before_it_is_finalized() {
    let elr = "eligible.leader.replicas.version";
    let mut cluster = Cluster::new(1);
    cluster.quorum.0.set_quorum([NodeId(100), NodeId(101)].into(), 1);
    let unknown = rejection_message(cluster.send(raise(elr, 1, 1)).1);
    assert!(
        unknown.ends_with("controller 101 has not registered, and may not support this feature"),
        "{unknown}"
    );
    let mut record = RegisterControllerRecord { controller_id: 101, ..Default::default() };
    cluster.send(ControllerRequest::RegisterController(record.clone()));
    let older = rejection_message(cluster.send(raise(elr, 1, 1)).1);
    assert!(older.ends_with("Controller 101 does not support this feature."), "{older}");
    record.features.push(ControllerFeature {
        name: elr.into(),
        min_supported_version: 0,
        max_supported_version: 1,
    });
    cluster.send(ControllerRequest::RegisterController(record));
    assert_eq!(cluster.send(raise(elr, 1, 1)).1, ControllerReply::Done(Ok(())));
    assert_eq!(cluster.image().features().get(elr), Some(&1));
}

#[test]
fn broker_that_was_a_controller_does_not_block_a_level() {
    let mut cluster = Cluster::new(2);
    let record = RegisterControllerRecord { controller_id: 2, ..Default::default() };
    cluster.send(ControllerRequest::RegisterController(record));
    cluster.quorum.0.set_observers([NodeId(2)].into());
    let (_, reply) = cluster.send(raise("eligible.leader.replicas.version", 1, 1));
    assert_eq!(reply, ControllerReply::Done(Ok(())));
}

#[test]
fn eligible_leader_replicas_need_one_minimum_for_all_brokers() {
    let (elr, key) = ("eligible.leader.replicas.version", "min.insync.replicas");
    let mut cluster = Cluster::new(1);
    let broker = ResourceType::Broker;
    cluster.quorum.0.settings.properties.set(key, "2").unwrap();
    cluster.quorum.alter(broker, "1", &[(key, 0, Some("3")), ("log.retention.ms", 0, Some("7"))]).unwrap();
    let (records, reply) = cluster.send(raise(elr, 1, 1));
    let config = |name: &str, value: Option<&str>| ConfigRecord {
        resource_type: broker as i8,
        resource_name: name.into(),
        name: key.into(),
        value: value.map(Into::into),
    };
    let expected: [MetadataRecord; 3] = [
        config("", Some("2")).into(),
        config("1", None).into(),
        FeatureLevelRecord { name: elr.into(), feature_level: 1 }.into(),
    ];
    assert_eq!((records.as_slice(), reply), (&expected[..], ControllerReply::Done(Ok(()))));
    assert_eq!(cluster.send(raise(elr, 1, 1)).0.len(), 1, "the configuration is already correct");
    let levels = [FeatureLevelRecord { name: elr.into(), feature_level: 1 }.into()];
    assert_eq!(bootstrap_records(levels, 2)[2], config("", Some("2")).into(), "a new cluster sets it too");
}

#[test]
fn controller_with_followers_writes_no_op_records() {
    let mut cluster = Cluster::new(0);
    cluster.quorum.0.set_alone(false);
    assert_eq!(cluster.quorum.0.on_deadline(Timestamp(0)).records, []);
    assert_eq!(cluster.quorum.0.next_deadline(), Some(Timestamp(500)));
    assert_eq!(
        cluster.wait_until(1_600),
        vec![MetadataRecord::from(NoOpRecord {}); 2],
        "at 1000 and at 1500"
    );
    cluster.start(1);
    assert_eq!(cluster.wait_until(2_000), [], "something else was written");
    cluster.quorum.0.set_alone(true);
    assert_eq!(cluster.wait_until(9_000), []);
}

const METADATA: &str = "metadata.version";

fn mk_cluster_at(feature_level: i16) -> Cluster {
    let mut cluster = Cluster::new(1);
    cluster.quorum.0.replay(&FeatureLevelRecord { name: METADATA.into(), feature_level }.into());
    cluster
}

#[test]
fn metadata_version_is_not_lowered_across_a_format_change() {
    for (from, to, kind, after) in [
        (21, 30, 1, 30),
        (22, 21, 2, 21),
        (29, 23, 2, 23),
        (23, 22, 2, 23),
        (27, 21, 3, 27),
        (30, 29, 2, 30),
        (30, 29, 3, 30),
        (30, 33, 1, 33),
        (31, 30, 2, 30),
        (32, 31, 2, 32),
        (33, 32, 3, 33),
    ] {
        let mut cluster = mk_cluster_at(from);
        let (_, reply) = cluster.send(raise(METADATA, to, kind));
        assert_eq!(cluster.image().metadata_version(), after);
        if after != to {
            assert!(rejection_message(reply).contains(&format!("downgrade from {from} to {to}.")));
        }
    }
}

#[test]
fn older_broker_holds_back_the_metadata_version() {
    let (mut cluster, mut older) = (mk_cluster_at(21), incarnation(2, 0));
    older.features[0].max_supported_version = 21;
    cluster.register(older).unwrap();
    let message = rejection_message(cluster.send(raise(METADATA, 22, 1)).1);
    assert!(message.ends_with("Broker 2 only supports versions 7-21"), "{message}");
}

#[test]
fn eligible_leader_replicas_need_their_record_format() {
    let (mut cluster, elr) = (mk_cluster_at(22), "eligible.leader.replicas.version");
    assert!(rejection_message(cluster.send(raise(elr, 1, 1)).1).ends_with("metadata.version level 23"));
    let update = |feature: &str, max_version_level| FeatureUpdateKey {
        feature: feature.into(),
        max_version_level,
        ..Default::default()
    };
    let both = UpdateFeatures { updates: vec![update(elr, 1), update(METADATA, 23)], validate_only: false };
    assert_eq!(cluster.send(ControllerRequest::UpdateFeatures(both)).1, ControllerReply::Done(Ok(())));
}

#[test]
fn cordoned_directories_and_group_configs_need_their_levels() {
    for level in [21, 22, 29, 30] {
        let mut cluster = mk_cluster_at(level);
        let cordoned_log_dirs = Some(vec![directory(1)]);
        let request = BrokerHeartbeatRequest { cordoned_log_dirs, ..cluster.mk_heartbeat(1) };
        assert_eq!(cluster.heartbeat(request).0.len(), usize::from(level == 30));
        let cordon = cluster.quorum.alter(ResourceType::Broker, "1", &[("cordoned.log.dirs", 0, Some("*"))]);
        assert_eq!(cordon.is_ok(), level == 30, "{cordon:?}");
        let group = cluster.quorum.alter(
            ResourceType::Group,
            "g",
            &[("consumer.session.timeout.ms", 0, Some("50000"))],
        );
        assert_eq!(group.is_ok(), level > 21, "{group:?}");
    }
}
