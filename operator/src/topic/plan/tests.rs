//! Table tests: the desired and observed state of a topic determine the actions.

use milena_protocol::NodeId;
use serde_json::json;

use super::*;

fn desired_topic(partitions: i32, config: &[(&str, &str)]) -> ValidatedTopic {
    ValidatedTopic {
        name: "orders".to_owned(),
        partitions,
        replication_factor: None,
        initial_replication_factor: 1,
        config: pairs(config),
    }
}

fn observed(partitions: i32, config: &[(&str, &str)]) -> ObservedTopic {
    let partitions = (0..partitions).map(|index| partition(index, &[0])).collect();
    ObservedTopic { id: "id".to_owned(), partitions, config: pairs(config), ..ObservedTopic::default() }
}

fn partition(index: i32, replicas: &[i32]) -> PartitionView {
    let replicas: Vec<_> = replicas.iter().copied().map(NodeId).collect();
    let (topic, isr) = ("orders".to_owned(), replicas.clone());
    PartitionView { topic, index, replicas, isr, ..PartitionView::default() }
}

/// Plans for a single-broker cluster.
fn plan(
    desired: &ValidatedTopic,
    observed: Option<&ObservedTopic>,
    applied: &[String],
) -> Result<Vec<Action>, Rejection> {
    super::plan(desired, observed, applied, None)
}

/// Plans for a cluster with several brokers, and a topic whose partitions have `replicas`.
fn resized(
    brokers: usize,
    wants: Option<i32>,
    replicas: &[&[i32]],
    pending_factor: Option<i32>,
) -> Result<Vec<Action>, Rejection> {
    let partitions = (0..).zip(replicas).map(|(index, it)| partition(index, it)).collect();
    let observed = ObservedTopic { partitions, pending_factor, ..ObservedTopic::default() };
    let topic = desired_topic(observed.partition_count(), &[]);
    let topic =
        ValidatedTopic { replication_factor: wants, initial_replication_factor: wants.unwrap_or(3), ..topic };
    super::plan(&topic, Some(&observed), &[], Some(Brokers { assignable: brokers, can_move: true }))
}

fn pairs(config: &[(&str, &str)]) -> BTreeMap<String, String> {
    config.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn configure(changes: &[(&str, ConfigChange)]) -> Action {
    Action::Configure(changes.iter().map(|(key, change)| ((*key).to_owned(), change.clone())).collect())
}

fn set(value: &str) -> ConfigChange {
    ConfigChange::Set(value.to_owned())
}

#[test]
fn a_topic_that_is_missing_is_created_with_everything() {
    let new = NewTopic {
        name: "orders".to_owned(),
        partitions: Some(3),
        replication_factor: Some(1),
        configs: pairs(&[("retention.ms", "1")]),
    };
    assert_eq!(plan(&desired_topic(3, &[("retention.ms", "1")]), None, &[]), Ok(vec![Action::Create(new)]));
}

#[test]
fn matching_topic_needs_no_action() {
    assert_eq!(plan(&desired_topic(3, &[]), Some(&observed(3, &[("segment.bytes", "9")])), &[]), Ok(vec![]));
}

#[test]
fn partitions_grow_and_never_shrink() {
    assert_eq!(
        plan(&desired_topic(5, &[]), Some(&observed(3, &[])), &[]),
        Ok(vec![Action::AddPartitions(5)])
    );
    let rejection = plan(&desired_topic(2, &[]), Some(&observed(3, &[])), &[]).unwrap_err();
    assert_eq!(rejection, Rejection::PartitionDecrease { has: 3, wants: 2 });
    assert_eq!(
        rejection.to_string(),
        "partitions can grow but never shrink: the topic has 3, the spec asks for 2"
    );
}

#[test]
fn a_replication_factor_that_differs_is_changed_only_when_the_spec_names_one() {
    let mut topic = desired_topic(1, &[]);
    let existing = ObservedTopic { partitions: vec![partition(0, &[0, 1])], ..observed(1, &[]) };
    assert_eq!(plan(&topic, Some(&existing), &[]), Ok(vec![]));
    topic.replication_factor = Some(3);
    assert_eq!(
        plan(&topic, Some(&existing), &[]),
        Err(Rejection::ReplicationFactorChange { has: 2, wants: 3 })
    );
}

#[test]
fn controller_is_asked_for_the_factor_that_it_lacks() {
    let (one, three): (&[i32], &[i32]) = (&[0], &[1, 2, 0]);
    for (case, brokers, wants, replicas, pending, expected) in [
        ("raised", 3, Some(3), [one, three], None, Some(3)),
        ("lowered", 3, Some(1), [one, three], None, Some(1)),
        ("reached", 3, Some(3), [three, three], None, None),
        ("asked before", 3, Some(3), [one, three], Some(3), None),
        ("reverted before the first move", 3, Some(3), [three, three], Some(1), Some(3)),
        ("removed before the first move", 3, None, [three, three], Some(1), Some(3)),
        ("grows with the cluster", 2, None, [one, one], None, Some(2)),
        ("grows up to three", 6, None, [one, one], None, Some(3)),
        ("never shrinks", 6, None, [&[0, 1, 2, 3], &[0, 1, 2, 3]], None, None),
    ] {
        let expected = Vec::from_iter(expected.map(Action::Replicate));
        assert_eq!(resized(brokers, wants, &replicas, pending), Ok(expected), "{case}");
    }
}

#[test]
fn plan_waits_for_missing_brokers() {
    let rejection = resized(2, Some(3), &[&[0]], None).unwrap_err();
    assert!(rejection.is_temporary());
    assert_eq!(
        rejection.to_string(),
        "replicationFactor: 3 needs that many brokers, but only 2 are available"
    );
    let new = ValidatedTopic { initial_replication_factor: 3, ..desired_topic(1, &[]) };
    let planned = |assignable| super::plan(&new, None, &[], Some(Brokers { assignable, can_move: true }));
    assert_eq!(planned(1), Err(Rejection::WaitingForBrokers { wants: 3, active: 1 }));
    assert!(matches!(planned(3).as_deref(), Ok([Action::Create(_)])));
}

#[test]
fn configuration_moves_only_the_keys_that_the_resource_sets_or_has_set() {
    let applied = ["segment.ms".to_owned(), "flush.ms".to_owned()];
    for (config, existing, expected) in [
        // A drifted key is set again. A key that the resource does not manage is kept.
        (
            vec![("retention.ms", "1")],
            vec![("retention.ms", "2"), ("max.message.bytes", "5")],
            vec![("retention.ms", set("1"))],
        ),
        // A key that is not set on the topic is set, even if the default has the same value.
        (vec![("retention.ms", "1")], vec![], vec![("retention.ms", set("1"))]),
        // A key that was removed from the spec is reset if it is still set.
        (vec![], vec![("segment.ms", "7")], vec![("segment.ms", ConfigChange::Delete)]),
        (vec![("segment.ms", "7")], vec![("segment.ms", "7")], vec![]),
        // Kafka's normalised form of a value is not drift.
        (vec![("cleanup.policy", "compact, delete")], vec![("cleanup.policy", "compact,delete")], vec![]),
        (vec![("preallocate", "True")], vec![("preallocate", "true")], vec![]),
        (vec![("min.cleanable.dirty.ratio", "1")], vec![("min.cleanable.dirty.ratio", "1.0")], vec![]),
    ] {
        let actions = plan(&desired_topic(1, &config), Some(&observed(1, &existing)), &applied).unwrap();
        let expected: Vec<_> = if expected.is_empty() { vec![] } else { vec![configure(&expected)] };
        assert_eq!(
            actions,
            expected,
            "{}",
            json!({"config": format!("{config:?}"), "there": format!("{existing:?}")})
        );
    }
}

#[test]
fn a_mirrored_topic_changes_only_in_its_replication() {
    let config = [("mirror.state", "following"), ("retention.ms", "1")];
    let mirrored = ObservedTopic { is_mirrored: true, ..observed(2, &config) };
    for (desired, expected) in [
        (desired_topic(2, &[("retention.ms", "1")]), Ok(vec![])),
        (
            desired_topic(2, &[("min.insync.replicas", "2")]),
            Ok(vec![configure(&[("min.insync.replicas", set("2"))])]),
        ),
        (desired_topic(2, &[("retention.ms", "2")]), Err(Rejection::Mirrored("retention.ms".to_owned()))),
        (desired_topic(3, &[]), Err(Rejection::Mirrored("partitions".to_owned()))),
    ] {
        assert_eq!(plan(&desired, Some(&mirrored), &[]), expected);
    }
}
