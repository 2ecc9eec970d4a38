//! The metadata in a backup, and a cluster that is restored from it.

use milena_protocol::{LeaderEpoch, PartitionIndex};

use super::*;
use crate::controller::{FinishImport, RecordTimeline};
use crate::metadata::PartitionImage;
use crate::metadata::ResourceType::{Broker, Topic};
use crate::remote::{
    IMPORTING_KEY, MetadataError, RESTORED_KEY, Restoration, Timeline, decode_metadata, durable_records,
    encode_metadata, has_durable_change, is_importing, restored_records,
};

/// Returns a cluster with ELR, the brokers 1 and 2, and the topic `t` that allows unclean elections.
fn original() -> Quorum {
    let mut quorum = Quorum::new();
    quorum.restart_broker(2);
    quorum.0.replay(
        &FeatureLevelRecord { name: "eligible.leader.replicas.version".into(), feature_level: 1 }.into(),
    );
    let topic = manual("t", &[(0, &[1, 2]), (1, &[1, 2])]);
    quorum.create(with_config(topic, "unclean.leader.election.enable", Some("true"))).unwrap();
    quorum
}

fn restore(original: &Quorum, brokers: &[i32]) -> Result<Quorum, MetadataError> {
    let restoration = Restoration {
        timeline: Timeline::new(Timestamp(5), 1),
        now: Timestamp(5),
        epoch: LeaderEpoch(1000),
        next_producer_id: 7000,
        brokers: brokers.iter().copied().map(NodeId).collect(),
    };
    let records = restored_records(&decode_metadata(encode_metadata(original.image()))?, &restoration)?;
    let mut controller =
        Controller::new(original.0.settings.clone(), MetadataImage::default(), Timestamp(0), 2);
    records.iter().for_each(|record| controller.replay(record));
    Ok(Quorum(controller))
}

fn partition(quorum: &Quorum, index: i32) -> &PartitionImage {
    quorum.image().partition("t", PartitionIndex(index)).unwrap()
}

#[test]
fn only_durable_changes_need_a_new_upload() {
    let mut quorum = original();
    let before = quorum.image().clone();
    quorum.restart_broker(1);
    assert!(!has_durable_change(&before, quorum.image()));
    quorum.alter(Broker, "1", &set("log.retention.bytes", "5")).unwrap();
    assert_eq!(encode_metadata(&before), encode_metadata(quorum.image()));
    let topic_id = before.topic("t").unwrap().id.0;
    let change = PartitionChangeRecord { topic_id, partition_id: 0, ..Default::default() };
    let started = PartitionChangeRecord {
        replicas: Some(vec![1, 2, 3]),
        adding_replicas: Some(vec![3]),
        ..change.clone()
    };
    quorum.0.replay(&started.into());
    assert_eq!(encode_metadata(&before), encode_metadata(quorum.image()));
    for record in [
        MetadataRecord::from(PartitionChangeRecord { adding_replicas: Some(Vec::new()), ..change }),
        AccessControlEntryRecord::default().into(),
        ClientQuotaRecord::default().into(),
        ConfigRecord { resource_type: Broker as i8, value: Some("v".into()), ..Default::default() }.into(),
        DelegationTokenRecord::default().into(),
        FeatureLevelRecord { name: "share.version".into(), feature_level: 1 }.into(),
        UserScramCredentialRecord::default().into(),
        RemoveTopicRecord { topic_id }.into(),
    ] {
        let before = quorum.image().clone();
        quorum.0.replay(&record);
        assert!(has_durable_change(&before, quorum.image()), "{record:?}");
        let stored = durable_records(&decode_metadata(encode_metadata(quorum.image())).unwrap());
        assert_ne!(stored, durable_records(&before), "{record:?}");
        assert_eq!(stored, durable_records(quorum.image()));
    }
}

#[test]
fn restore_enables_no_feature() {
    let quorum = original();
    assert_eq!(restore(&quorum, &[]).unwrap().image().features(), quorum.image().features());
}

#[test]
fn damaged_or_impossible_metadata_is_rejected() {
    let bytes = encode_metadata(original().image());
    for end in [1, 4, 5, bytes.len() - 1] {
        assert!(decode_metadata(bytes.slice(..end)).is_err());
    }
    for (name, partition_id, replicas) in
        [("../a", 0, vec![1]), ("a", 1, vec![1]), ("a", 0, vec![]), ("a", 0, vec![1, 1])]
    {
        let (mut quorum, topic_id) = (original(), Uuid::from_u128(500));
        quorum.0.replay(&TopicRecord { name: name.into(), topic_id }.into());
        quorum.0.replay(&PartitionRecord { topic_id, partition_id, replicas, ..Default::default() }.into());
        assert!(restore(&quorum, &[]).is_err_and(|error| error.to_string().contains("invalid")));
    }
}

#[test]
fn first_replica_is_elected_cleanly_even_if_it_crashes_and_starts_last() {
    let mut quorum = restore(&original(), &[]).unwrap();
    assert_eq!((quorum.image().brokers().count(), quorum.image().next_producer_id()), (0, 7000));
    quorum.restart_broker(2);
    for start in [1000, 1001] {
        let request = BrokerRegistration { request: incarnation(1, start), tells_previous_epoch: false };
        let records = quorum.send(ControllerRequest::BrokerRegistration(request)).0;
        assert_eq!(records.len(), 3, "the timeline, the import and the registration");
        assert_eq!(records[..2], crate::remote::timeline_records(quorum.image())[..]);
    }
    assert_eq!(partition(&quorum, 0).leader, NodeId::NONE);
    quorum.restart_broker(1);
    let led = partition(&quorum, 0);
    assert_eq!((led.leader, led.leader_epoch, led.leader_recovery_state), (NodeId(1), LeaderEpoch(1001), 0));
    quorum.register(1);
    assert_eq!(partition(&quorum, 0).leader, NodeId(2), "the topic's policy applies after the first leader");
}

#[test]
fn registration_repeats_the_timeline_after_the_import() {
    let mut quorum = restore(&original(), &[]).unwrap();
    quorum.send(ControllerRequest::FinishImport(FinishImport));
    let request = BrokerRegistration { request: incarnation(2, 1000), tells_previous_epoch: false };
    let records = quorum.send(ControllerRequest::BrokerRegistration(request)).0;
    let mut image = MetadataImage::default();
    image.replay(image.next_offset(), &records[0]).unwrap();
    assert_eq!(Timeline::of(&image), Some(Timeline::new(Timestamp(5), 1)));

    let mut old = original();
    old.send(ControllerRequest::RecordTimeline(RecordTimeline { proposed: Timeline::new(Timestamp(1), 1) }));
    let mut survivor = old.image().clone();
    let error = survivor.replay(survivor.next_offset(), &records[0]).unwrap_err();
    assert!(error.to_string().contains("has logs from before the restore"), "{error}");
}

#[test]
fn topic_is_placed_again_only_if_a_broker_is_missing() {
    let placed = |brokers: &[i32]| {
        let quorum = restore(&original(), brokers).unwrap();
        [0, 1].map(|index| partition(&quorum, index).replicas.iter().map(|node| node.0).collect::<Vec<_>>())
    };
    assert_eq!(placed(&[1, 2, 3]), [[1, 2], [1, 2]]);
    assert_eq!(placed(&[4, 5]), [[4, 5], [5, 4]]);
    assert_eq!(placed(&[2]), [[2], [2]]);
}

#[test]
fn only_the_controller_changes_the_keys_of_a_restore() {
    let mut quorum = restore(&original(), &[]).unwrap();
    for (kind, name, key) in [(Broker, "", IMPORTING_KEY), (Topic, "t", RESTORED_KEY)] {
        assert!(quorum.alter(kind, name, &[(key, DELETE, None)]).is_err());
        assert!(quorum.replace(kind as i8, name, &[(key, Some("1"))]).is_err());
        quorum.replace(kind as i8, name, &[]).unwrap();
        assert!(quorum.own_value(kind, name, key).is_some());
    }
    assert!(is_importing(quorum.image()));
    quorum.send(ControllerRequest::FinishImport(FinishImport));
    assert!(!is_importing(quorum.image()));
    assert_eq!(Timeline::of(quorum.image()), Some(Timeline::new(Timestamp(5), 1)));
}

#[test]
fn restored_topic_keeps_its_remote_records_until_the_tier_is_turned_off() {
    let mut quorum = restore(&original(), &[]).unwrap();
    quorum.0.settings.properties.set("remote.log.storage.system.enable", "true").unwrap();
    quorum.alter(Topic, "t", &set("remote.log.delete.on.disable", "true")).unwrap();
    for (is_tiered, restored_at) in
        [("false", Some(Timestamp(5))), ("true", Some(Timestamp(5))), ("false", None)]
    {
        quorum.alter(Topic, "t", &set("remote.storage.enable", is_tiered)).unwrap();
        let config = quorum.image().topic_config(NodeId(1), "t", &Properties::default());
        assert_eq!((config.restored_at, config.keeps_remote()), (restored_at, restored_at.is_some()));
    }
}
