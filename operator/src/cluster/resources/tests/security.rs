//! Tests for TLS, authentication, authorization, externally provided certificates, and the migration from plaintext to TLS.

use super::*;
use crate::cluster::objects::Kind;
use crate::cluster::plan::nodes::RunningSpec;
use crate::cluster::validate::Spec;
use crate::cluster::validate::encryption::Encryption;

/// Returns the security-related lines of a broker's `server.properties`.
fn keys(cluster: &RunningSpec) -> Vec<String> {
    let properties = properties(&build_alone(cluster));
    let is_security = |line: &&str| {
        ["ssl", "sasl", "security", "super", "authorizer", "tls"].iter().any(|word| line.contains(word))
    };
    properties.lines().filter(is_security).map(str::to_owned).collect()
}

const STORES: [&str; 6] = [
    "ssl.allow.dn.changes=true",
    "ssl.allow.san.changes=true",
    "ssl.keystore.location=/etc/milena-certificates",
    "ssl.keystore.type=PEM",
    "ssl.truststore.location=/etc/milena-certificates",
    "ssl.truststore.type=PEM",
];
const INTERNAL_LISTENER_KEYS: [&str; 4] = [
    "listener.name.controller.ssl.client.auth=required",
    "listener.name.controller.ssl.endpoint.identification.algorithm=",
    "listener.name.replication.ssl.client.auth=required",
    "listener.name.replication.ssl.endpoint.identification.algorithm=",
];

#[test]
fn spec_enables_tls_authentication_and_authorization() {
    let secured = cluster(
        "listeners: [{name: tls, port: 9093, tls: true, authentication: {type: tls}}, \
                     {name: word, port: 9094, tls: true, authentication: {type: scram-sha-512}}], \
         authorization: {type: simple, superUsers: [CN=root, admin]}",
    );
    let mut expected = vec![
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "listener.name.tls.ssl.client.auth=required",
        "listener.name.word.sasl.enabled.mechanisms=SCRAM-SHA-512",
        "listener.security.protocol.map=REPLICATION:SSL,CONTROLLER:SSL,TLS:SSL,WORD:SASL_SSL",
        "super.users=User:CN=demo,O=kafka.milena.dev;User:CN=milena-operator,O=kafka.milena.dev;User:CN=root;User:admin",
    ];
    expected.extend(STORES.iter().chain(&INTERNAL_LISTENER_KEYS));
    expected.sort_unstable();
    assert_eq!(keys(&secured), expected);
}

#[test]
fn tls_migration_stages_are_compatible() {
    let stage = |encryption| {
        let spec = cluster("authorization: {type: simple}");
        let keys = keys(&Spec { encryption, ..Spec::clone(&spec) }.into());
        let find =
            |name: &str| keys.iter().find_map(|line| line.strip_prefix(name)).unwrap_or_default().to_owned();
        (
            find("listener.security.protocol.map="),
            find("tls.optional.listeners="),
            find("super.users=").is_empty(),
        )
    };
    let both = "REPLICATION,CONTROLLER".to_owned();
    let (plain, tls) = ("PLAINTEXT", "SSL");
    for (encryption, protocol, optional, is_open) in [
        (Encryption::Plain, plain, "", true),
        (Encryption::Offered, plain, &*both, true),
        (Encryption::Spoken, tls, &*both, true),
        (Encryption::Required, tls, "", false),
    ] {
        let map = format!("REPLICATION:{protocol},CONTROLLER:{protocol},PLAIN:PLAINTEXT");
        assert_eq!(stage(encryption), (map, optional.to_owned(), is_open), "{encryption:?}");
    }
}

#[test]
fn certificates_are_mounted_as_directories_and_pods_are_annotated() {
    let built = built("controllers: {storage: {size: 1Gi}}");
    for set in ["demo-broker", "demo-controller"] {
        let template = &find(&built, Kind::StatefulSet, set)["spec"]["template"];
        let spec = &template["spec"];
        let volume = json!({"name": "certificates", "secret": {"secretName": set}});
        assert!(spec["volumes"].as_array().unwrap().contains(&volume), "{spec}");
        let mounts = spec["containers"][0]["volumeMounts"].as_array().unwrap();
        let mount =
            json!({"name": "certificates", "mountPath": "/etc/milena-certificates", "readOnly": true});
        assert!(mounts.contains(&mount), "no subPath: {mounts:?}");
        assert_eq!(template["metadata"]["annotations"]["kafka.milena.dev/encryption"], "required");
    }
}

#[test]
fn listener_can_have_an_externally_provided_certificate() {
    let listener = "listeners: [{name: outer, port: 9094, tls: true, alternativeNames: [kafka.example.org]";
    let own = built(&format!("{listener}, certificate: {{secretName: mine}}}}]"));
    let key = "listener.name.outer.ssl.keystore.location=/etc/milena-certificates-outer";
    assert!(properties(&own).lines().any(|line| line == key));
    let issued = built(&format!("{listener}, certificate: {{issuerRef: {{name: company}}}}}}]"));
    let request = &find(&issued, Kind::Certificate, "demo-outer")["spec"];
    assert_eq!(
        request["issuerRef"],
        json!({"name": "company", "kind": "Issuer", "group": "cert-manager.io"})
    );
    for name in ["kafka.example.org", "demo-bootstrap.ns.svc", "demo-broker-0.ns.svc"] {
        assert!(request["dnsNames"].as_array().unwrap().contains(&json!(name)), "{request}");
    }
    for (built, secret) in [(own, "mine"), (issued, "demo-outer-tls")] {
        let set = find(&built, Kind::StatefulSet, "demo-broker");
        let volume = json!({"name": "certificates-outer", "secret": {"secretName": secret}});
        assert!(set["spec"]["template"]["spec"]["volumes"].as_array().unwrap().contains(&volume));
    }
}

/// Existing clusters are not changed unless their spec enables TLS.
#[test]
fn first_layout_clusters_stay_plaintext_unless_tls_is_enabled() {
    let first = |spec: &str| keys(&cluster_of(spec, Layout::FIRST));
    assert_eq!(
        first(""),
        ["listener.security.protocol.map=REPLICATION:PLAINTEXT,CONTROLLER:PLAINTEXT,PLAIN:PLAINTEXT"]
    );
    for spec_field in ["nodeTls: true", "authorization: {type: simple}"] {
        assert!(
            first(spec_field)[..].iter().any(|line| line.contains("REPLICATION:SSL,CONTROLLER:SSL")),
            "{spec_field}"
        );
    }
    let with_listener = first("listeners: [{name: tls, port: 9094, tls: true}]");
    assert!(with_listener.contains(&STORES[2].to_owned()));
    assert!(with_listener.contains(
        &"listener.security.protocol.map=REPLICATION:PLAINTEXT,CONTROLLER:PLAINTEXT,TLS:SSL".to_owned()
    ));
}

#[test]
fn gateway_routes_to_each_broker_by_its_host_name() {
    let built = built(
        "listeners: [{name: outer, port: 9094, type: TLSRoute, tls: true, service: {host: 'b-{id}.example.org'}, \
                      gateway: {name: edge, namespace: web}}]",
    );
    let route = &find(&built, Kind::TLSRoute, "demo-broker-0-outer")["spec"];
    assert_eq!(route["hostnames"], json!(["b-0.example.org"]));
    assert_eq!(route["parentRefs"], json!([{"name": "edge", "namespace": "web"}]));
    let backend = &route["rules"][0]["backendRefs"][0];
    let service = &find(&built, Kind::Service, backend["name"].as_str().unwrap())["spec"];
    assert_eq!((&service["type"], &service["ports"][0]["port"]), (&json!("ClusterIP"), &backend["port"]));
}
