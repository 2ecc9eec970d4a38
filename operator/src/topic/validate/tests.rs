//! Table tests: resources in YAML determine the owner of each topic and the reasons for rejections.

use super::*;

const CLUSTER: &str = "{metadata: {name: demo, namespace: here}, spec: {brokers: 1, storage: {size: 1Gi}, allowedNamespaces: [guests]}}";

fn key() -> ClusterKey {
    ClusterKey::new("here", "demo")
}

fn cluster() -> KafkaCluster {
    object(CLUSTER, "KafkaCluster")
}

fn object<K: serde::de::DeserializeOwned>(yaml: &str, kind: &str) -> K {
    let mut value: serde_json::Value = serde_saphyr::from_str(yaml).unwrap();
    value["apiVersion"] = "kafka.milena.dev/v1alpha1".into();
    value["kind"] = kind.into();
    serde_json::from_value(value).unwrap()
}

/// Returns a KafkaTopic in the namespace `here`, with `spec` added to the cluster reference.
fn topic(name: &str, spec: &str) -> Arc<KafkaTopic> {
    let yaml = format!(
        "{{metadata: {{name: {name}, namespace: here, uid: {name}, creationTimestamp: '2026-01-01T00:00:00Z'}}, \
          spec: {{clusterRef: {{name: demo}}, {spec}}}}}"
    );
    Arc::new(object(&yaml, "KafkaTopic"))
}

fn changed(topic: &KafkaTopic, change: impl FnOnce(&mut KafkaTopic)) -> Arc<KafkaTopic> {
    let mut topic = topic.clone();
    change(&mut topic);
    Arc::new(topic)
}

/// Resolves the ownership of topics that have no ownership entries.
fn resolve_ownership(
    key: &ClusterKey,
    cluster: Option<&KafkaCluster>,
    topics: &[Arc<KafkaTopic>],
) -> Vec<Ownership> {
    super::resolve_ownership(key, cluster, topics, |_| None)
}

fn ownership_of(topic: &Arc<KafkaTopic>) -> Ownership {
    resolve_ownership(&key(), Some(&cluster()), std::slice::from_ref(topic)).remove(0)
}

#[test]
fn a_resource_alone_owns_its_topic() {
    let expected = ValidatedTopic {
        name: "orders".to_owned(),
        partitions: 3,
        replication_factor: None,
        initial_replication_factor: 1,
        config: [("retention.ms", "5"), ("preallocate", "true"), ("cleanup.policy", "compact")]
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into(),
    };
    let spec = "partitions: 3, config: {retention.ms: 5, preallocate: true, cleanup.policy: compact}";
    assert_eq!(ownership_of(&topic("orders", spec)), Ownership::Owner(Ok(expected)));
}

#[test]
fn invalid_spec_is_rejected_but_still_owns_its_topic() {
    let long = format!("partitions: 1, config: {{a: {}}}", "x".repeat(32_768));
    for (spec, rejection) in [
        ("partitions: 1, replicationFactor: 3", Rejection::NotEnoughBrokers { wants: 3, brokers: 1 }),
        ("partitions: 1, config: {a: [1]}", Rejection::InvalidConfig { key: "a".to_owned() }),
        (&long, Rejection::InvalidConfig { key: "a".to_owned() }),
        (
            "partitions: 1, config: {leader.replication.throttled.replicas: '*'}",
            Rejection::OperatorOwnedKey("leader.replication.throttled.replicas".to_owned()),
        ),
    ] {
        assert_eq!(ownership_of(&topic("orders", spec)), Ownership::Owner(Err(rejection)), "{spec}");
    }
}

#[test]
fn invalid_and_internal_topic_names_are_rejected() {
    for (name, rejection) in [
        ("__consumer_offsets", Rejection::InternalTopic("__consumer_offsets".to_owned())),
        ("__cluster_metadata", Rejection::InternalTopic("__cluster_metadata".to_owned())),
        ("..", Rejection::InvalidName("..".to_owned())),
        ("a b", Rejection::InvalidName("a b".to_owned())),
    ] {
        let ownership = ownership_of(&topic("orders", &format!("partitions: 1, topicName: '{name}'")));
        assert_eq!(ownership, Ownership::Denied(rejection), "{name}");
    }
}

#[test]
fn the_older_resource_owns_the_topic() {
    let spec = "partitions: 1, topicName: shared";
    let older = topic("z", spec);
    let younger = changed(&topic("a", spec), |topic| {
        topic.metadata.creation_timestamp = serde_json::from_value("2026-01-01T00:00:01Z".into()).unwrap();
    });
    let ownerships = resolve_ownership(&key(), Some(&cluster()), &[younger, older]);
    let rejection = Rejection::TopicClaimed { topic: "shared".to_owned(), owner: "here/z".to_owned() };
    assert_eq!(ownerships[0], Ownership::Denied(rejection));
    assert!(matches!(ownerships[1], Ownership::Owner(Ok(_))));
}

#[test]
fn terminating_resource_leaves_its_topic_to_another_resource() {
    let spec = "partitions: 1, topicName: shared";
    let terminating = changed(&topic("a", spec), |topic| {
        topic.metadata.deletion_timestamp = serde_json::from_value("2026-01-01T00:00:02Z".into()).unwrap();
    });
    assert!(
        matches!(ownership_of(&terminating), Ownership::Owner(_)),
        "without another resource, it still owns and deletes the topic"
    );
    let ownerships = resolve_ownership(&key(), Some(&cluster()), &[terminating, topic("b", spec)]);
    assert!(matches!(ownerships[0], Ownership::Denied(Rejection::TopicClaimed { .. })));
    assert!(matches!(ownerships[1], Ownership::Owner(Ok(_))));
}

#[test]
fn tie_is_won_by_the_current_owner_and_then_by_name() {
    let spec = "partitions: 1, topicName: shared";
    let (first, second) = (topic("a", spec), topic("b", spec));
    let owner = |topics: &[Arc<KafkaTopic>]| {
        let ownerships = resolve_ownership(&key(), Some(&cluster()), topics);
        let at = ownerships.iter().position(|ownership| matches!(ownership, Ownership::Owner(_))).unwrap();
        topics[at].name_any()
    };
    assert_eq!(owner(&[second.clone(), first.clone()]), "a");
    let bound = changed(&second, |topic| {
        topic.status =
            Some(crate::crd::TopicStatus { topic_id: Some("id".to_owned()), ..Default::default() });
    });
    assert_eq!(owner(&[first, bound]), "b");
}

#[test]
fn denied_resource_does_not_block_another_owner() {
    let spec = "partitions: 1, topicName: shared";
    let denied = changed(&topic("a", spec), |topic| topic.metadata.namespace = Some("elsewhere".to_owned()));
    let ownerships = resolve_ownership(&key(), Some(&cluster()), &[denied, topic("b", spec)]);
    let rejection = Rejection::NamespaceNotAllowed { cluster: key(), namespace: "elsewhere".to_owned() };
    assert_eq!(ownerships[0], Ownership::Denied(rejection));
    assert!(matches!(ownerships[1], Ownership::Owner(_)));
    let guest =
        changed(&topic("c", "partitions: 1"), |topic| topic.metadata.namespace = Some("guests".to_owned()));
    assert!(matches!(ownership_of(&guest), Ownership::Owner(_)));
}

#[test]
fn without_its_cluster_a_resource_owns_nothing() {
    let topics = [topic("orders", "partitions: 1")];
    assert_eq!(resolve_ownership(&key(), None, &topics), [Ownership::Orphan]);
    let mut terminating = cluster();
    terminating.metadata.deletion_timestamp = serde_json::from_value("2026-01-01T00:00:01Z".into()).unwrap();
    assert_eq!(resolve_ownership(&key(), Some(&terminating), &topics), [Ownership::Orphan]);
}
