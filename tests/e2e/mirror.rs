//! Tests a KafkaMirror whose source is Apache Kafka with TLS and SCRAM. Kafka runs on this machine, outside Kubernetes.

use std::net::UdpSocket;
use std::time::Duration;

use anyhow::{Result, ensure};
use milena_tests::ca::TestCa;
use milena_tests::ports::free_port;
use milena_tests::{Flavor, TestBroker, java};
use serde_json::json;

use crate::fixture::{Fixture, LIMIT};
use crate::kafka::records;
use crate::kubernetes::{eventually, run_with_input};
use crate::operator;

const MIRROR: &str = "kafkamirror/old";
const TOPIC: &str = "orders";

/// Starts the source with the user `copy`. Returns it with the address of its listener for pods.
fn start_source(fixture: &Fixture, ca: &TestCa) -> Result<(TestBroker, String)> {
    // Connecting a UDP socket sends nothing. It selects this machine's address on the route to the Kubernetes node.
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.connect((fixture.namespace.field("pod/client", "{.status.hostIP}")?, 1))?;
    let host = socket.local_addr()?.ip().to_string();
    let (address, issued) = (format!("{host}:{}", free_port()?), ca.issue("source", &[&host])?);
    let advertised = format!("PLAINTEXT://{{client}},PODS://{address}");
    let listeners = format!("{advertised},CONTROLLER://{{controller}}");
    let [key, chain] = [issued.key, issued.certificate].map(|pem| pem.replace('\n', "\\n"));
    let settings = [
        ("listeners", listeners.as_str()),
        ("advertised.listeners", &advertised),
        ("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,PODS:SASL_SSL"),
        ("sasl.enabled.mechanisms", "SCRAM-SHA-512"),
        (
            "listener.name.pods.scram-sha-512.sasl.jaas.config",
            "org.apache.kafka.common.security.scram.ScramLoginModule required;",
        ),
        ("ssl.keystore.type", "PEM"),
        ("ssl.keystore.key", &key),
        ("ssl.keystore.certificate.chain", &chain),
        ("auto.create.topics.enable", "true"),
    ];
    let source = TestBroker::start_with(Flavor::Kafka, &settings)?;
    let bootstrap = source.bootstrap();
    let user = [
        "--bootstrap-server",
        &bootstrap,
        "--alter",
        "--user",
        "copy",
        "--add-config",
        "SCRAM-SHA-512=[password=hush]",
    ];
    java::tool("org.apache.kafka.tools.ConfigCommand", &user)?;
    Ok((source, address))
}

/// Waits until the mirror has reached one of `states`, and then kills the operator.
fn kill_operator_in(fixture: &Fixture, states: &[&str]) -> Result<()> {
    // The first credentials need a rolling restart.
    eventually(LIMIT * 3, &format!("the mirror is in {states:?}"), || {
        let state = fixture.namespace.field(MIRROR, "{.status.state}")?;
        ensure!(states.contains(&state.as_str()), "{}", fixture.namespace.field(MIRROR, "{.status}")?);
        Ok(Some(()))
    })?;
    operator::killed_after(Duration::ZERO, || Ok(()))
}

mod slow {
    use super::*;

    #[test]
    fn mirror_of_apache_kafka_is_promoted_although_the_operator_dies_in_each_state() -> Result<()> {
        Fixture::new("mirror")?.check(|fixture| {
        let (kafka, ca) = (fixture.cluster(true)?, TestCa::new("source CA")?);
        let (source, address) = start_source(fixture, &ca)?;
        let bootstrap = source.bootstrap();
        let produce = |name: &str| {
            run_with_input("kcat", &["-b", &bootstrap, "-P", "-t", TOPIC], &records(name, 100).join("\n"))
        };
        let apply = |state: &str| {
            let source = json!({"bootstrapServers": address, "secretName": "login"});
            let mirror = json!({
                "apiVersion": "kafka.milena.dev/v1alpha1", "kind": "KafkaMirror", "metadata": {"name": "old"},
                "spec": {"clusterRef": {"name": "demo"}, "source": source, "state": state},
            });
            fixture.namespace.apply(&mirror.to_string())
        };
        produce("before")?;
        apply("Following")?;
        kill_operator_in(fixture, &["Starting"])?;
        let keys = json!({"username": "copy", "password": "hush", "ca.crt": ca.certificate});
        let secret =
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "login"}, "stringData": keys});
        fixture.namespace.apply(&secret.to_string())?;
        kill_operator_in(fixture, &["Following"])?;
        produce("during")?;
        apply("Promoted")?;
        // On a busy machine, the promotion can complete between two polls.
        kill_operator_in(fixture, &["Promoting", "Promoted"])?;
        kill_operator_in(fixture, &["Promoted"])?;
        kafka.produce(TOPIC, "after", 100)?;
        fixture.namespace.kubectl(&["delete", MIRROR, "--timeout=90s"])?;
        kafka.has_exactly(TOPIC, &[("before", 100), ("during", 100), ("after", 100)])
    })
    }
}
