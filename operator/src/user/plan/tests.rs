//! Table tests: a resource in YAML, its earlier writes and the cluster's state determine the plan.

use std::sync::Arc;

use super::*;
use crate::crd::{KafkaCluster, KafkaUser};
use crate::names::ClusterKey;
use crate::user::validate::{Ownership, resolve_ownership};

/// Returns the user `alice`, with `spec` added to the cluster reference.
fn desired_user(spec: &str) -> ValidatedUser {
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
    match resolve_ownership(&ClusterKey::new("here", "demo"), Some(&cluster), &[user]).remove(0) {
        Ownership::Owner(desired) => desired,
        other => panic!("{other:?}"),
    }
}

fn acls(acls: &str) -> String {
    format!("{{authorization: {{type: simple, acls: {acls}}}}}")
}

/// Parses the short form of an ACL, such as `allow topic literal orders * read`, into Kafka's codes.
fn parse_acl(text: &str) -> AclBinding {
    let words: Vec<_> = text.split(' ').collect();
    let number = |at: usize, names: &[(&str, i8)]| {
        names.iter().find(|(name, _)| *name == words[at]).unwrap_or_else(|| panic!("{text}")).1
    };
    AclBinding {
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
        acls: Some(entries.iter().map(|text| parse_acl(text)).collect()),
        quotas: Some(quotas.iter().map(|(key, value)| ((*key).to_owned(), *value)).collect()),
    }
}

/// Returns the state that a resource with this spec has written.
fn managed_state_of(spec: &str) -> ManagedState {
    plan(&desired_user(spec), &ManagedState::default(), &observed(None, &[], &[]), SecretState::Changed)
        .settled
}

const READS: &str = "[{resource: {type: topic, name: orders}, operations: [Read]}]";

#[test]
fn manifests_are_converted_to_kafka_acls() {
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
        let desired = desired_user(&self::acls(acls));
        let plan = plan(&desired, &ManagedState::default(), &observed(None, &[], &[]), SecretState::Changed);
        let expected: BTreeSet<_> = expected.iter().map(|text| parse_acl(text)).collect();
        assert_eq!(plan.create.into_iter().collect::<BTreeSet<_>>(), expected, "{acls}");
        // The status stores the ACLs in the format of the spec.
        assert_eq!(ManagedState::from(&ManagedEntries::from(&plan.settled)), plan.settled);
    }
}

#[test]
fn unmanaged_acls_are_kept_and_not_adopted() {
    let desired = desired_user(&acls(READS));
    let existing =
        observed(None, &["allow topic literal orders * read", "allow topic literal orders * write"], &[]);
    let plan = plan(&desired, &ManagedState::default(), &existing, SecretState::Changed);
    assert_eq!(plan, Plan::default());
}

#[test]
fn changed_spec_removes_only_what_the_resource_wrote() {
    let before =
        managed_state_of(&acls("[{resource: {type: topic, name: orders}, operations: [Read, Write]}]"));
    let all = [
        "allow topic literal orders * read",
        "allow topic literal orders * write",
        "allow topic literal orders * describe",
    ];
    let plan = plan(&desired_user(&acls(READS)), &before, &observed(None, &all, &[]), SecretState::Changed);
    assert_eq!((plan.create.as_slice(), plan.delete), (&[][..], vec![parse_acl(all[1])]));
    assert_eq!(plan.intended, before, "the old ACL stays recorded until it is deleted");
    assert_eq!(plan.settled, managed_state_of(&acls(READS)));
}

#[test]
fn missing_acls_and_changed_quotas_are_restored() {
    let (spec, quotas) = (acls(READS), "{quotas: {producerByteRate: 1000}}");
    let entries =
        plan(&desired_user(&spec), &managed_state_of(&spec), &observed(None, &[], &[]), SecretState::Changed);
    assert_eq!(entries.create, [parse_acl("allow topic literal orders * read")]);
    let rates = [("producer_byte_rate", 5.0), ("request_percentage", 7.0)];
    let rates = plan(
        &desired_user(quotas),
        &managed_state_of(quotas),
        &observed(None, &[], &rates),
        SecretState::Changed,
    );
    assert_eq!(rates.quotas, BTreeMap::from([("producer_byte_rate".to_owned(), Some(1000.0))]));
}

#[test]
fn passwords_are_written_when_something_changed() {
    use PasswordStep::{Delete, Leave, Write};
    use SecretState::{Applied, Changed, Unusable};
    let with = "{authentication: {type: scram-sha-512}}";
    for (spec, is_ours, existing, secret, expected) in [
        (with, false, None, Changed, Write),
        (with, true, Some(ITERATIONS), Applied, Leave),
        (with, true, Some(ITERATIONS), Changed, Write),
        (with, true, None, Applied, Write),
        // The password was changed externally.
        (with, true, Some(4096), Applied, Write),
        (with, true, None, Unusable, Leave),
        (with, false, Some(4096), Changed, Leave),
        ("{}", true, Some(ITERATIONS), Applied, Delete),
        ("{}", true, None, Applied, Leave),
        ("{}", false, Some(4096), Applied, Leave),
    ] {
        let before = ManagedState { password: is_ours, ..ManagedState::default() };
        let plan = plan(&desired_user(spec), &before, &observed(existing, &[], &[]), secret);
        let case = format!("{spec} {is_ours} {existing:?} {secret:?}");
        assert_eq!(plan.password, expected, "{case}");
        let is_foreign = existing.is_some() && !is_ours && spec == with;
        assert_eq!(
            plan.conflicts.iter().map(Rejection::reason).next(),
            is_foreign.then_some("PasswordExists")
        );
        assert_eq!(plan.intended.password, is_ours || expected == Write, "{case}");
    }
}

#[test]
fn unmanaged_quota_is_kept_and_conflicts_if_it_differs() {
    let desired = desired_user(
        "{quotas: {producerByteRate: 1000, consumerByteRate: 2000, controllerMutationRate: 0.5}}",
    );
    let existing = [("producer_byte_rate", 1000.0), ("consumer_byte_rate", 3.0)];
    let plan =
        plan(&desired, &ManagedState::default(), &observed(None, &[], &existing), SecretState::Changed);
    assert_eq!(plan.quotas, BTreeMap::from([("controller_mutation_rate".to_owned(), Some(0.5))]));
    assert_eq!(plan.settled.quotas, BTreeSet::from(["controller_mutation_rate".to_owned()]));
    let message = "quotas: alice already has consumer_byte_rate=3, which no KafkaUser manages: delete it with \
                   kafka-configs";
    assert_eq!(plan.conflicts.iter().map(ToString::to_string).collect::<Vec<_>>(), [message]);
}

#[test]
fn deleted_resource_removes_exactly_what_it_wrote() {
    let spec = format!(
        "{{authentication: {{type: scram-sha-512}}, authorization: {{type: simple, acls: {READS}}}, quotas: {{producerByteRate: 1}}}}"
    );
    let existing = observed(
        Some(ITERATIONS),
        &["allow topic literal orders * read", "deny topic literal orders * write"],
        &[("producer_byte_rate", 1.0), ("consumer_byte_rate", 1.0)],
    );
    let plan = removal("alice", &managed_state_of(&spec), &existing);
    assert_eq!(plan.password, PasswordStep::Delete);
    assert_eq!(plan.delete, [parse_acl("allow topic literal orders * read")]);
    assert_eq!(plan.quotas, BTreeMap::from([("producer_byte_rate".to_owned(), None)]));
    assert!(plan.settled.is_empty() && plan.create.is_empty());
    assert_eq!(removal("alice", &ManagedState::default(), &existing), Plan::default());
}

#[test]
fn password_is_written_without_authorization_or_quota_support() {
    let spec = format!(
        "{{authentication: {{type: scram-sha-512}}, authorization: {{type: simple, acls: {READS}}}, quotas: {{producerByteRate: 1}}}}"
    );
    let plan =
        plan(&desired_user(&spec), &ManagedState::default(), &ObservedUser::default(), SecretState::Changed);
    assert_eq!(plan.password, PasswordStep::Write);
    assert!(plan.create.is_empty() && plan.quotas.is_empty() && plan.conflicts.is_empty());
    assert_eq!(plan.settled, ManagedState { password: true, ..ManagedState::default() });
    let left = removal("alice", &managed_state_of(&spec), &ObservedUser::default());
    assert_eq!(left.settled.acls.len(), 1, "the ACLs are still in the metadata");
}

#[test]
fn restored_state_is_adopted_only_if_the_resource_could_have_written_it() {
    let desired = desired_user(
        "{authentication: {type: scram-sha-512}, quotas: {producerByteRate: 5}, \
         authorization: {type: simple, acls: [{resource: {type: topic, name: a}, operations: [Read]}]}}",
    );
    let (own, other) = ("allow topic literal a * read", "allow topic literal b * read");
    let mut written = ManagedState::default();
    written.adopt(&desired, &observed(Some(4096), &[other], &[("producer_byte_rate", 6.0)]));
    assert!(written.is_empty());
    written.adopt(&desired, &observed(Some(ITERATIONS), &[own, other], &[("producer_byte_rate", 5.0)]));
    assert_eq!((written.password, written.acls, written.quotas.len()), (true, desired.acls, 1));
}
