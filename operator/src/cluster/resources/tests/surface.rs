//! The generated objects, compared with the snapshot of the public surface.
//!
//! A changed pod template or `server.properties` restarts every broker when only the operator is upgraded.

use super::*;

const SNAPSHOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/surface/snapshot/objects.json");

const SECURED: &str = "brokers: 2, controllers: {replicas: 1, storage: {size: 1Gi}}, \
    authorization: {type: simple, superUsers: [admin]}, config: {log.retention.hours: 1}, \
    console: {schemaRegistry: 'http://registry:8081'}, resources: {limits: {memory: 1Gi}}, \
    listeners: [{name: tls, port: 9093, tls: true, authentication: {type: tls}, certificate: {issuerRef: {name: ca}}}, \
    {name: scram, port: 9094, tls: true, type: LoadBalancer, authentication: {type: scram-sha-512}}, \
    {name: route, port: 9095, tls: true, type: TLSRoute, gateway: {name: edge}, service: {host: 'b{id}.example.com'}}]";

#[test]
fn generated_objects_are_unchanged() {
    let bodies = |cluster| Vec::from_iter(build_alone(&cluster).into_iter().map(|manifest| manifest.body));
    let current = json!({
        "default": bodies(cluster("brokers: 3")),
        "first layout": bodies(cluster_of("", Layout::FIRST)),
        "secured": bodies(cluster(SECURED)),
        "two volumes": bodies(cluster_with("{size: 1Gi, volumes: 2, storageClassName: fast}")),
    });
    if std::env::var_os("MILENA_WRITE_SURFACE").is_some() {
        std::fs::write(SNAPSHOT, format!("{current:#}\n")).unwrap();
    }
    let recorded: Value = serde_json::from_str(&std::fs::read_to_string(SNAPSHOT).unwrap()).unwrap();
    assert!(current == recorded, "the objects changed: `make surface` and `git diff` show how");
}
