//! Table tests: a resource in YAML, its earlier writes and the cluster's state determine the plan.

use std::sync::Arc;

use super::*;
use crate::crd::{KafkaCluster, KafkaUser};
use crate::names::ClusterKey;
use crate::user::validate::{Standing, standings};

/// Returns the user `alice`, with `spec` added to the cluster reference.
fn wanted(spec: &str) -> ValidatedUser {
    let object = |yaml: &str| -> serde_json::Value { serde_saphyr::from_str(yaml).unwrap() };
    let mut user = object("{metadata: {name: alice, namespace: here}, spec: {clusterRef: {name: demo}}}");
    let fields = object(spec).as_object().unwrap().clone();
    user["spec"].as_object_mut().unwrap().extend(fields);
    let mut cluster =
        object("{metadata: {name: demo, namespace: here}, spec: {brokers: 1, storage: {size: 1Gi}}}");
    for (object, kind) in [(&mut user, "KafkaUser"), (&mut cluster, "KafkaCluster")] {
        object["apiVersion"] = "kafka.milena.dev/v1alpha1".into();
        object["kind"] = kind.into();
    }
    let user: Arc<KafkaUser> = Arc::new(serde_json::from_value(user).unwrap());
    let cluster: KafkaCluster = serde_json::from_value(cluster).unwrap();
    match standings(&ClusterKey::new("here", "demo"), Some(&cluster), &[user]).remove(0) {
        Standing::Owner(desired) => desired,
        other => panic!("{other:?}"),
    }
}

fn acls(acls: &str) -> String {
    format!("{{authorization: {{type: simple, acls: {acls}}}}}")
}

/// Parses the short form of an ACL, such as `allow topic literal orders * read`, into Kafka's codes.
fn rule(text: &str) -> AccessRule {
    let words: Vec<_> = text.split(' ').collect();
    let number = |at: usize, names: &[(&str, i8)]| {
        names.iter().find(|(name, _)| *name == words[at]).unwrap_or_else(|| panic!("{text}")).1
    };
    AccessRule {
        principal: "User:alice".into(),
        permission: number(0, &[("allow", 3), ("deny", 2)]),
        resource: number(1, &[("topic", 2), ("group", 3), ("cluster", 4), ("transaction", 5)]),
        pattern: number(2, &[("literal", 3), ("prefix", 4)]),
        name: words[3].into(),
        host: words[4].into(),
        operation: number(5, &[("all", 2), ("read", 3), ("write", 4), ("describe", 8), ("idempotent", 12)]),
    }
}

fn observed(password: Option<u32>, entries: &[&str], quotas: &[(&str, f64)]) -> ObservedUser {
    ObservedUser {
        password,
        rules: Some(entries.iter().map(|text| rule(text)).collect()),
        quotas: Some(quotas.iter().map(|(key, value)| ((*key).to_owned(), *value)).collect()),
    }
}

/// Returns the state that a resource with this spec has written.
fn ledger_of(spec: &str) -> Ledger {
    plan(&wanted(spec), &Ledger::default(), &observed(None, &[], &[]), SecretState::Changed).settled
}

const READS: &str = "[{resource: {type: topic, name: orders}, operations: [Read]}]";

#[test]
fn manifests_become_the_rules_of_kafka() {
    for (acls, expected) in [
        (READS, &["allow topic literal orders * read"][..]),
        (
            "[{type: deny, resource: {type: group, name: app-, patternType: prefix}, host: 10.0.0.7, operations: [Read, Describe]}]",
            &["deny group prefix app- 10.0.0.7 read", "deny group prefix app- 10.0.0.7 describe"],
        ),
        (
            "[{resource: {type: cluster, name: kafka-cluster, patternType: prefix}, operations: [IdempotentWrite]}, {resource: {type: transactionalId, name: '*'}, operations: [All, All]}]",
            &["allow cluster literal kafka-cluster * idempotent", "allow transaction literal * * all"],
        ),
    ] {
        let desired = wanted(&self::acls(acls));
        let plan = plan(&desired, &Ledger::default(), &observed(None, &[], &[]), SecretState::Changed);
        let expected: BTreeSet<_> = expected.iter().map(|text| rule(text)).collect();
        assert_eq!(plan.create.into_iter().collect::<BTreeSet<_>>(), expected, "{acls}");
        // The status stores the ACLs in the format of the spec.
        assert_eq!(Ledger::from(&Written::from(&plan.settled)), plan.settled);
    }
}

#[test]
fn rules_from_elsewhere_stay_and_are_not_claimed() {
    let desired = wanted(&acls(READS));
    let existing =
        observed(None, &["allow topic literal orders * read", "allow topic literal orders * write"], &[]);
    let plan = plan(&desired, &Ledger::default(), &existing, SecretState::Changed);
    assert_eq!(plan, Plan::default());
}

#[test]
fn a_changed_spec_takes_back_only_what_the_resource_wrote() {
    let before = ledger_of(&acls("[{resource: {type: topic, name: orders}, operations: [Read, Write]}]"));
    let all = [
        "allow topic literal orders * read",
        "allow topic literal orders * write",
        "allow topic literal orders * describe",
    ];
    let plan = plan(&wanted(&acls(READS)), &before, &observed(None, &all, &[]), SecretState::Changed);
    assert_eq!((plan.create.as_slice(), plan.delete), (&[][..], vec![rule(all[1])]));
    assert_eq!(plan.claimed, before, "the old ACL stays recorded until it is deleted");
    assert_eq!(plan.settled, ledger_of(&acls(READS)));
}

#[test]
fn what_vanished_comes_back() {
    let (spec, quotas) = (acls(READS), "{quotas: {producerByteRate: 1000}}");
    let entries = plan(&wanted(&spec), &ledger_of(&spec), &observed(None, &[], &[]), SecretState::Changed);
    assert_eq!(entries.create, [rule("allow topic literal orders * read")]);
    let rates = [("producer_byte_rate", 5.0), ("request_percentage", 7.0)];
    let rates = plan(&wanted(quotas), &ledger_of(quotas), &observed(None, &[], &rates), SecretState::Changed);
    assert_eq!(rates.quotas, BTreeMap::from([("producer_byte_rate".to_owned(), Some(1000.0))]));
}

#[test]
fn passwords_are_written_when_something_changed() {
    use PasswordStep::{Delete, Leave, Write};
    use SecretState::{Changed, Followed, Refused};
    let with = "{authentication: {type: scram-sha-512}}";
    for (spec, is_ours, existing, secret, expected) in [
        (with, false, None, Changed, Write),
        (with, true, Some(ITERATIONS), Followed, Leave),
        (with, true, Some(ITERATIONS), Changed, Write),
        (with, true, None, Followed, Write),
        // The password was changed externally.
        (with, true, Some(4096), Followed, Write),
        (with, true, None, Refused, Leave),
        (with, false, Some(4096), Changed, Leave),
        ("{}", true, Some(ITERATIONS), Followed, Delete),
        ("{}", true, None, Followed, Leave),
        ("{}", false, Some(4096), Followed, Leave),
    ] {
        let before = Ledger { password: is_ours, ..Ledger::default() };
        let plan = plan(&wanted(spec), &before, &observed(existing, &[], &[]), secret);
        let case = format!("{spec} {is_ours} {existing:?} {secret:?}");
        assert_eq!(plan.password, expected, "{case}");
        let is_foreign = existing.is_some() && !is_ours && spec == with;
        assert_eq!(plan.conflicts.iter().map(Refusal::reason).next(), is_foreign.then_some("PasswordExists"));
        assert_eq!(plan.claimed.password, is_ours || expected == Write, "{case}");
    }
}

#[test]
fn a_quota_from_elsewhere_stays_and_is_a_conflict_if_it_differs() {
    let desired =
        wanted("{quotas: {producerByteRate: 1000, consumerByteRate: 2000, controllerMutationRate: 0.5}}");
    let existing = [("producer_byte_rate", 1000.0), ("consumer_byte_rate", 3.0)];
    let plan = plan(&desired, &Ledger::default(), &observed(None, &[], &existing), SecretState::Changed);
    assert_eq!(plan.quotas, BTreeMap::from([("controller_mutation_rate".to_owned(), Some(0.5))]));
    assert_eq!(plan.settled.quotas, BTreeSet::from(["controller_mutation_rate".to_owned()]));
    let message = "quotas: the cluster has consumer_byte_rate=3 for alice, which no KafkaUser wrote, and keeps it: delete it with \
                   kafka-configs";
    assert_eq!(plan.conflicts.iter().map(ToString::to_string).collect::<Vec<_>>(), [message]);
}

#[test]
fn a_deleted_resource_takes_back_exactly_what_it_wrote() {
    let spec = format!(
        "{{authentication: {{type: scram-sha-512}}, authorization: {{type: simple, acls: {READS}}}, quotas: {{producerByteRate: 1}}}}"
    );
    let existing = observed(
        Some(ITERATIONS),
        &["allow topic literal orders * read", "deny topic literal orders * write"],
        &[("producer_byte_rate", 1.0), ("consumer_byte_rate", 1.0)],
    );
    let plan = removal("alice", &ledger_of(&spec), &existing);
    assert_eq!(plan.password, PasswordStep::Delete);
    assert_eq!(plan.delete, [rule("allow topic literal orders * read")]);
    assert_eq!(plan.quotas, BTreeMap::from([("producer_byte_rate".to_owned(), None)]));
    assert!(plan.settled.is_empty() && plan.create.is_empty());
    assert_eq!(removal("alice", &Ledger::default(), &existing), Plan::default());
}

#[test]
fn a_cluster_without_access_control_or_quotas_gets_the_rest() {
    let spec = format!(
        "{{authentication: {{type: scram-sha-512}}, authorization: {{type: simple, acls: {READS}}}, quotas: {{producerByteRate: 1}}}}"
    );
    let plan = plan(&wanted(&spec), &Ledger::default(), &ObservedUser::default(), SecretState::Changed);
    assert_eq!(plan.password, PasswordStep::Write);
    assert!(plan.create.is_empty() && plan.quotas.is_empty() && plan.conflicts.is_empty());
    assert_eq!(plan.settled, Ledger { password: true, ..Ledger::default() });
    let left = removal("alice", &ledger_of(&spec), &ObservedUser::default());
    assert_eq!(left.settled.rules.len(), 1, "the ACLs are still in the metadata");
}
