//! Tests of client quotas: validation, the resulting records, and the controller mutation quota.

use milena_protocol::messages::alter_client_quotas::{OpData, RequestEntityData, RequestEntryData};

use super::*;
use crate::controller::{AlterClientQuotas, Client, ForClient, Rejection};
use crate::machine::TypedRequest;

type Names<'a> = &'a [(&'a str, Option<&'a str>)];
type Values<'a> = &'a [(&'a str, Option<f64>)];

fn entry(names: Names<'_>, ops: Values<'_>) -> RequestEntryData {
    let entity = names.iter().map(|(kind, name)| RequestEntityData {
        entity_type: (*kind).into(),
        entity_name: name.map(Into::into),
    });
    let ops = ops.iter().map(|(key, value)| OpData {
        key: (*key).into(),
        value: value.unwrap_or_default(),
        remove: value.is_none(),
    });
    RequestEntryData { entity: entity.collect(), ops: ops.collect() }
}

impl Quorum {
    fn alter_quotas(&mut self, entries: Vec<RequestEntryData>) -> (usize, Vec<Option<Rejection>>) {
        let change = AlterClientQuotas { entries, hosts: ["known".into()].into(), validate_only: false };
        let (records, reply) = self.send(change.into_request());
        let results = AlterClientQuotas::from_reply(reply).unwrap();
        (records.len(), results.into_iter().map(|(_, result)| result.err()).collect())
    }

    fn quotas(&self) -> Vec<(String, f64)> {
        let quotas = self.image().quotas().iter();
        quotas.flat_map(|(_, values)| values.iter().map(|(key, value)| (key.to_string(), *value))).collect()
    }
}

#[test]
fn only_changed_values_produce_records() {
    let mut quorum = Quorum::new();
    let alice = [("user", Some("alice"))];
    let set =
        |value| entry(&alice, &[("producer_byte_rate", Some(value)), ("request_percentage", Some(0.5))]);
    assert_eq!(quorum.alter_quotas(vec![set(10.0)]), (2, vec![None]));
    assert_eq!(quorum.alter_quotas(vec![set(10.0)]), (0, vec![None]));
    assert_eq!(quorum.alter_quotas(vec![set(11.0)]), (1, vec![None]));
    let remove = || entry(&alice, &[("producer_byte_rate", None), ("consumer_byte_rate", None)]);
    assert_eq!(quorum.alter_quotas(vec![remove()]), (1, vec![None]));
    assert_eq!(quorum.quotas(), [("request_percentage".to_owned(), 0.5)]);
    assert_eq!(quorum.alter_quotas(vec![entry(&alice, &[("request_percentage", None)])]), (1, vec![None]));
    assert_eq!(quorum.image().quotas().iter().count(), 0);
}

#[test]
fn invalid_quotas_are_rejected_and_change_nothing() {
    let user = Some("alice");
    let rate = ("producer_byte_rate", Some(10.0));
    let connections = ("connection_creation_rate", Some(10.0));
    let table: [(Names<'_>, Values<'_>); 16] = [
        (&[], &[rate]),
        (&[("group", user)], &[rate]),
        (&[("user", Some(""))], &[rate]),
        (&[("user", user), ("ip", Some("::1"))], &[rate]),
        (&[("ip", Some("unknown"))], &[connections]),
        (&[("ip", None)], &[rate]),
        (&[("user", user)], &[connections]),
        (&[("user", user)], &[("no_such_key", Some(1.0))]),
        (&[("user", user)], &[rate, rate]),
        (&[("user", user)], &[("producer_byte_rate", Some(0.0))]),
        (&[("user", user)], &[("producer_byte_rate", Some(f64::NAN))]),
        (&[("user", user)], &[("producer_byte_rate", Some(1.5))]),
        (&[("user", user)], &[("consumer_byte_rate", Some(1e19))]),
        (&[("user", user)], &[("request_percentage", Some(-1.0))]),
        (&[("ip", None)], &[("connection_creation_rate", Some(3e9))]),
        // A valid change is not applied if another change for the same entity is invalid.
        (&[("user", user)], &[rate, ("no_such_key", Some(1.0))]),
    ];
    let mut quorum = Quorum::new();
    for (names, ops) in table {
        let (records, results) = quorum.alter_quotas(vec![entry(names, ops)]);
        let code = results[0].as_ref().map(|rejection| rejection.code);
        assert_eq!((records, code), (0, Some(ErrorCode::InvalidRequest)), "{names:?} {ops:?}");
    }
    let twice = vec![entry(&[("user", user)], &[rate]), entry(&[("user", user)], &[rate])];
    assert!(matches!(quorum.alter_quotas(twice), (0, results) if results.len() == 1 && results[0].is_some()));
    for known in [Some("known"), Some("::1"), None] {
        assert_eq!(quorum.alter_quotas(vec![entry(&[("ip", known)], &[connections])]), (1, vec![None]));
    }
}

#[test]
fn client_over_the_mutation_quota_is_rejected_or_throttled() {
    let mut quorum = Quorum::new();
    let set = entry(&[("user", Some("alice"))], &[("controller_mutation_rate", Some(1.0))]);
    quorum.alter_quotas(vec![set]);
    let mut create = |now, user: &str, is_strict, name: &str| {
        let topic = CreatableTopic {
            name: name.into(),
            num_partitions: 12,
            replication_factor: 1,
            ..Default::default()
        };
        let request = CreateTopics { topics: vec![topic], validate_only: false };
        let client = Client { user: user.into(), client_id: "".into(), is_strict };
        let (_, reply) = quorum.send_at(Timestamp(now), ForClient { client, request }.into_request());
        let (mut results, wait_ms) = ForClient::<CreateTopics>::from_reply(reply).unwrap();
        (results.remove(0).1.err().map(|rejection| rejection.code), wait_ms)
    };
    let throttled = Some(ErrorCode::ThrottlingQuotaExceeded);
    assert_eq!(
        create(0, "alice", true, "a"),
        (None, 0),
        "the burst is 11, but a started topic may exceed it"
    );
    assert_eq!(create(0, "alice", true, "b"), (throttled, 1_000));
    assert_eq!(create(0, "bob", true, "b"), (None, 0));
    assert_eq!(create(1_000, "alice", true, "c"), (None, 0));
    assert_eq!(create(1_000, "alice", false, "d"), (None, 24_000), "an old client is served, and waits");
    assert_eq!(
        create(1_000, "alice", false, "__consumer_offsets"),
        (None, 0),
        "internal topics are not charged"
    );
}
