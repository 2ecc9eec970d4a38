//! Tests the lifetime and metadata of a cluster's Secrets, CAs that the user provides, and cert-manager Certificates.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::core::DynamicObject;
use milena_client::security::Tls;
use milena_client::{Admin, Options, Security};
use milena_tests::ca::TestCa;
use serde_json::{Value, json};

use crate::api::until;
use crate::fixture::Fixture;
use crate::isolation::{CRD_BOUND, await_metric};
use crate::kubelet::{Kubelet, Network, text};
use crate::proxy::Proxy;
use crate::security::{
    BROKERS, PORT, client, define, pods, secured, settings, settings_from, topic, under_load,
};

const INSTANCE_LABEL: &str = "app.kubernetes.io/instance";
const CA_SECRETS: [&str; 2] = ["demo-ca", "demo-ca-cert"];
const SECRETS: [&str; 3] = ["demo-ca", "demo-ca-cert", "demo-broker"];

/// Applies a cluster with one broker and the other fields of `spec`.
async fn apply_single(fixture: &Fixture, name: &str, mut spec: Value) -> Result<DynamicObject> {
    spec["brokers"] = json!(1);
    spec["storage"] = json!({"size": "1Gi"});
    Ok(fixture.apply("KafkaCluster", name, json!({"spec": spec})).await?)
}

async fn file(fixture: &Fixture, secret: &str, name: &str) -> Result<String> {
    text(&fixture.await_object("Secret", secret).await, name)
}

async fn await_secrets(
    fixture: &Fixture,
    names: &[&str],
    what: &str,
    holds: impl Fn(&DynamicObject) -> bool,
) {
    for name in names {
        let probe = || async { holds(&fixture.get("Secret", name).await?).then_some(()) };
        until(&format!("{name} {what}"), probe).await;
    }
}

fn is_owned(secret: &DynamicObject) -> bool {
    !secret.owner_references().is_empty()
}

fn is_retained(secret: &DynamicObject) -> bool {
    !is_owned(secret) && !secret.labels().contains_key(INSTANCE_LABEL)
}

/// Sends a request to each broker on a new connection.
async fn connect_to_each(addresses: &[String], tls: &Tls) -> Result<()> {
    for address in addresses {
        let security = Security { tls: Some(tls.clone()), login: None };
        Admin::new([address.clone()], Options { security, ..Options::default() }).list_topics().await?;
    }
    Ok(())
}

/// Runs a shell script in `dir`.
fn run(dir: &Path, script: &str) -> Result<()> {
    let output = Command::new("sh").args(["-ec", script]).current_dir(dir).output()?;
    ensure!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

#[tokio::test]
async fn ca_lives_as_long_as_the_volumes() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("ca-kept", None).await?;
    apply_single(&fixture, "demo", json!({})).await?;
    let owners = fixture.await_object("StatefulSet", "demo-broker").await.metadata.owner_references;
    let ca = file(&fixture, "demo-ca", "ca.crt").await?;
    for name in CA_SECRETS {
        assert!(is_retained(&fixture.await_object("Secret", name).await), "{name}");
        // Earlier operators created the Secrets with this metadata.
        let earlier = json!({"metadata": {"ownerReferences": owners, "labels": {INSTANCE_LABEL: "demo"}}});
        fixture.merge("Secret", name, earlier).await?;
    }
    await_secrets(&fixture, &CA_SECRETS, "is retained", is_retained).await;
    fixture.delete("KafkaCluster", "demo").await?;
    fixture.await_gone("Secret", "demo-broker").await;
    fixture.await_gone("StatefulSet", "demo-broker").await;

    apply_single(&fixture, "demo", json!({"deleteClaims": true})).await?;
    assert_eq!(file(&fixture, "demo-broker", "ca.crt").await?, ca);
    await_secrets(&fixture, &CA_SECRETS, "is owned", is_owned).await;
    fixture.delete("KafkaCluster", "demo").await?;
    fixture.await_gone("Secret", "demo-ca").await;
    Ok(())
}

#[tokio::test]
async fn ca_is_not_retained_if_its_cluster_is_deleted_during_a_reconcile() -> Result<()> {
    let (fixture, mut operator) = Fixture::with_operator("ca-deleted", None).await?;
    apply_single(&fixture, "demo", json!({"deleteClaims": true})).await?;
    await_secrets(&fixture, &CA_SECRETS, "is owned", is_owned).await;
    fixture.await_object("PersistentVolumeClaim", "data-demo-broker-0").await;
    operator.kill();
    // The finalizer keeps this Secret visible, as a slow garbage collector would.
    fixture.merge("Secret", "demo-ca", json!({"metadata": {"finalizers": ["example.com/test"]}})).await?;

    // A reconcile annotates the PVC before it looks at the Secrets.
    fixture.change(json!({"storage": {"annotations": {"team": "orders"}}})).await?;
    let (mut proxy, _operator) = Proxy::with_operator(&fixture).await?;
    let annotation = proxy.await_write("/persistentvolumeclaims/").await?;
    fixture.remove("KafkaCluster", "demo").await?;
    fixture.await_gone("StatefulSet", "demo-broker").await;
    fixture.await_gone("Secret", "demo-ca-cert").await;
    proxy.complete(annotation).await?;
    let _last_write = proxy.await_write("/kafkaclusters/demo/status").await?;

    assert!(is_owned(&fixture.await_object("Secret", "demo-ca").await));
    fixture.await_gone("Secret", "demo-ca-cert").await;
    Ok(())
}

#[tokio::test]
async fn rejected_spec_can_retain_the_ca_but_cannot_delete_it() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("ca-rejected", None).await?;
    apply_single(&fixture, "demo", json!({"deleteClaims": true})).await?;
    await_secrets(&fixture, &CA_SECRETS, "is owned", is_owned).await;
    for delete_claims in [false, true] {
        let spec = json!({"deleteClaims": delete_claims, "config": {"node.id": 7}});
        apply_single(&fixture, "demo", spec).await?;
        fixture.await_condition("KafkaCluster", "demo", ("Degraded", "True", "OperatorOwnedKey")).await;
        await_secrets(&fixture, &CA_SECRETS, "is retained", is_retained).await;
    }
    Ok(())
}

#[tokio::test]
async fn secrets_without_owner_references_are_adopted() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("ca-adopted", None).await?;
    apply_single(&fixture, "demo", json!({"deleteClaims": true})).await?;
    await_secrets(&fixture, &SECRETS, "is owned", is_owned).await;
    for name in SECRETS {
        let before = fixture.merge("Secret", name, json!({"metadata": {"ownerReferences": null}})).await?;
        await_secrets(&fixture, &[name], "is adopted", is_owned).await;
        assert_eq!(fixture.await_object("Secret", name).await.data, before.data);
    }

    // This Secret has the name that the cluster needs, but the labels of another cluster.
    let labels = fixture.await_object("Secret", "demo-broker").await.metadata.labels;
    let foreign = fixture.apply("Secret", "other-broker", json!({"metadata": {"labels": labels}})).await?;
    apply_single(&fixture, "other", json!({})).await?;
    fixture.await_condition("KafkaCluster", "other", ("Degraded", "True", "ObjectConflict")).await;
    assert_eq!(fixture.await_object("Secret", "other-broker").await.metadata, foreign.metadata);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_keep_working_when_the_ca_secret_is_deleted_and_restored() -> Result<()> {
    let (fixture, network) = (Fixture::new("ca-lost").await?, Network::new());
    let _operator = fixture.operator(None)?;
    fixture.apply("KafkaCluster", "demo", secured(network)).await?;
    let kubelet = Kubelet::start(&fixture, network)?;
    fixture.await_ready("KafkaCluster", "demo").await;
    let addresses = vec![kubelet.broker(0, PORT)];
    let earlier = client(&fixture, "root", addresses.clone()).await?;
    let backup = fixture.await_object("Secret", "demo-ca").await;
    let node = file(&fixture, "demo-broker", "tls.crt").await?;

    fixture.delete("Secret", "demo-ca").await?;
    fixture.await_condition("KafkaCluster", "demo", ("Degraded", "True", "CaLost")).await;
    let interim = file(&fixture, "demo-ca", "ca.crt").await?;
    let later = client(&fixture, "root", addresses).await?;
    until("the new CA is trusted", || async { later.list_topics().await.ok() }).await;
    earlier.list_topics().await?;

    fixture.merge("Secret", "demo-ca", json!({"data": backup.data["data"]})).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Degraded", "False", "AsExpected")).await;
    let both = text(&backup, "ca.crt")? + &interim;
    await_secrets(&fixture, &["demo-broker"], "has both CAs", |it| {
        text(it, "ca.crt").is_ok_and(|it| it == both)
    })
    .await;
    assert_eq!(file(&fixture, "demo-broker", "tls.crt").await?, node);
    topic(&fixture).await
}

#[tokio::test]
async fn intermediate_cas_with_common_key_formats_are_imported() -> Result<()> {
    let (fixture, dir) = (Fixture::new("ca-formats").await?, tempfile::tempdir()?);
    let _operator = fixture.operator(None)?;
    let dir = dir.path();
    let read = |name: &str| fs::read_to_string(dir.join(name));
    run(dir, "openssl req -x509 -newkey rsa:2048 -nodes -keyout root.key -out root.crt -subj /CN=root")?;
    for (name, generate) in [
        ("pkcs1", "genrsa -traditional 2048"),
        ("sec1", "ecparam -genkey -name secp384r1"),
        ("pkcs8", "genpkey -algorithm RSA"),
    ] {
        run(dir, &format!("openssl {generate} > own.key"))?;
        run(
            dir,
            "openssl req -x509 -key own.key -CA root.crt -CAkey root.key -out own.crt -subj /C=DE/O=Shop",
        )?;
        let (own, key, root) = (read("own.crt")?, read("own.key")?, read("root.crt")?);
        let chain = format!("{own}{root}");
        let files = match name {
            "pkcs1" => json!({"tls.crt": own, "tls.key": key, "ca.crt": root}),
            "sec1" => json!({"tls.crt": chain.trim(), "tls.key": key}),
            _ => json!({"ca.crt": format!("{root}{own}").replace('\n', "\r\n"), "ca.key": key}),
        };
        let provided = fixture.apply("Secret", name, json!({"stringData": files})).await?;
        apply_single(&fixture, name, json!({"clusterCa": {"secretName": name}})).await?;
        let node = fixture.await_object("Secret", &format!("{name}-broker")).await;
        assert_eq!(text(&node, "ca.crt")?, own, "nodes do not trust other certificates of the root CA");
        assert_eq!(file(&fixture, &format!("{name}-ca-cert"), "ca.crt").await?, chain);
        fs::write(dir.join("node.crt"), text(&node, "tls.crt")?)?;
        run(dir, "openssl verify -purpose sslserver -CAfile root.crt -untrusted node.crt node.crt")?;
        assert_eq!(fixture.await_object("Secret", name).await.metadata, provided.metadata);
    }
    Ok(())
}

#[tokio::test]
async fn unusable_ca_is_reported_and_none_is_generated() -> Result<()> {
    let (fixture, dir) = (Fixture::new("ca-unusable").await?, tempfile::tempdir()?);
    let _operator = fixture.operator(None)?;
    let read = |name: &str| fs::read_to_string(dir.path().join(name));
    for (name, options, expected) in [
        ("leaf", "-nodes -subj /CN=a -addext keyUsage=digitalSignature", "keyCertSign"),
        ("encrypted", "-passout pass:secret -subj /CN=a", "its private key"),
        ("repeated", "-nodes -subj /DC=org/DC=example/CN=a", "repeats an attribute"),
        ("limited", "-nodes -subj /CN=a -addext 'nameConstraints=permitted;DNS:a.org'", "would not trust"),
    ] {
        run(dir.path(), &format!("openssl req -x509 -newkey rsa:2048 -keyout key -out crt {options}"))?;
        let (certificate, key) = (read("crt")?, read("key")?);
        fixture.apply("Secret", name, json!({"stringData": {"ca.crt": certificate, "ca.key": key}})).await?;
        apply_single(&fixture, "demo", json!({"clusterCa": {"secretName": name}})).await?;
        let message =
            fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", "CertificatesPending")).await;
        assert!(message.contains(expected), "{message}");
        assert!(fixture.get("Secret", "demo-ca").await.is_none());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn imported_ca_is_replaced_under_load() -> Result<()> {
    let (fixture, network) = (Fixture::new("ca-own").await?, Network::new());
    let _operator = fixture.operator(None)?;
    let secret = |ca: &TestCa| json!({"stringData": {"ca.crt": ca.certificate, "ca.key": ca.key()}});
    let (first, second) = (TestCa::new("first")?, TestCa::new("second")?);
    fixture.apply("Secret", "company", secret(&first)).await?;
    let mut spec = secured(network);
    spec["spec"]["clusterCa"] = json!({"secretName": "company"});
    fixture.apply("KafkaCluster", "demo", spec).await?;
    let kubelet = Kubelet::start(&fixture, network)?;
    fixture.await_ready("KafkaCluster", "demo").await;
    topic(&fixture).await?;
    let addresses: Vec<_> = (0..BROKERS).map(|id| kubelet.broker(id, PORT)).collect();
    let tls = Tls::new(&settings(&fixture, "root").await?)?;
    let security = Security { tls: Some(tls.clone()), login: None };
    let before = pods(&fixture).await;
    let steps = async {
        fixture.delete("Secret", "company").await?;
        fixture.await_condition("KafkaCluster", "demo", ("Degraded", "True", "CaNotImported")).await;
        assert_eq!(file(&fixture, "demo-ca-cert", "ca.crt").await?, first.certificate);
        fixture.apply("Secret", "company", secret(&second)).await?;
        fixture.await_condition("KafkaCluster", "demo", ("Degraded", "True", "CaChanging")).await;
        connect_to_each(&addresses, &tls).await?;
        let next = settings_from(&fixture, &second, "root").await?;
        let next_tls = Tls::new(&next)?;
        until("all brokers trust the second CA", || async {
            connect_to_each(&addresses, &next_tls).await.ok()
        })
        .await;
        tls.replace(&next)?;
        fixture.merge("KafkaCluster", "demo", json!({"spec": {"clusterCa": {"overlapDays": 0}}})).await?;
        until("only the second CA is trusted", || async {
            let connected = connect_to_each(&addresses, &tls).await;
            let is_done = file(&fixture, "demo-ca-cert", "ca.crt").await.ok()? == second.certificate;
            (is_done || connected.is_err()).then_some(connected)
        })
        .await
    };
    under_load(Admin::new(addresses.clone(), Options { security, ..Options::default() }), steps).await?;
    client(&fixture, "root", addresses).await?.list_topics().await?;
    assert_eq!(pods(&fixture).await, before, "no pod has restarted");
    Ok(())
}

#[tokio::test]
async fn secret_templates_are_applied_and_removed() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("ca-labels", None).await?;
    let templates = json!({
        "secretTemplate": {"labels": {"team": "shop", "kafka.milena.dev/cluster": "other"}},
        "caCertTemplate": {"annotations": {"replicate": "true"}},
    });
    apply_single(&fixture, "demo", json!({"clusterCa": templates})).await?;
    for name in SECRETS {
        let secret = fixture.await_object("Secret", name).await;
        assert_eq!(secret.labels()["team"], "shop");
        assert_eq!(secret.labels()["kafka.milena.dev/cluster"], "demo");
        assert_eq!(secret.annotations().contains_key("replicate"), name == "demo-ca-cert");
        fixture.merge("Secret", name, json!({"metadata": {"labels": {"backup": "daily"}}})).await?;
    }
    apply_single(&fixture, "demo", json!({})).await?;
    await_secrets(&fixture, &SECRETS, "loses only the entries of the templates", |it| {
        it.annotations().is_empty() && !it.labels().contains_key("team") && it.labels().contains_key("backup")
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn ca_numbers_that_do_not_fit_their_type_are_rejected() -> Result<()> {
    let fixture = Fixture::new("ca-bounds").await?;
    let _bound = CRD_BOUND.lock().await;
    for field in ["generation", "validityDays", "renewalDays", "overlapDays"] {
        for value in [-1, i64::from(u32::MAX) + 1] {
            let applied = apply_single(&fixture, "demo", json!({"clusterCa": {field: value}})).await;
            assert!(applied.is_err(), "{field}: {value}");
        }
    }
    apply_single(&fixture, "demo", json!({"clusterCa": {"generation": u32::MAX}})).await?;
    Ok(())
}

#[tokio::test]
async fn certificate_has_the_requested_subject_and_its_conditions_are_reported() -> Result<()> {
    let fixture = Fixture::new("ca-vault").await?;
    define(&fixture, "Certificate").await?;
    let _operator = fixture.operator(None)?;
    let certificate = json!({
        "issuerRef": {"name": "vault"}, "commonName": "kafka.example.org",
        "subject": {"organizations": ["Shop"]}, "privateKey": {"algorithm": "RSA"},
    });
    let listener = json!({"name": "outer", "port": 9094, "tls": true, "certificate": certificate});
    apply_single(&fixture, "demo", json!({"listeners": [listener]})).await?;
    let spec = fixture.await_object("Certificate", "demo-outer").await.data["spec"].clone();
    assert_eq!(spec["commonName"], certificate["commonName"]);
    assert_eq!(spec["subject"], certificate["subject"]);
    assert_eq!(spec["privateKey"], json!({"algorithm": "RSA", "size": 2048, "rotationPolicy": "Always"}));

    let status = |ready: &str| json!({"status": {"conditions": [{"type": "Ready", "status": ready, "message": "sealed"}]}});
    fixture.merge("Certificate", "demo-outer", status("False")).await?;
    until("the status has the message of the Certificate", || async {
        let pending = ("Ready", "False", "CertificatesPending");
        fixture.await_condition("KafkaCluster", "demo", pending).await.contains("sealed").then_some(())
    })
    .await;
    fixture
        .apply("Secret", "demo-outer-tls", json!({"stringData": {"tls.crt": "a", "tls.key": "b"}}))
        .await?;
    fixture.pretend_ready("demo-broker-0").await?;
    fixture.await_condition("KafkaCluster", "demo", ("Degraded", "True", "CertificateNotReady")).await;
    fixture.merge("Certificate", "demo-outer", status("True")).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Degraded", "False", "AsExpected")).await;

    let conditions = json!([{"type": "Ready", "status": "True"}, {"type": "Issuing", "status": "False"}]);
    fixture.merge("Certificate", "demo-outer", json!({"status": {"conditions": conditions}})).await?;
    let message =
        fixture.await_condition("KafkaCluster", "demo", ("Degraded", "True", "CertificateNotReady")).await;
    assert!(message.contains("Issuing=False"), "{message}");
    Ok(())
}

#[tokio::test]
async fn expiry_times_are_updated_while_the_spec_is_rejected() -> Result<()> {
    let (fixture, mut operator) = Fixture::with_operator("ca-expiry", None).await?;
    apply_single(&fixture, "demo", json!({"clusterCa": {"validityDays": 100}})).await?;
    let expiry = || async {
        let cluster = fixture.get("KafkaCluster", "demo").await?;
        let certificates = cluster.data["status"]["certificates"].as_array()?;
        let ca = certificates.iter().find(|it| it["secretName"] == "demo-ca")?;
        ca["expires"].as_str()?.parse::<Timestamp>().ok().map(Timestamp::as_second)
    };
    let before = until("the status has the CA", &expiry).await;
    apply_single(&fixture, "demo", json!({"config": {"node.id": 7}})).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Degraded", "True", "OperatorOwnedKey")).await;
    fixture.delete("Secret", "demo-ca").await?;
    let after =
        until("the status has the new CA", || async { expiry().await.filter(|it| *it > before) }).await;
    let labels = format!(r#"cluster_namespace="{}",cluster_name="demo",secret="demo-ca""#, fixture.namespace);
    await_metric(&mut operator, &format!("certificate_expiry_timestamp_seconds{{{labels}}} {after}"), true)
        .await;
    Ok(())
}

#[tokio::test]
async fn invalid_template_is_reported_and_the_secrets_are_created() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("ca-bad-label", None).await?;
    let template = json!({"labels": {"team": "two words"}});
    apply_single(&fixture, "demo", json!({"clusterCa": {"secretTemplate": template}})).await?;
    await_secrets(&fixture, &SECRETS, "exists", |_| true).await;
    fixture.await_condition("KafkaCluster", "demo", ("Degraded", "True", "ApplyFailed")).await;
    Ok(())
}

#[tokio::test]
async fn pods_do_not_change_while_a_provided_secret_cannot_be_read() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("ca-unread", None).await?;
    apply_single(&fixture, "demo", json!({})).await?;
    fixture.await_object("Pod", "demo-broker-0").await;
    fixture.revoke(&["secrets"]).await?;
    let secrets = kube::Api::<Secret>::namespaced(fixture.operator_client().await?, &fixture.namespace);
    until("Secrets are forbidden", || async { secrets.get_opt("own-tls").await.err() }).await;
    let listener =
        json!({"name": "outer", "port": 9094, "tls": true, "certificate": {"secretName": "own-tls"}});
    apply_single(&fixture, "demo", json!({"listeners": [listener]})).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Degraded", "True", "ApplyFailed")).await;
    assert!(!fixture.await_object("StatefulSet", "demo-broker").await.data.to_string().contains("own-tls"));
    Ok(())
}

#[tokio::test]
async fn name_that_the_imported_ca_forbids_is_not_signed() -> Result<()> {
    let (fixture, dir) = (Fixture::new("ca-names").await?, tempfile::tempdir()?);
    let _operator = fixture.operator(None)?;
    let options = "-nodes -subj /CN=a -days 999 -addext 'nameConstraints=excluded;DNS:a.org'";
    run(dir.path(), &format!("openssl req -x509 -newkey rsa:2048 -keyout key -out crt {options}"))?;
    let read = |name: &str| fs::read_to_string(dir.path().join(name));
    fixture
        .apply("Secret", "company", json!({"stringData": {"ca.crt": read("crt")?, "ca.key": read("key")?}}))
        .await?;
    let spec = |name| json!({"clusterCa": {"secretName": "company"}, "listeners": [{"name": "tls", "port": 9093, "tls": true, "alternativeNames": [name]}]});
    apply_single(&fixture, "demo", spec("b.org")).await?;
    fixture.pretend_ready("demo-broker-0").await?;
    fixture.await_ready("KafkaCluster", "demo").await;
    let before = file(&fixture, "demo-broker", "tls.crt").await?;
    apply_single(&fixture, "demo", spec("a.org")).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", "CertificatesPending")).await;
    fixture.merge("KafkaCluster", "demo", json!({"spec": {"clusterCa": null}})).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", "CertificatesPending")).await;
    assert_eq!(file(&fixture, "demo-broker", "tls.crt").await?, before);
    Ok(())
}

#[tokio::test]
async fn ca_of_a_listener_is_published_until_no_pod_uses_it() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("ca-listener", None).await?;
    let (first, second) = (TestCa::new("first")?.certificate, TestCa::new("second")?.certificate);
    for (name, ca) in [("first", &first), ("second", &second)] {
        fixture
            .apply("Secret", name, json!({"stringData": {"tls.crt": "a", "tls.key": "b", "ca.crt": ca}}))
            .await?;
    }
    let spec = |name| json!({"listeners": [{"name": "tls", "port": 9093, "tls": true, "certificate": {"secretName": name}}]});
    apply_single(&fixture, "demo", spec("first")).await?;
    fixture.await_object("Pod", "demo-broker-0").await;
    apply_single(&fixture, "demo", spec("secnod")).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", "CertificatesPending")).await;
    assert!(file(&fixture, "demo-ca-cert", "ca.crt").await?.contains(&first));
    fixture
        .merge("Pod", "demo-broker-0", json!({"metadata": {"finalizers": ["example.com/stopping"]}}))
        .await?;
    apply_single(&fixture, "demo", json!({"listeners": [{"name": "tls", "port": 9093, "tls": true}]}))
        .await?;
    fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", "Rolling")).await;
    assert!(file(&fixture, "demo-ca-cert", "ca.crt").await?.contains(&first));
    fixture.merge("Pod", "demo-broker-0", json!({"metadata": {"finalizers": null}})).await?;
    apply_single(&fixture, "demo", spec("second")).await?;
    let is_replaced = |secret: &DynamicObject| {
        text(secret, "ca.crt").is_ok_and(|it| it.contains(&second) && !it.contains(&first))
    };
    await_secrets(&fixture, &["demo-ca-cert"], "has only the second CA", is_replaced).await;
    Ok(())
}
