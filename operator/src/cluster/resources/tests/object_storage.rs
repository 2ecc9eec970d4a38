//! Tests for the objects of a cluster with a bucket.

use super::*;
use crate::cluster::objects::Kind;
use crate::cluster::template::pod_template;

#[test]
fn brokers_and_controllers_get_the_keys_and_credentials() {
    let manifests = built(
        "brokers: 2, controllers: {replicas: 1, storage: {size: 1Gi}}, objectStorage: {url: 's3://a/b', \
         credentialsSecret: keys, serviceAccountAnnotations: {role: a}, backup: {interval: 500ms, retention: 1h30m}, \
         restore: {from: 's3://a/c', time: '2026-03-14T09:00:00+01:00'}}",
    );
    for name in ["demo-broker", "demo-controller"] {
        let properties = properties_of(&manifests, name);
        for line in [
            "remote.log.storage.system.enable=true",
            "object.storage.url=s3://a/b",
            "backup.interval.ms=500",
            "backup.retention.ms=5400000",
            "restore.from=s3://a/c",
            "restore.time=2026-03-14T08:00:00Z",
            "restore.brokers=0,1",
        ] {
            assert!(properties.lines().any(|it| it == line), "{line} in {properties}");
        }
        let set = find(&manifests, Kind::StatefulSet, name);
        assert_eq!(
            set["spec"]["template"]["spec"]["containers"][0]["envFrom"][0]["secretRef"]["name"],
            "keys"
        );
    }
    assert_eq!(find(&manifests, Kind::ServiceAccount, "demo-broker")["metadata"]["annotations"]["role"], "a");
}

#[test]
fn a_new_identity_restarts_the_pods_but_scaling_does_not() {
    let template = |brokers: i32, role: &str| {
        let storage = format!("{{url: 's3://a', serviceAccountAnnotations: {{role: {role}}}}}");
        pod_template(&cluster(&format!("brokers: {brokers}, objectStorage: {storage}")), Role::Broker, "id")
    };
    assert_eq!(template(3, "a"), template(4, "a"));
    assert_ne!(template(3, "a"), template(3, "b"));
}
