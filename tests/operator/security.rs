//! Tests clusters with TLS between the nodes, using real brokers with the operator's certificates. Covers CA rotation and the
//! migration from plaintext to TLS with authenticated users.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use kube::ResourceExt;
use milena_client::security::{Tls, TlsSettings};
use milena_client::{Admin, Options, Producer, ProducerOptions, ProducerRecord, Security};
use milena_tests::ca::TestCa;
use serde_json::{Value, json};

use crate::api::{resource, until};
use crate::fixture::Fixture;
use crate::kubelet::{Kubelet, Network, text};
use crate::released;
use crate::user::user;

pub(crate) const BROKERS: usize = 3;
const TOPIC: &str = "orders";
pub(crate) const PORT: u16 = 9093;

/// Returns a cluster that requires client certificates.
pub(crate) fn secured(network: Network) -> Value {
    let names: Vec<_> = (0..BROKERS).map(|id| network.address(id)).collect();
    json!({"spec": {
        "brokers": BROKERS,
        "storage": {"size": "1Gi"},
        "listeners": [{
            "name": "tls", "port": PORT, "tls": true, "authentication": {"type": "tls"}, "alternativeNames": names,
        }],
        "authorization": {"type": "simple", "superUsers": ["CN=root,O=Milena"]},
    }})
}

/// Returns a client with a certificate for `user`, signed by the cluster CA.
pub(crate) async fn client(fixture: &Fixture, user: &str, addresses: Vec<String>) -> Result<Admin> {
    let security = Security { tls: Some(Tls::new(&settings(fixture, user).await?)?), login: None };
    Ok(Admin::new(addresses, Options { security, ..Options::default() }))
}

/// Returns the TLS settings of an application that mounts the Secrets of `user`.
pub(crate) async fn settings(fixture: &Fixture, user: &str) -> Result<TlsSettings> {
    let ca = fixture.await_object("Secret", "demo-ca").await;
    let ca = TestCa::from_pem(&text(&ca, "ca.crt")?, &text(&ca, "ca.key")?)?;
    settings_from(fixture, &ca, user).await
}

/// Like [`settings`], with a certificate that `ca` signs.
pub(crate) async fn settings_from(fixture: &Fixture, ca: &TestCa, user: &str) -> Result<TlsSettings> {
    let issued = ca.issue(user, &[])?;
    let trusted = text(&fixture.await_object("Secret", "demo-ca-cert").await, "ca.crt")?;
    let keys = [
        ("ssl.keystore.key", issued.key),
        ("ssl.keystore.certificate.chain", issued.certificate),
        ("ssl.truststore.certificates", trusted),
    ];
    Ok(TlsSettings::read(&|key| Some(keys.iter().find(|(name, _)| *name == key)?.1.clone()))?)
}

pub(crate) async fn topic(fixture: &Fixture) -> Result<()> {
    let spec = json!({"spec": {"clusterRef": {"name": "demo"}, "partitions": 3, "replicationFactor": 3}});
    fixture.apply("KafkaTopic", TOPIC, spec).await?;
    fixture.await_ready("KafkaTopic", TOPIC).await;
    Ok(())
}

/// Sends records continuously while `steps` run. Every record must be acknowledged.
pub(crate) async fn under_load(client: Admin, steps: impl Future<Output = Result<()>>) -> Result<()> {
    let (done, producer) =
        (AtomicBool::new(false), Producer::new(Arc::new(client), ProducerOptions::default()));
    let send = async {
        let mut sent = 0;
        while !done.load(Ordering::Relaxed) {
            let value = Some(format!("{sent}").into());
            let record = ProducerRecord { topic: TOPIC.to_owned(), value, ..ProducerRecord::default() };
            let delivery = producer.send(record).await.with_context(|| format!("record {sent}"))?;
            delivery.outcome().await.with_context(|| format!("record {sent}"))?;
            sent += 1;
            // This sleep only sets the rate of the load; it does not wait for a condition.
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        eprintln!("{sent} records sent, none failed");
        ensure!(sent > 0, "nothing was sent");
        Ok(())
    };
    let steps = async {
        let outcome = steps.await;
        done.store(true, Ordering::Relaxed);
        outcome
    };
    tokio::try_join!(send, steps).map(drop)
}

pub(crate) async fn pods(fixture: &Fixture) -> BTreeMap<String, String> {
    let mut pods = BTreeMap::new();
    for id in 0..BROKERS {
        let pod = fixture.await_object("Pod", &format!("demo-broker-{id}")).await;
        pods.insert(pod.name_any(), pod.uid().unwrap_or_default());
    }
    pods
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_keep_working_during_ca_rotation() -> Result<()> {
    let (fixture, network) = (Fixture::new("closed").await?, Network::new());
    let _operator = fixture.operator(None)?;
    let mut spec = secured(network);
    fixture.apply("KafkaCluster", "demo", spec.clone()).await?;
    let kubelet = Kubelet::start(&fixture, network)?;
    fixture.await_ready("KafkaCluster", "demo").await;
    // Creating a topic shows that the operator authenticates as a super user.
    topic(&fixture).await?;
    let addresses = || (0..BROKERS).map(|id| kubelet.broker(id, PORT)).collect::<Vec<_>>();
    let tls = Tls::new(&settings(&fixture, "root").await?)?;
    let security = Security { tls: Some(tls.clone()), login: None };
    let root = Admin::new(addresses(), Options { security, ..Options::default() });
    let alice = client(&fixture, "alice", addresses()).await?;
    assert!(root.list_topics().await?.contains_key(TOPIC));
    assert!(!alice.list_topics().await?.contains_key(TOPIC), "alice has no permission to see the topic");
    Admin::new(addresses(), Options::default()).list_topics().await.expect_err("plain text");
    let internal = Admin::new([kubelet.broker(0, 9091)], Options::default());
    internal.list_topics().await.expect_err("nodes have certificates");

    let before = pods(&fixture).await;
    let trusted = || async { text(&fixture.get("Secret", "demo-ca-cert").await?, "ca.crt").ok() };
    let steps = async {
        for generation in 1..=3 {
            let first = trusted().await.context("a CA certificate")?;
            spec["spec"]["clusterCa"] = json!({"generation": generation, "overlapDays": 0});
            fixture.apply("KafkaCluster", "demo", spec.clone()).await?;
            until("only the new CA is trusted", || async {
                // Reload the settings, like an application that re-reads its Secrets.
                tls.replace(&settings(&fixture, "root").await.ok()?).ok()?;
                let now = trusted().await?;
                (now != first && now.matches("BEGIN").count() == 1).then_some(())
            })
            .await;
        }
        Ok(())
    };
    under_load(root, steps).await?;
    assert_eq!(pods(&fixture).await, before, "no pod has restarted");
    client(&fixture, "root", addresses()).await?.list_topics().await?;
    until("certificates of the first CA are rejected", || async {
        alice.move_on().await;
        alice.list_topics().await.err()
    })
    .await;
    topic(&fixture).await
}

#[tokio::test(flavor = "multi_thread")]
async fn first_layout_cluster_migrates_to_tls_and_users_under_load() -> Result<()> {
    let (fixture, network) = (Fixture::new("moved").await?, Network::new());
    let mut spec = json!({"spec": {"brokers": BROKERS, "storage": {"size": "1Gi"}}});
    let cluster = fixture.apply("KafkaCluster", "demo", spec.clone()).await?;
    released::restore(&fixture, &cluster.uid().context("a UID")?).await?;
    let kubelet = Kubelet::start(&fixture, network)?;
    let _operator = fixture.operator(None)?;
    fixture.await_ready("KafkaCluster", "demo").await;
    let encryption = |name: String| {
        let fixture = &fixture;
        async move {
            let pod = fixture.await_object("Pod", &name).await;
            pod.annotations().get("kafka.milena.dev/encryption").cloned().unwrap_or_default()
        }
    };
    assert_eq!(encryption("demo-broker-0".to_owned()).await, "", "the spec does not enable TLS");
    assert!(fixture.get("Secret", "demo-ca").await.is_none());
    topic(&fixture).await?;

    let addresses: Vec<_> = (0..BROKERS).map(|id| kubelet.broker(id, 9092)).collect();
    let steps = async {
        spec["spec"]["nodeTls"] = json!(true);
        fixture.apply("KafkaCluster", "demo", spec.clone()).await?;
        for id in 0..BROKERS {
            until(&format!("broker {id} requires TLS"), || async {
                (encryption(format!("demo-broker-{id}")).await == "required").then_some(())
            })
            .await;
        }
        fixture.await_ready("KafkaCluster", "demo").await;
        Ok(())
    };
    under_load(Admin::new(addresses, Options::default()), steps).await?;
    until("nodes without a certificate are rejected", || async {
        let internal = Admin::new([kubelet.broker(0, 9091)], Options::default());
        internal.list_topics().await.err()
    })
    .await;
    move_to_users(&fixture, &kubelet, network, spec).await?;
    topic(&fixture).await
}

/// Follows docs/operations/tls-and-authentication.md: adds an authenticated listener next to the open one, creates a user, then removes the open listener.
async fn move_to_users(
    fixture: &Fixture,
    kubelet: &Kubelet,
    network: Network,
    mut spec: Value,
) -> Result<()> {
    const SASL_PORT: u16 = 9094;
    let addresses = |port| (0..BROKERS).map(|id| kubelet.broker(id, port)).collect::<Vec<_>>();
    let mut sasl_listener = secured(network)["spec"]["listeners"][0].clone();
    sasl_listener["port"] = json!(SASL_PORT);
    sasl_listener["authentication"]["type"] = json!("scram-sha-512");
    spec["spec"]["listeners"] = json!([{"name": "plain", "port": 9092}, sasl_listener]);
    spec["spec"]["authorization"] = json!({"type": "simple", "superUsers": ["ANONYMOUS"]});
    let steps = async {
        roll(fixture, spec.clone()).await?;
        let acl = json!({"resource": {"type": "topic", "name": TOPIC}, "operations": ["Write"]});
        fixture.apply("KafkaUser", "alice", user(json!([acl]))).await?;
        fixture.await_ready("KafkaUser", "alice").await;
        Ok(())
    };
    under_load(Admin::new(addresses(9092), Options::default()), steps).await?;

    let secret = fixture.await_object("Secret", "alice").await;
    let key = |name: &str| match name {
        "security.protocol" => Some("SASL_SSL".to_owned()),
        "sasl.mechanism" => Some("SCRAM-SHA-512".to_owned()),
        "sasl.jaas.config" => text(&secret, name).ok(),
        "ssl.truststore.certificates" => text(&secret, "ca.crt").ok(),
        _ => None,
    };
    let options = Options { security: Security::read(&key)?, ..Options::default() };
    spec["spec"]["listeners"] = json!([sasl_listener]);
    spec["spec"]["authorization"] = json!({"type": "simple"});
    under_load(Admin::new(addresses(SASL_PORT), options), roll(fixture, spec)).await?;
    Admin::new(addresses(9092), Options::default()).list_topics().await.expect_err("no open listener");
    Ok(())
}

/// Applies a spec that restarts every broker, and waits for that.
async fn roll(fixture: &Fixture, spec: Value) -> Result<()> {
    let before = pods(fixture).await;
    fixture.apply("KafkaCluster", "demo", spec).await?;
    for (name, uid) in &before {
        until(&format!("{name} is replaced and ready"), || async {
            let pod = fixture.get("Pod", name).await?;
            (pod.uid()? != *uid && pod.data["status"]["containerStatuses"][0]["ready"] == true).then_some(())
        })
        .await;
    }
    Ok(())
}

#[tokio::test]
async fn secrets_belong_to_the_cluster_and_those_of_others_stay() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("secrets", None).await?;
    let mine = json!({"stringData": {"password": "mine"}});
    fixture.apply("Secret", "demo-ca-cert", mine).await?;
    let spec = json!({"spec": {"brokers": 1, "storage": {"size": "1Gi"}, "deleteClaims": true}});
    let cluster = fixture.apply("KafkaCluster", "demo", spec).await?;
    let conflict = ("Degraded", "True", "ObjectConflict");
    let message = fixture.await_condition("KafkaCluster", "demo", conflict).await;
    assert!(
        message.contains("Secret demo-ca-cert already exists and is not owned by this cluster"),
        "{message}"
    );
    assert_eq!(text(&fixture.await_object("Secret", "demo-ca-cert").await, "password")?, "mine");

    fixture.delete("Secret", "demo-ca-cert").await?;
    for name in ["demo-ca", "demo-ca-cert", "demo-broker"] {
        let owner = || async { fixture.get("Secret", name).await?.owner_references().first().cloned() };
        let owner = until(&format!("{name} has an owner"), owner).await;
        assert_eq!((&owner.uid, owner.controller), (&cluster.uid().unwrap(), Some(true)), "{name}");
    }
    let ca = fixture.await_object("Secret", "demo-ca").await;
    let node = text(&fixture.await_object("Secret", "demo-broker").await, "tls.crt")?;
    fixture.delete("Secret", "demo-broker").await?;
    until("another certificate", || async {
        let now = text(&fixture.get("Secret", "demo-broker").await?, "tls.crt").ok()?;
        (now != node).then_some(())
    })
    .await;
    assert_eq!(fixture.await_object("Secret", "demo-ca").await.data, ca.data, "the CA is unchanged");

    // A listener waits until its externally provided certificate exists.
    let spec = json!({"spec": {"brokers": 1, "storage": {"size": "1Gi"}, "listeners": [
        {"name": "outer", "port": 9094, "tls": true, "certificate": {"secretName": "mine"}},
    ]}});
    fixture.apply("KafkaCluster", "demo", spec).await?;
    let pending = ("Ready", "False", "CertificatesPending");
    let message = fixture.await_condition("KafkaCluster", "demo", pending).await;
    assert_eq!(message, "the Secret mine has no tls.crt yet");
    let is_mounted = || async {
        let set = fixture.get("StatefulSet", "demo-broker").await?;
        set.data["spec"]["template"]["spec"]["volumes"]
            .to_string()
            .contains("certificates-outer")
            .then_some(())
    };
    assert_eq!(is_mounted().await, None, "a pod would wait for it");
    let files = json!({"stringData": {"tls.crt": "a", "tls.key": "b", "ca.crt": "an authority"}});
    fixture.apply("Secret", "mine", files).await?;
    until("the certificate is mounted", is_mounted).await;
    until("its CA is added to the trust Secret", || async {
        let trusted = text(&fixture.get("Secret", "demo-ca-cert").await?, "ca.crt").ok()?;
        trusted.ends_with("an authority\n").then_some(())
    })
    .await;
    Ok(())
}

/// Installs a minimal CRD for a third-party kind.
pub(crate) async fn define(fixture: &Fixture, kind: &str) -> Result<()> {
    let resource = resource(kind);
    let object =
        |it| json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true, "properties": it});
    let parent = object(json!({"sectionName": {"type": "string", "pattern": "^[a-z0-9.-]+$"}}));
    let schema = object(json!({"spec": object(json!({"parentRefs": {"type": "array", "items": parent}}))}));
    let version =
        json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
    let names = json!({"kind": kind, "plural": resource.plural, "singular": kind.to_lowercase()});
    let mut definition = json!({"spec": {
        "group": resource.group, "names": names, "scope": "Namespaced", "versions": [version],
    }});
    // Kubernetes requires this approval annotation for CRDs in `k8s.io` groups.
    let approved =
        json!({"api-approved.kubernetes.io": "https://github.com/kubernetes-sigs/gateway-api/pull/1"});
    definition["metadata"]["annotations"] = approved;
    let name = format!("{}.{}", resource.plural, resource.group);
    fixture.apply_global("CustomResourceDefinition", &name, definition).await?;
    let is_served = || async { fixture.api(&fixture.namespace, kind).list(&Default::default()).await.ok() };
    until(&format!("{kind}s are served"), is_served).await;
    Ok(())
}

#[tokio::test]
async fn certificates_and_tls_routes_are_created_and_deleted() -> Result<()> {
    let fixture = Fixture::new("asked").await?;
    for kind in ["Certificate", "TLSRoute"] {
        define(&fixture, kind).await?;
    }
    let _operator = fixture.operator(None)?;
    let listener = json!({
        "name": "outer", "port": 9094, "tls": true, "type": "TLSRoute", "gateway": {"name": "edge"},
        "service": {"host": "b-{id}.example.org"}, "certificate": {"issuerRef": {"name": "company"}},
    });
    let spec = |listeners: Value| json!({"spec": {"brokers": 1, "storage": {"size": "1Gi"}, "listeners": listeners}});
    fixture.apply("KafkaCluster", "demo", spec(json!([listener]))).await?;
    let certificate = fixture.await_object("Certificate", "demo-outer").await;
    assert_eq!(certificate.data["spec"]["dnsNames"], json!(["b-0.example.org"]));
    fixture.await_object("TLSRoute", "demo-broker-0-outer").await;
    assert!(fixture.get("StatefulSet", "demo-broker").await.is_none(), "there is no certificate yet");

    let issued = json!({"stringData": {"tls.crt": "a", "tls.key": "b"}});
    fixture.apply("Secret", "demo-outer-tls", issued).await?;
    fixture.await_object("StatefulSet", "demo-broker").await;
    fixture.apply("KafkaCluster", "demo", spec(json!([{"name": "plain", "port": 9092}]))).await?;
    fixture.await_gone("Certificate", "demo-outer").await;
    fixture.await_gone("TLSRoute", "demo-broker-0-outer").await;
    Ok(())
}

#[tokio::test]
async fn console_service_and_route_are_created_and_deleted() -> Result<()> {
    let fixture = Fixture::new("console").await?;
    define(&fixture, "HTTPRoute").await?;
    let _operator = fixture.operator(None)?;
    let spec =
        |console: Value| json!({"spec": {"brokers": 1, "storage": {"size": "1Gi"}, "console": console}});
    let route = json!({"host": "kafka.example.org", "gateway": {"name": "edge", "sectionName": "https"}});
    fixture.apply("KafkaCluster", "demo", spec(json!({"route": route}))).await?;
    let route_spec = &fixture.await_object("HTTPRoute", "demo-console").await.data["spec"];
    assert_eq!(
        (&route_spec["hostnames"][0], &route_spec["parentRefs"][0]),
        (&route["host"], &route["gateway"])
    );
    let port = &fixture.await_object("Service", "demo-console").await.data["spec"]["ports"][0]["port"];
    assert_eq!(route_spec["rules"][0]["backendRefs"], json!([{"name": "demo-console", "port": port}]));
    fixture.pretend_ready("demo-broker-0").await?;
    let conditions = json!([{"type": "Accepted", "status": "False", "message": "no such section"}]);
    fixture
        .merge("HTTPRoute", "demo-console", json!({"status": {"parents": [{"conditions": conditions}]}}))
        .await?;
    let message =
        fixture.await_condition("KafkaCluster", "demo", ("Degraded", "True", "RouteNotAccepted")).await;
    assert!(message.contains("no such section"), "{message}");

    fixture.apply("KafkaCluster", "demo", spec(json!({"enabled": false, "route": route}))).await?;
    fixture.await_gone("HTTPRoute", "demo-console").await;
    fixture.await_gone("Service", "demo-console").await;
    Ok(())
}
