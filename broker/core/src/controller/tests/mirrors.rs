//! Changes of mirrors and of mirrored topics.

use milena_protocol::PartitionIndex;

use super::*;
use crate::metadata::ResourceType::{Broker, Topic};
use crate::mirror::keys::{NAME, PROMOTE_TIMEOUT_MS, SOURCE_TOPIC_ID, STATE};
use crate::mirror::{MIRRORS_MAX, MirroredTopic, TopicState};

type Pair<'a> = (&'a str, &'a str);
type Changed = Result<usize, (ErrorCode, String)>;

const SERVERS: &str = "mirror.m.bootstrap.servers";
const JAAS: &str = "mirror.m.sasl.jaas.config";
const SOURCE_ID: &str = "AAAAAAAAAAAAAAAAAAAABw";
const FOLLOWING: [Pair<'static>; 3] = [(NAME, "m"), (STATE, "following"), (SOURCE_TOPIC_ID, SOURCE_ID)];
const PROMOTED: [Pair<'static>; 3] = [(STATE, "promoted"), ("mirror.end.0", "5"), ("mirror.end.1", "0")];

fn set(quorum: &mut Quorum, kind: ResourceType, name: &str, values: &[Pair<'_>]) -> Changed {
    let configs: Vec<_> = values.iter().map(|(key, value)| (*key, SET, Some(*value))).collect();
    quorum.alter(kind, name, &configs)
}

fn new_topic(name: &str, values: &[Pair<'_>]) -> CreatableTopic {
    let configs = values
        .iter()
        .map(|&(key, value)| CreatableTopicConfig { name: key.into(), value: Some(value.into()) });
    CreatableTopic { configs: configs.collect(), ..mk_topic(name, 2, 1) }
}

fn enter(quorum: &mut Quorum, state: &str) -> Changed {
    let only_state = [(STATE, state)];
    set(quorum, Topic, "t", if state == "promoted" { &PROMOTED } else { &only_state })
}

/// Returns a cluster with the mirror `m` and its topic `t` in `state`.
fn cluster(state: &str) -> Quorum {
    let mut quorum = Quorum::new();
    set(&mut quorum, Broker, "", &[(SERVERS, "source:9092")]).unwrap();
    quorum.create(new_topic("t", &FOLLOWING)).unwrap();
    if state == "promoted" {
        enter(&mut quorum, "stopped").unwrap();
    }
    enter(&mut quorum, state).unwrap();
    quorum
}

fn mirrored(quorum: &Quorum) -> Option<MirroredTopic> {
    quorum.image().topic_config(NodeId(1), "t", &Properties::default()).mirror.as_deref().cloned()
}

#[track_caller]
fn assert_invalid<T: std::fmt::Debug>(result: Result<T, (ErrorCode, String)>, expected: &str) {
    let (code, message) = result.unwrap_err();
    assert!(code == ErrorCode::InvalidConfig && message.contains(expected), "{code:?}: {message}");
}

#[test]
fn topic_config_contains_the_mirror_keys() {
    let mut quorum = cluster("promoted");
    assert_eq!(mirrored(&quorum).unwrap().promote_timeout_ms, 60_000);
    set(&mut quorum, Topic, "t", &[("mirror.failed.1", "shorter"), (PROMOTE_TIMEOUT_MS, "9")]).unwrap();
    let expected = MirroredTopic {
        mirror: "m".into(),
        state: TopicState::Promoted,
        source_id: Some(TopicId(Uuid::from_u128(7))),
        ends: [(PartitionIndex(0), Offset(5)), (PartitionIndex(1), Offset(0))].into(),
        epochs: [].into(),
        complete_at: None,
        shortest_retention_ms: None,
        failures: [(PartitionIndex(1), "shorter".into())].into(),
        promote_timeout_ms: 9,
    };
    assert_eq!(mirrored(&quorum), Some(expected));
    assert_eq!(quorum.alter(Topic, "t", &[("mirror.failed.1", DELETE, None)]), Ok(1));
}

#[test]
fn only_the_listed_transitions_are_allowed() {
    let states = ["following", "promoting", "stopped", "promoted"];
    let allowed = [&states[..3], &states[..3], &states[2..], &states[3..]];
    for (from, allowed) in states.into_iter().zip(allowed) {
        for to in states {
            assert_eq!(enter(&mut cluster(from), to).is_ok(), allowed.contains(&to), "{from} to {to}");
        }
    }
}

#[test]
fn ends_are_set_once_and_for_all_partitions() {
    let mut quorum = cluster("stopped");
    assert_invalid(set(&mut quorum, Topic, "t", &PROMOTED[..2]), "one end for each");
    assert_invalid(set(&mut quorum, Topic, "t", &PROMOTED[1..]), "Only the promotion");
    assert_eq!(quorum.add_partitions("t", 3).unwrap_err().0, ErrorCode::PolicyViolation);
    enter(&mut quorum, "promoted").unwrap();
    quorum.add_partitions("t", 3).unwrap();
    for end in ["mirror.end.0", "mirror.end.2"] {
        assert_invalid(set(&mut quorum, Topic, "t", &[(end, "6")]), "Only the promotion");
    }
    assert_invalid(quorum.alter(Topic, "t", &[("mirror.end.0", DELETE, None)]), "Only the promotion");
    assert_invalid(set(&mut quorum, Topic, "t", &[("mirror.epoch.0", "9")]), "Only the controller");
    assert_eq!(set(&mut quorum, Topic, "t", &[("retention.ms", "5")]), Ok(1));
}

#[test]
fn invalid_topic_changes_are_rejected() {
    let mut quorum = cluster("following");
    for (key, value, expected) in [
        (NAME, "other", "cannot change"),
        (SOURCE_TOPIC_ID, "x", "cannot change"),
        (STATE, "failed", "must be one of"),
        ("mirror.failed.2", "x", "no partition 2"),
        ("mirror.failed.01", "x", "Unknown topic config"),
        ("mirror.end.PARTITION", "1", "Unknown topic config"),
    ] {
        assert_invalid(set(&mut quorum, Topic, "t", &[(key, value)]), expected);
    }
    assert_invalid(quorum.alter(Topic, "t", &[(STATE, DELETE, None)]), "only together");
    let expired = crate::mirror::divergence::Divergence::Expired(Offset(1)).to_string();
    set(&mut quorum, Topic, "t", &[("mirror.failed.1", &expired)]).unwrap();
    assert_invalid(quorum.alter(Topic, "t", &[("mirror.failed.1", DELETE, None)]), "copy it again");
    assert_invalid(set(&mut quorum, Topic, "t", &[("mirror.failed.1", "other")]), "copy it again");
    quorum.create(new_topic("plain", &[])).unwrap();
    assert_invalid(set(&mut quorum, Topic, "plain", &FOLLOWING), "that a mirror has created");
}

#[test]
fn new_mirrored_topic_follows_an_existing_mirror() {
    assert_invalid(Quorum::new().create(new_topic("u", &FOLLOWING)), "Mirror m does not exist");
    let mut quorum = cluster("following");
    let [name, state, _] = FOLLOWING;
    for values in [vec![name], vec![state], vec![name, (STATE, "stopped")], vec![name, state, PROMOTED[1]]] {
        assert_invalid(quorum.create(new_topic("u", &values)), "mirror.state=following");
    }
    assert_invalid(quorum.create(new_topic("u", &[name, state, (SOURCE_TOPIC_ID, "x")])), "base64");
    assert_invalid(quorum.create(new_topic("__u", &FOLLOWING)), "cannot be mirrored");
}

#[test]
fn mirror_gets_no_topic_after_its_last_topic_has_stopped() {
    let mut quorum = cluster("promoting");
    quorum.create(new_topic("u", &FOLLOWING)).unwrap();
    enter(&mut quorum, "stopped").unwrap();
    quorum.create(new_topic("v", &FOLLOWING)).unwrap();
    for state in ["stopped", "promoted"] {
        let mut quorum = cluster(state);
        assert_eq!(quorum.create(new_topic("u", &FOLLOWING)).unwrap_err().0, ErrorCode::PolicyViolation);
        quorum.create(new_topic("ordinary", &[(NAME, "m"), PROMOTED[0]])).unwrap();
    }
}

#[test]
fn configuration_of_a_promoted_topic_creates_an_ordinary_topic() {
    let mut quorum = Quorum::new();
    quorum.create(new_topic("t", &[(NAME, "m"), PROMOTED[0], PROMOTED[1], ("retention.ms", "5")])).unwrap();
    assert_eq!(quorum.image().config(&ConfigResource::new(Topic, "t")).unwrap().len(), 1);
    assert_eq!(quorum.own_value(Topic, "t", "retention.ms").as_deref(), Some("5"));
}

#[test]
fn mirror_is_deleted_after_the_promotion_and_before_its_topic_keys() {
    for state in ["following", "promoting", "stopped"] {
        let deleted = cluster(state).alter(Broker, "", &[(SERVERS, DELETE, None)]);
        assert_eq!(deleted.unwrap_err().0, ErrorCode::PolicyViolation);
    }
    let mut quorum = cluster("promoted");
    assert_invalid(quorum.alter(Topic, "t", &[(NAME, DELETE, None)]), "delete mirror m");
    assert_eq!(quorum.alter(Broker, "", &[(SERVERS, DELETE, None)]), Ok(1));
    set(&mut quorum, Topic, "t", &[("retention.ms", "5")]).unwrap();
    assert_eq!(quorum.alter(Topic, "t", &[(NAME, DELETE, None)]), Ok(5));
    assert_eq!(mirrored(&quorum), None);
}

#[test]
fn name_of_a_deleted_mirror_is_reserved_while_a_topic_has_it() {
    let mut quorum = cluster("promoted");
    set(&mut quorum, Broker, "", &[(SERVERS, "a:1")]).unwrap();
    quorum.alter(Broker, "", &[(SERVERS, DELETE, None)]).unwrap();
    assert_invalid(set(&mut quorum, Broker, "", &[(SERVERS, "a:1")]), "Topic t still belongs");
    set(&mut quorum, Broker, "", &[("mirror.n.bootstrap.servers", "a:1")]).unwrap();
    quorum.alter(Topic, "t", &[(NAME, DELETE, None)]).unwrap();
    assert_eq!(set(&mut quorum, Broker, "", &[(SERVERS, "a:1")]), Ok(1));
}

#[test]
fn mirrors_are_cluster_wide_valid_and_limited() {
    let mut quorum = Quorum::new();
    assert_invalid(set(&mut quorum, Broker, "1", &[(SERVERS, "a:1")]), "--entity-default");
    assert_invalid(set(&mut quorum, Broker, "", &[("mirror.m", "a:1")]), "mirror.NAME.SETTING");
    assert_invalid(
        set(&mut quorum, Broker, "", &[("mirror.m.topics", "a")]),
        "bootstrap.servers is required",
    );
    for index in 0..MIRRORS_MAX {
        let key = format!("mirror.{index}.bootstrap.servers");
        set(&mut quorum, Broker, "", &[(key.as_str(), "a:1")]).unwrap();
    }
    assert_eq!(set(&mut quorum, Broker, "", &[(SERVERS, "a:1")]).unwrap_err().0, ErrorCode::PolicyViolation);
}

/// Returns a cluster in which 0.3.0 has stored the password of the mirror.
fn cluster_with_password() -> Quorum {
    let mut quorum = cluster("following");
    let record = milena_protocol::messages::metadata_records::ConfigRecord {
        resource_type: Broker as i8,
        resource_name: "".into(),
        name: JAAS.into(),
        value: Some("secret".into()),
    };
    quorum.0.replay(&MetadataRecord::from(record));
    quorum
}

#[test]
fn secrets_are_not_stored() {
    for key in [JAAS, "mirror.m.ssl.keystore.key", "mirror.m.ssl.key.password"] {
        assert_invalid(set(&mut cluster("following"), Broker, "", &[(key, "secret")]), "source.config");
    }
}

#[test]
fn stored_password_keeps_working_but_is_not_sent_to_a_new_address() {
    let mut quorum = cluster_with_password();
    for change in [(SERVERS, "other:1"), ("mirror.m.sasl.mechanism", "PLAIN")] {
        assert_invalid(set(&mut quorum, Broker, "", &[change]), "must also delete");
    }
    assert_eq!(set(&mut quorum, Broker, "", &[("mirror.m.rate.bytes", "5")]), Ok(1));
    let to_file = [(JAAS, DELETE, None), ("mirror.m.source.config", SET, Some("m.properties"))];
    assert_eq!(quorum.alter(Broker, "", &to_file), Ok(2));
}

#[test]
fn alter_configs_keeps_mirror_keys() {
    let mut quorum = cluster_with_password();
    assert_eq!(quorum.replace(Topic as i8, "t", &[("retention.ms", Some("5")), (NAME, Some("m"))]), Ok(1));
    assert_invalid(quorum.replace(Topic as i8, "t", &[(STATE, Some("stopped"))]), "Only Incremental");
    quorum.replace(Broker as i8, "", &[(JAAS, None)]).unwrap();
    assert_invalid(quorum.replace(Broker as i8, "", &[(JAAS, Some("secret"))]), "Only Incremental");
    assert_eq!(quorum.own_value(Broker, "", JAAS).as_deref(), Some("secret"));
    assert_eq!(quorum.own_value(Broker, "", SERVERS).as_deref(), Some("source:9092"));
}
