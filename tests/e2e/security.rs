//! Tests certificates in real pods: mounted Secrets are replaced while clients keep working and no pod restarts.

use anyhow::{Result, ensure};
use milena_tests::ca::TestCa;

use crate::fixture::{BROKERS, CLUSTER, Fixture, LIMIT};
use crate::kafka::Kafka;
use crate::kubernetes::eventually;
use crate::load::under_load;

const TOPIC: &str = "orders";
/// Number of CA rotations.
const CA_ROTATIONS: usize = 20;
/// A spec with TLS, client certificates and ACLs, in which `alice` is a super user.
const SECURED: &str = "brokers: 3, deleteClaims: true, \
    listeners: [{name: tls, port: 9093, tls: true, authentication: {type: tls}}], \
    authorization: {type: simple, superUsers: ['CN=alice,O=Milena']}";

/// Returns one decoded key of a Secret.
fn file(fixture: &Fixture, secret: &str, name: &str) -> Result<String> {
    let template = format!("--output=go-template={{{{index .data \"{name}\" | base64decode}}}}");
    fixture.namespace.kubectl(&["get", "secret", secret, &template])
}

/// Applies the Secret `alice` with a certificate signed by the cluster CA.
fn alice(fixture: &Fixture) -> Result<()> {
    let ca = TestCa::from_pem(&file(fixture, "demo-ca", "ca.crt")?, &file(fixture, "demo-ca", "ca.key")?)?;
    let issued = ca.issue("alice", &[])?;
    let files = serde_json::json!({"user.crt": issued.certificate, "user.key": issued.key});
    fixture
        .namespace
        .apply(&format!("{{apiVersion: v1, kind: Secret, metadata: {{name: alice}}, stringData: {files}}}"))
}

/// Issues a new certificate to `alice`, and waits until the client pod has it and the current CA certificates.
fn renew_alice(fixture: &Fixture, round: usize) -> Result<()> {
    alice(fixture)?;
    // A kubelet refreshes Secret volumes when the pod changes, and otherwise within a minute or two.
    fixture.namespace.kubectl(&["annotate", "pod", "client", "--overwrite", &format!("round={round}")])?;
    for (secret, name) in [("alice", "user.crt"), ("demo-ca-cert", "ca.crt")] {
        eventually(LIMIT * 2, &format!("the client has the new {name}"), || {
            let path = format!("/secrets/{secret}/{name}");
            let mounted = ["exec", "client", "--", "/usr/bin/busybox", "cat", &path];
            Ok((fixture.namespace.kubectl(&mounted)? == file(fixture, secret, name)?).then_some(()))
        })?;
    }
    Ok(())
}

fn await_ready(fixture: &Fixture) -> Result<()> {
    fixture.await_observed(CLUSTER)?;
    fixture.namespace.wait(CLUSTER, "Ready", LIMIT)
}

fn with_certificate(kafka: Kafka) -> Kafka {
    kafka.with(&[
        "security.protocol=ssl",
        "ssl.ca.location=/secrets/demo-ca-cert/ca.crt",
        "ssl.certificate.location=/secrets/alice/user.crt",
        "ssl.key.location=/secrets/alice/user.key",
    ])
}

mod slow {
    use super::*;

    #[test]
    fn keys_and_cas_rotate_under_load_without_a_restart() -> Result<()> {
        Fixture::without_client("closed")?.check(|fixture| {
            fixture.apply_cluster_with(SECURED)?;
            await_ready(fixture)?;
            fixture.topic(TOPIC, 6)?;
            alice(fixture)?;
            fixture.start_client_with(&["demo-ca-cert", "alice"])?;
            // Commands run in a broker pod have super user permissions.
            let command = ["exec", "demo-broker-0", "--", "/usr/bin/milena", "topic", "list"];
            let listed = fixture.namespace.kubectl(&command)?;
            ensure!(listed.contains(TOPIC), "{listed}");
            let open = fixture.kafka()?.metadata();
            ensure!(open.is_err(), "a client without a certificate was let in");

            let before = fixture.ready_brokers()?;
            under_load(&with_certificate(fixture.kafka()?), TOPIC, || {
                for generation in 1..=CA_ROTATIONS {
                    let ca = file(fixture, "demo-ca", "ca.crt")?;
                    fixture
                        .apply_cluster_with(&format!("{SECURED}, clusterCa: {{generation: {generation}}}"))?;
                    eventually(LIMIT * 2, &format!("CA {generation} is signing"), || {
                        Ok((file(fixture, "demo-ca", "ca.crt")? != ca).then_some(()))
                    })?;
                }
                let node = file(fixture, "demo-broker", "tls.crt")?;
                fixture.namespace.kubectl(&["delete", "secret", "demo-broker"])?;
                eventually(LIMIT, "nodes have new keys", || {
                    Ok((file(fixture, "demo-broker", "tls.crt")? != node).then_some(()))
                })?;
                // The final check of the records starts new clients, which need a current certificate.
                renew_alice(fixture, CA_ROTATIONS)
            })?;
            ensure!(fixture.ready_brokers()? == before, "a pod has restarted");
            Ok(())
        })
    }

    #[test]
    fn a_cluster_moves_to_tls_and_back_under_load() -> Result<()> {
        Fixture::new("moved")?.check(|fixture| {
        let spec = |tls: bool| format!("brokers: 3, deleteClaims: true, nodeTls: {tls}");
        fixture.apply_cluster_with(&spec(false))?;
        await_ready(fixture)?;
        fixture.topic(TOPIC, 6)?;
        let template = "--output=jsonpath={range .items[*]}{.metadata.annotations['kafka\\.milena\\.dev/encryption']} {end}";
        under_load(&fixture.kafka()?, TOPIC, || {
            for (tls, expected) in [(true, "required required required"), (false, "")] {
                fixture.apply_cluster_with(&spec(tls))?;
                eventually(LIMIT * 4, &format!("nodes with TLS: {tls}"), || {
                    let stages = fixture.namespace.kubectl(&["get", "pods", BROKERS, template])?;
                    ensure!(stages.trim() == expected, "{stages}");
                    ensure!(fixture.ready_brokers()?.len() == 3, "not all are ready");
                    Ok(Some(()))
                })?;
                await_ready(fixture)?;
            }
            Ok(())
        })
    })
    }
}
