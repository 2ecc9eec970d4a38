//! Clusters whose nodes speak TLS: real brokers with the certificates that the operator makes, while authorities change, and while a
//! cluster moves from plain text to TLS and users.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use kube::ResourceExt;
use milena_client::security::{Tls, TlsSettings};
use milena_client::{Admin, Options, Producer, ProducerOptions, ProducerRecord, Security};
use milena_tests::ca::Authority;
use serde_json::{Value, json};

use crate::api::{resource, until};
use crate::fixture::Stage;
use crate::kubelet::{Kubelet, Network, text};
use crate::released;
use crate::user::user;

const BROKERS: usize = 3;
const TOPIC: &str = "orders";
const PORT: u16 = 9093;

/// A cluster that lets in nobody without a certificate.
fn closed(network: Network) -> Value {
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

/// A client with a certificate of the cluster's authority for `user`.
async fn client(stage: &Stage, user: &str, addresses: Vec<String>) -> Result<Admin> {
    let security = Security { tls: Some(Tls::new(&settings(stage, user).await?)?), login: None };
    Ok(Admin::new(addresses, Options { security, ..Options::default() }))
}

/// What an application has that mounts the Secrets of `user`.
async fn settings(stage: &Stage, user: &str) -> Result<TlsSettings> {
    let authority = stage.await_object("Secret", "demo-ca").await;
    let authority = Authority::from_pem(&text(&authority, "ca.crt")?, &text(&authority, "ca.key")?)?;
    let issued = authority.issue(user, &[])?;
    let trusted = text(&stage.await_object("Secret", "demo-ca-cert").await, "ca.crt")?;
    let keys = [
        ("ssl.keystore.key", issued.key),
        ("ssl.keystore.certificate.chain", issued.certificate),
        ("ssl.truststore.certificates", trusted),
    ];
    Ok(TlsSettings::read(&|key| Some(keys.iter().find(|(name, _)| *name == key)?.1.clone()))?)
}

async fn topic(stage: &Stage) -> Result<()> {
    let spec = json!({"spec": {"clusterRef": {"name": "demo"}, "partitions": 3, "replicationFactor": 3}});
    stage.apply("KafkaTopic", TOPIC, spec).await?;
    stage.await_ready("KafkaTopic", TOPIC).await;
    Ok(())
}

/// Sends record after record while `steps` are taken; each must be acknowledged.
async fn under_load(client: Admin, steps: impl Future<Output = Result<()>>) -> Result<()> {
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
            // This is the load's pace, nothing is waited for.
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

async fn pods(stage: &Stage) -> BTreeMap<String, String> {
    let mut pods = BTreeMap::new();
    for id in 0..BROKERS {
        let pod = stage.await_object("Pod", &format!("demo-broker-{id}")).await;
        pods.insert(pod.name_any(), pod.uid().unwrap_or_default());
    }
    pods
}

#[tokio::test(flavor = "multi_thread")]
async fn authorities_change_while_clients_go_on() -> Result<()> {
    let (stage, network) = (Stage::new("closed").await?, Network::new());
    let _operator = stage.operator(None)?;
    let mut spec = closed(network);
    stage.apply("KafkaCluster", "demo", spec.clone()).await?;
    let kubelet = Kubelet::start(&stage, network)?;
    stage.await_ready("KafkaCluster", "demo").await;
    // The operator itself logs in as a super user.
    topic(&stage).await?;
    let addresses = || (0..BROKERS).map(|id| kubelet.broker(id, PORT)).collect::<Vec<_>>();
    let tls = Tls::new(&settings(&stage, "root").await?)?;
    let security = Security { tls: Some(tls.clone()), login: None };
    let root = Admin::new(addresses(), Options { security, ..Options::default() });
    let alice = client(&stage, "alice", addresses()).await?;
    assert!(root.list_topics().await?.contains_key(TOPIC));
    assert!(!alice.list_topics().await?.contains_key(TOPIC), "she has no right to see it");
    Admin::new(addresses(), Options::default()).list_topics().await.expect_err("plain text");
    let inner = Admin::new([kubelet.broker(0, 9091)], Options::default());
    inner.list_topics().await.expect_err("nodes have certificates");

    let before = pods(&stage).await;
    let trusted = || async { text(&stage.get("Secret", "demo-ca-cert").await?, "ca.crt").ok() };
    let steps = async {
        for generation in 1..=3 {
            let first = trusted().await.context("an authority")?;
            spec["spec"]["clusterCa"] = json!({"generation": generation, "overlapDays": 0});
            stage.apply("KafkaCluster", "demo", spec.clone()).await?;
            until("another authority alone is trusted", || async {
                // As an application does that reads its Secrets again.
                tls.replace(&settings(&stage, "root").await.ok()?).ok()?;
                let now = trusted().await?;
                (now != first && now.matches("BEGIN").count() == 1).then_some(())
            })
            .await;
        }
        Ok(())
    };
    under_load(root, steps).await?;
    assert_eq!(pods(&stage).await, before, "no pod has restarted");
    client(&stage, "root", addresses()).await?.list_topics().await?;
    until("what the first authority signed is refused", || async {
        alice.move_on().await;
        alice.list_topics().await.err()
    })
    .await;
    topic(&stage).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_of_the_first_version_moves_to_tls_and_users_while_clients_go_on() -> Result<()> {
    let (stage, network) = (Stage::new("moved").await?, Network::new());
    let mut spec = json!({"spec": {"brokers": BROKERS, "storage": {"size": "1Gi"}}});
    let cluster = stage.apply("KafkaCluster", "demo", spec.clone()).await?;
    released::restore(&stage, &cluster.uid().context("a UID")?).await?;
    let kubelet = Kubelet::start(&stage, network)?;
    let _operator = stage.operator(None)?;
    stage.await_ready("KafkaCluster", "demo").await;
    let encryption = |name: String| {
        let stage = &stage;
        async move {
            let pod = stage.await_object("Pod", &name).await;
            pod.annotations().get("kafka.milena.dev/encryption").cloned().unwrap_or_default()
        }
    };
    assert_eq!(encryption("demo-broker-0".to_owned()).await, "", "nobody has asked for TLS");
    assert!(stage.get("Secret", "demo-ca").await.is_none());
    topic(&stage).await?;

    let addresses: Vec<_> = (0..BROKERS).map(|id| kubelet.broker(id, 9092)).collect();
    let steps = async {
        spec["spec"]["nodeTls"] = json!(true);
        stage.apply("KafkaCluster", "demo", spec.clone()).await?;
        for id in 0..BROKERS {
            until(&format!("broker {id} requires TLS"), || async {
                (encryption(format!("demo-broker-{id}")).await == "required").then_some(())
            })
            .await;
        }
        stage.await_ready("KafkaCluster", "demo").await;
        Ok(())
    };
    under_load(Admin::new(addresses, Options::default()), steps).await?;
    until("nodes without a certificate are refused", || async {
        let inner = Admin::new([kubelet.broker(0, 9091)], Options::default());
        inner.list_topics().await.err()
    })
    .await;
    move_to_users(&stage, &kubelet, network, spec).await?;
    topic(&stage).await
}

/// As docs/security.md says: a second listener beside the open one, a user, and then the open one goes.
async fn move_to_users(stage: &Stage, kubelet: &Kubelet, network: Network, mut spec: Value) -> Result<()> {
    const LOGIN_PORT: u16 = 9094;
    let addresses = |port| (0..BROKERS).map(|id| kubelet.broker(id, port)).collect::<Vec<_>>();
    let mut login = closed(network)["spec"]["listeners"][0].clone();
    login["port"] = json!(LOGIN_PORT);
    login["authentication"]["type"] = json!("scram-sha-512");
    spec["spec"]["listeners"] = json!([{"name": "plain", "port": 9092}, login]);
    spec["spec"]["authorization"] = json!({"type": "simple", "superUsers": ["ANONYMOUS"]});
    let steps = async {
        roll(stage, spec.clone()).await?;
        let rule = json!({"resource": {"type": "topic", "name": TOPIC}, "operations": ["Write"]});
        stage.apply("KafkaUser", "alice", user(json!([rule]))).await?;
        stage.await_ready("KafkaUser", "alice").await;
        Ok(())
    };
    under_load(Admin::new(addresses(9092), Options::default()), steps).await?;

    let secret = stage.await_object("Secret", "alice").await;
    let key = |name: &str| match name {
        "security.protocol" => Some("SASL_SSL".to_owned()),
        "sasl.mechanism" => Some("SCRAM-SHA-512".to_owned()),
        "sasl.jaas.config" => text(&secret, name).ok(),
        "ssl.truststore.certificates" => text(&secret, "ca.crt").ok(),
        _ => None,
    };
    let options = Options { security: Security::read(&key)?, ..Options::default() };
    spec["spec"]["listeners"] = json!([login]);
    spec["spec"]["authorization"] = json!({"type": "simple"});
    under_load(Admin::new(addresses(LOGIN_PORT), options), roll(stage, spec)).await?;
    Admin::new(addresses(9092), Options::default()).list_topics().await.expect_err("no open listener");
    Ok(())
}

/// Applies a spec that restarts every broker, and waits for that.
async fn roll(stage: &Stage, spec: Value) -> Result<()> {
    let before = pods(stage).await;
    stage.apply("KafkaCluster", "demo", spec).await?;
    for (name, uid) in &before {
        until(&format!("{name} is replaced and ready"), || async {
            let pod = stage.get("Pod", name).await?;
            (pod.uid()? != *uid && pod.data["status"]["containerStatuses"][0]["ready"] == true).then_some(())
        })
        .await;
    }
    Ok(())
}

#[tokio::test]
async fn secrets_belong_to_the_cluster_and_those_of_others_stay() -> Result<()> {
    let stage = Stage::new("secrets").await?;
    let _operator = stage.operator(None)?;
    let mine = json!({"stringData": {"password": "mine"}});
    stage.apply("Secret", "demo-ca-cert", mine).await?;
    let spec = json!({"spec": {"brokers": 1, "storage": {"size": "1Gi"}}});
    let cluster = stage.apply("KafkaCluster", "demo", spec).await?;
    let conflict = ("Degraded", "True", "ObjectConflict");
    let message = stage.await_condition("KafkaCluster", "demo", conflict).await;
    assert!(message.contains("Secret demo-ca-cert exists and is not this cluster's"), "{message}");
    assert_eq!(text(&stage.await_object("Secret", "demo-ca-cert").await, "password")?, "mine");

    stage.delete("Secret", "demo-ca-cert").await?;
    for name in ["demo-ca", "demo-ca-cert", "demo-broker"] {
        let secret = stage.await_object("Secret", name).await;
        let owner = &secret.owner_references()[0];
        assert_eq!((&owner.uid, owner.controller), (&cluster.uid().unwrap(), Some(true)), "{name}");
    }
    let authority = stage.await_object("Secret", "demo-ca").await;
    let node = text(&stage.await_object("Secret", "demo-broker").await, "tls.crt")?;
    stage.delete("Secret", "demo-broker").await?;
    until("another certificate", || async {
        let now = text(&stage.get("Secret", "demo-broker").await?, "tls.crt").ok()?;
        (now != node).then_some(())
    })
    .await;
    assert_eq!(stage.await_object("Secret", "demo-ca").await.data, authority.data, "of the same authority");

    // A listener waits for the certificate that its owner promised.
    let spec = json!({"spec": {"brokers": 1, "storage": {"size": "1Gi"}, "listeners": [
        {"name": "outer", "port": 9094, "tls": true, "certificate": {"secretName": "mine"}},
    ]}});
    stage.apply("KafkaCluster", "demo", spec).await?;
    let pending = ("Ready", "False", "CertificatesPending");
    let message = stage.await_condition("KafkaCluster", "demo", pending).await;
    assert_eq!(message, "the Secret mine has no tls.crt yet");
    let is_mounted = || async {
        let set = stage.get("StatefulSet", "demo-broker").await?;
        set.data["spec"]["template"]["spec"]["volumes"]
            .to_string()
            .contains("certificates-outer")
            .then_some(())
    };
    assert_eq!(is_mounted().await, None, "a pod would wait for it");
    let files = json!({"stringData": {"tls.crt": "a", "tls.key": "b", "ca.crt": "an authority"}});
    stage.apply("Secret", "mine", files).await?;
    until("the certificate is mounted", is_mounted).await;
    until("clients learn its authority", || async {
        let trusted = text(&stage.get("Secret", "demo-ca-cert").await?, "ca.crt").ok()?;
        trusted.ends_with("an authority\n").then_some(())
    })
    .await;
    Ok(())
}

/// A kind of others, as far as the operator cares for it.
async fn define(stage: &Stage, kind: &str) -> Result<()> {
    let resource = resource(kind);
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let version =
        json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
    let names = json!({"kind": kind, "plural": resource.plural, "singular": kind.to_lowercase()});
    let mut definition = json!({"spec": {
        "group": resource.group, "names": names, "scope": "Namespaced", "versions": [version],
    }});
    // Kubernetes keeps names like this one for definitions that were approved.
    let approved =
        json!({"api-approved.kubernetes.io": "https://github.com/kubernetes-sigs/gateway-api/pull/1"});
    definition["metadata"]["annotations"] = approved;
    let name = format!("{}.{}", resource.plural, resource.group);
    stage.apply_global("CustomResourceDefinition", &name, definition).await?;
    let is_served = || async { stage.api(&stage.namespace, kind).list(&Default::default()).await.ok() };
    until(&format!("{kind}s are served"), is_served).await;
    Ok(())
}

#[tokio::test]
async fn what_cert_manager_and_gateways_are_asked_for_comes_and_goes() -> Result<()> {
    let stage = Stage::new("asked").await?;
    for kind in ["Certificate", "TLSRoute"] {
        define(&stage, kind).await?;
    }
    let _operator = stage.operator(None)?;
    let listener = json!({
        "name": "outer", "port": 9094, "tls": true, "type": "TLSRoute", "gateway": {"name": "edge"},
        "service": {"host": "b-{id}.example.org"}, "certificate": {"issuerRef": {"name": "company"}},
    });
    let spec = |listeners: Value| json!({"spec": {"brokers": 1, "storage": {"size": "1Gi"}, "listeners": listeners}});
    stage.apply("KafkaCluster", "demo", spec(json!([listener]))).await?;
    let asked = stage.await_object("Certificate", "demo-outer").await;
    assert_eq!(asked.data["spec"]["dnsNames"], json!(["b-0.example.org"]));
    stage.await_object("TLSRoute", "demo-broker-0-outer").await;
    assert!(stage.get("StatefulSet", "demo-broker").await.is_none(), "there is no certificate yet");

    let issued = json!({"stringData": {"tls.crt": "a", "tls.key": "b"}});
    stage.apply("Secret", "demo-outer-tls", issued).await?;
    stage.await_object("StatefulSet", "demo-broker").await;
    stage.apply("KafkaCluster", "demo", spec(json!([{"name": "plain", "port": 9092}]))).await?;
    stage.await_gone("Certificate", "demo-outer").await;
    stage.await_gone("TLSRoute", "demo-broker-0-outer").await;
    Ok(())
}

#[tokio::test]
async fn the_service_and_the_route_of_the_console_come_and_go() -> Result<()> {
    let stage = Stage::new("console").await?;
    define(&stage, "HTTPRoute").await?;
    let _operator = stage.operator(None)?;
    let spec =
        |console: Value| json!({"spec": {"brokers": 1, "storage": {"size": "1Gi"}, "console": console}});
    let route = json!({"host": "kafka.example.org", "gateway": {"name": "edge", "sectionName": "https"}});
    stage.apply("KafkaCluster", "demo", spec(json!({"route": route}))).await?;
    let made = &stage.await_object("HTTPRoute", "demo-console").await.data["spec"];
    assert_eq!((&made["hostnames"][0], &made["parentRefs"][0]), (&route["host"], &route["gateway"]));
    let port = &stage.await_object("Service", "demo-console").await.data["spec"]["ports"][0]["port"];
    assert_eq!(made["rules"][0]["backendRefs"], json!([{"name": "demo-console", "port": port}]));

    stage.apply("KafkaCluster", "demo", spec(json!({"enabled": false, "route": route}))).await?;
    stage.await_gone("HTTPRoute", "demo-console").await;
    stage.await_gone("Service", "demo-console").await;
    Ok(())
}
