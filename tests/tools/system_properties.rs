//! The tools read their JAAS file and their default trust store from the system properties in `KAFKA_OPTS`.

use std::fs;
use std::process::Command;

use milena_tests::ca::{Format, TestCa};
use milena_tests::{Flavor, listener, paths};
use tempfile::TempDir;

const MODULE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";

#[test]
fn tools_use_the_jaas_file_and_the_trust_store_of_kafka_opts() {
    let dir = TempDir::new().unwrap();
    let ca = TestCa::new("ours").unwrap();
    let trust = ca.trust_store(dir.path(), Format::Pem).unwrap();
    let issued = ca.issue("broker", &["127.0.0.1"]).unwrap();
    let keys = issued.key_store(dir.path(), "broker", Format::Pem).unwrap();
    let settings = [
        ("ssl.keystore.type", "PEM"),
        ("ssl.keystore.location", &keys.to_string_lossy()),
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("listener.name.login.plain.sasl.jaas.config", &format!("{MODULE} user_alice=secret;")),
    ];
    let (_broker, address) =
        listener::start_broker(Flavor::Milena, ("LOGIN", "SASL_SSL"), &settings).unwrap();
    let jaas = format!("KafkaClient {{ {MODULE} username=alice password=\"${{p}}\"; }};");
    fs::write(dir.path().join("jaas.conf"), jaas).unwrap();
    fs::write(dir.path().join("client"), "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\n").unwrap();
    let files =
        format!("-Djava.security.auth.login.config=jaas.conf -Djavax.net.ssl.trustStore={}", trust.display());
    for (property, error) in [("-Dp=secret", ""), ("", "the system property p is not set")] {
        let mut command = Command::new(paths::binary("milena"));
        command
            .args(["kafka-topics", "--list", "--command-config", "client", "--bootstrap-server"])
            .arg(&address);
        let output = command
            .current_dir(dir.path())
            .env("KAFKA_OPTS", format!("{files} {property}"))
            .output()
            .unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.success() == error.is_empty() && printed.contains(error), "{printed}");
    }
}
