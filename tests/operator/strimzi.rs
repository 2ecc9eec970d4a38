//! Tests the output of `milena migrate strimzi`, and the switch of the names that Strimzi owns.

use std::process::Command;

use anyhow::Result;
use milena_tests::ca::TestCa;
use milena_tests::strimzi::{MANIFESTS, ca_secrets, convert, manifest};
use milena_tests::{TestBroker, paths};
use serde_json::{Value, json};

use crate::cluster::small;
use crate::fixture::Fixture;
use crate::kubelet::text;

async fn apply(fixture: &Fixture, resource: &Value) -> Result<()> {
    let [kind, name] =
        [&resource["kind"], &resource["metadata"]["name"]].map(|it| it.as_str().expect("text"));
    fixture.apply(kind, name, resource.clone()).await?;
    Ok(())
}

#[tokio::test]
async fn converted_resources_are_accepted_beside_strimzi_and_after_it() -> Result<()> {
    let ca = TestCa::new("old")?;
    for name in MANIFESTS {
        let (fixture, _operator) = Fixture::with_operator(name, None).await?;
        for options in [&["--mirror"][..], &[]] {
            assert!(fixture.get("Service", "shop-kafka-bootstrap").await.is_none());
            let resources = convert(manifest(name)? + &ca_secrets(&ca), options)?.resources;
            for resource in resources.iter().filter(|it| it["apiVersion"] != "kafka.strimzi.io/v1beta2") {
                apply(&fixture, resource).await?;
            }
            fixture.await_condition("KafkaCluster", "shop-milena", ("Degraded", "False", "AsExpected")).await;
        }
        fixture.await_object("Service", "shop-kafka-bootstrap").await;
        let trusted = text(&fixture.await_object("Secret", "shop-milena-ca-cert").await, "ca.crt")?;
        assert_eq!(trusted.trim() == ca.certificate.trim(), name != "zookeeper");
    }
    Ok(())
}

#[tokio::test]
async fn new_ca_is_written_to_the_trust_store_that_applications_mount() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("trust-store", None).await?;
    for resource in convert(manifest("secured")?, &[])?.resources {
        apply(&fixture, &resource).await?;
    }
    let secret = fixture.await_object("Secret", "shop-cluster-ca-cert").await;
    let trusted = text(&fixture.await_object("Secret", "shop-milena-ca-cert").await, "ca.crt")?;
    let store = tempfile::NamedTempFile::new()?;
    std::fs::write(
        &store,
        serde_json::from_value::<k8s_openapi::ByteString>(secret.data["data"]["ca.p12"].clone())?.0,
    )?;
    let mut keytool = Command::new("keytool");
    keytool
        .args(["-list", "-rfc", "-storepass", &text(&secret, "ca.password")?, "-keystore"])
        .arg(store.path());
    let listed = milena_tests::java::run(keytool, "")?;
    let joined = |pem: &str| String::from_iter(pem.split_whitespace());
    assert!(listed.contains("trustedCertEntry") && joined(&listed).contains(&joined(&trusted)), "{listed}");
    assert_eq!(text(&secret, "ca.crt")?, trusted);
    Ok(())
}

#[test]
fn validate_names_each_converted_value_that_the_operator_would_reject() -> Result<()> {
    let same_host = "advertisedHostTemplate: one.example.org, class: nginx";
    for (old, new, problem) in [
        ("", "", ""),
        ("class: nginx", same_host, "the address of another broker"),
        ("cruiseControl: {}", "maintenanceTimeWindows: ['30 0 2 * * ?']", "30 0 2 * * ?"),
        (
            "replicas: 3}",
            "replicas: 3, config: {leader.replication.throttled.replicas: '*'}}",
            "KafkaTopic orders",
        ),
    ] {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, convert(manifest("pools")?.replacen(old, new, 1), &[])?.yaml)?;
        let output =
            Command::new(paths::binary("milena-operator")).arg("validate").stdin(file.reopen()?).output()?;
        let error = String::from_utf8(output.stderr)?;
        assert!(output.status.success() == problem.is_empty() && error.contains(problem), "{new}: {error}");
    }
    Ok(())
}

#[tokio::test]
async fn password_returns_in_the_same_secret_after_strimzi_has_deleted_it() -> Result<()> {
    let broker = TestBroker::start()?;
    let (fixture, _operator) = Fixture::with_operator("switch", Some(&broker)).await?;
    fixture.apply("KafkaCluster", "shop-milena", small()).await?;
    let owner =
        json!({"apiVersion": "kafka.strimzi.io/v1beta2", "kind": "KafkaUser", "name": "alice", "uid": "1"});
    fixture.apply("Secret", "kafka-alice", json!({"metadata": {"ownerReferences": [owner]}})).await?;
    let resources = convert(manifest("secured")?, &[])?.resources;
    for resource in resources.iter().filter(|it| it["kind"] != "KafkaCluster") {
        apply(&fixture, resource).await?;
    }
    fixture.await_condition("KafkaUser", "alice", ("Ready", "False", "SecretExists")).await;
    fixture.delete("Secret", "kafka-alice").await?;
    fixture.await_field("Secret", "kafka-alice", "/data/password", json!("aHVzaA==")).await;
    let renamed = fixture.merge("KafkaUser", "alice", json!({"spec": {"secretName": null}})).await;
    assert!(renamed.is_err_and(|error| error.to_string().contains("immutable")));
    Ok(())
}
