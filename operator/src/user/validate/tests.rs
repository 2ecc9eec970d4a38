//! Table tests: resources in YAML determine the owner of each user and the reasons for rejections.

use super::*;

const CLUSTER: &str = "{metadata: {name: demo, namespace: here}, spec: {brokers: 1, storage: {size: 1Gi}, allowedNamespaces: [topics], allowedUserNamespaces: [guests]}}";

fn key() -> ClusterKey {
    ClusterKey::new("here", "demo")
}

fn object<K: serde::de::DeserializeOwned>(yaml: &str, kind: &str) -> K {
    let mut value: serde_json::Value = serde_saphyr::from_str(yaml).unwrap();
    value["apiVersion"] = "kafka.milena.dev/v1alpha1".into();
    value["kind"] = kind.into();
    serde_json::from_value(value).unwrap()
}

/// Returns the KafkaUser `alice` in `namespace`.
fn user(namespace: &str, second: i32, authentication: &str, status: &str) -> Arc<KafkaUser> {
    let yaml = format!(
        "{{metadata: {{name: alice, namespace: {namespace}, uid: {namespace}, creationTimestamp: '2026-01-01T00:00:0{second}Z'}}, \
          spec: {{clusterRef: {{name: demo, namespace: here}}, authentication: {{type: {authentication}}}}}, status: {status}}}"
    );
    Arc::new(object(&yaml, "KafkaUser"))
}

fn ownership_of(users: &[Arc<KafkaUser>]) -> Vec<Ownership> {
    resolve_ownership(&key(), Some(&object(CLUSTER, "KafkaCluster")), users)
}

fn owner(users: &[Arc<KafkaUser>]) -> Vec<String> {
    let ownerships = ownership_of(users).into_iter().zip(users);
    ownerships
        .filter(|(ownership, _)| matches!(ownership, Ownership::Owner(_)))
        .filter_map(|(_, user)| user.namespace())
        .collect()
}

#[test]
fn authentication_type_determines_the_user_name() {
    for (authentication, expected, credential) in [
        ("scram-sha-512", "alice", Credential::Password(None)),
        ("tls-external", "CN=alice", Credential::External),
    ] {
        let ownership = ownership_of(&[user("here", 0, authentication, "null")]).remove(0);
        let Ownership::Owner(user) = ownership else { panic!("{ownership:?}") };
        assert_eq!((user.name.as_str(), user.credential), (expected, credential));
    }
}

#[test]
fn namespace_must_be_allowed_by_the_cluster() {
    assert_eq!(owner(&[user("guests", 0, "scram-sha-512", "null")]), ["guests"]);
    // A namespace that may create topics must not be able to grant itself permissions.
    let rejection = Rejection::NamespaceNotAllowed { cluster: key(), namespace: "topics".to_owned() };
    assert_eq!(ownership_of(&[user("topics", 0, "scram-sha-512", "null")]), [Ownership::Denied(rejection)]);
}

#[test]
fn one_resource_owns_a_user() {
    let (old, young) = (user("here", 0, "scram-sha-512", "null"), user("guests", 1, "scram-sha-512", "null"));
    assert_eq!(owner(&[young.clone(), old.clone()]), ["here"]);
    let rejection =
        Rejection::UserClaimed { principal: "User:alice".to_owned(), owner: "here/alice".to_owned() };
    assert_eq!(ownership_of(&[young, old.clone()])[0], Ownership::Denied(rejection));
    let status = "{principal: 'User:alice', written: {password: true}}";
    let serving = user("guests", 1, "scram-sha-512", status);
    assert_eq!(
        owner(&[old.clone(), serving]),
        ["guests"],
        "a resource that has written state keeps the user"
    );
    let former = user("guests", 1, "scram-sha-512", "{principal: 'User:CN=alice', written: {quotas: [a]}}");
    assert_eq!(owner(&[old.clone(), former]), ["here"], "the state was written for another principal");
    assert_eq!(owner(&[old, user("guests", 1, "tls-external", "null")]), ["here", "guests"], "two users");
}

#[test]
fn without_its_cluster_a_resource_owns_nothing() {
    let users = [user("here", 0, "scram-sha-512", "null")];
    assert_eq!(resolve_ownership(&key(), None, &users), [Ownership::Orphan]);
}
