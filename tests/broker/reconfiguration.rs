//! Tests `kafka-configs` on a running broker: stores, log levels and config providers.

use std::fs;
use std::process::Command;

use milena_protocol::ErrorCode;
use milena_protocol::messages::alter_configs::{AlterConfigsRequest, AlterConfigsResource, AlterableConfig};
use milena_tests::ca::{Format, TestCa};
use milena_tests::{Flavor, TestBroker, eventually, frame, listener, paths};
use tempfile::TempDir;

use crate::TIMEOUT;

const PROVIDER: &str = "org.apache.kafka.common.config.provider.DirectoryConfigProvider";
const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";

/// Runs `kafka-configs` with arguments that are separated by spaces. Returns its output.
pub(crate) fn configs(arguments: &str) -> Result<String, String> {
    let output = Command::new(paths::binary("milena"))
        .arg("kafka-configs")
        .args(arguments.split(' '))
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() { Ok(text) } else { Err(text) }
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part}: {text}");
}

/// Starts a broker with the additional listener SAFE. Returns the broker and the address of that listener.
fn start(protocol: &str, settings: &[(&str, &str)]) -> (TestBroker, String) {
    listener::start_broker(Flavor::Milena, ("SAFE", protocol), settings).unwrap()
}

#[test]
fn a_store_that_the_listener_cannot_use_is_not_stored() {
    let (ca, dir) = (TestCa::new("ours").unwrap(), TempDir::new().unwrap());
    let store = |file: &str, name: &str, host: &str| {
        ca.issue(name, &[host])
            .unwrap()
            .key_store(dir.path(), file, Format::Pem)
            .unwrap()
            .display()
            .to_string()
    };
    let (mut broker, _) = start("SSL", &[("ssl.keystore.location", &store("first", "broker", "localhost"))]);
    let (key, node) = (
        "listener.name.safe.ssl.keystore.location",
        format!("--bootstrap-server {} --broker 1", broker.bootstrap()),
    );
    for (path, cause) in [
        (dir.path().join("missing").display().to_string(), "No such file"),
        (store("hosts", "broker", "elsewhere"), "ssl.allow.san.changes"),
        (store("subject", "other", "localhost"), "ssl.allow.dn.changes"),
    ] {
        assert_contains(&configs(&format!("{node} --alter --add-config {key}={path}")).unwrap_err(), cause);
        let configs = vec![AlterableConfig { name: key.into(), value: Some(path.into()) }];
        let resources = vec![AlterConfigsResource { resource_type: 4, resource_name: "1".into(), configs }];
        let request = AlterConfigsRequest { resources, validate_only: false };
        let response =
            frame::exchange(&mut frame::connect(&broker.bootstrap()).unwrap(), 2, &request).unwrap();
        assert_eq!(response.responses[0].error_code, ErrorCode::InvalidRequest.code());
    }
    let class = format!("{node} --alter --add-config listener.name.safe.ssl.engine.factory.class=a.B");
    assert_contains(&configs(&class).unwrap_err(), "ssl.engine.factory.class=a.B");
    assert!(!configs(&format!("{node} --describe")).unwrap().contains(key));
    configs(&format!("{node} --alter --add-config {key}={}", store("next", "broker", "localhost"))).unwrap();
    broker.process().line_with("reloaded keys and certificates", TIMEOUT);

    // A start must not fall back to the store that was replaced.
    broker.stop();
    fs::remove_file(store("next", "broker", "localhost")).unwrap();
    broker.launch().unwrap();
    broker.process().line_with("cannot apply the TLS or SASL settings of listener SAFE", TIMEOUT);
    assert!(!eventually("the exit", TIMEOUT, || broker.process().ended()).success());
}

#[test]
fn the_ca_between_brokers_changes_only_in_steps() {
    let dir = TempDir::new().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let certificates = ["old", "new"].map(|name| {
        let ca = TestCa::new(name).unwrap();
        ca.issue("broker", &["127.0.0.1"]).unwrap().key_store(dir.path(), name, Format::Pem).unwrap();
        fs::write(path(&format!("{name}.crt")), &ca.certificate).unwrap();
        ca.certificate
    });
    fs::write(path("both.crt"), certificates.concat()).unwrap();
    let (mut broker, _) = start(
        "SSL",
        &[
            ("inter.broker.listener.name", "SAFE"),
            ("ssl.keystore.location", &path("old")),
            ("ssl.truststore.location", &path("old.crt")),
        ],
    );
    let alter = format!("--bootstrap-server {} --broker 1 --alter --add-config", broker.bootstrap());
    let change = |keys: &str, trust: &str| {
        let (prefix, keys, trust) = ("listener.name.safe.ssl", path(keys), path(trust));
        configs(&format!("{alter} {prefix}.keystore.location={keys},{prefix}.truststore.location={trust}"))
    };
    assert_contains(&change("new", "both.crt").unwrap_err(), "would not trust each other");
    change("old", "both.crt").unwrap();
    broker.process().line_with("reloaded keys and certificates", TIMEOUT);
    assert_contains(&change("new", "new.crt").unwrap_err(), "would not trust each other");
    change("new", "both.crt").unwrap();
}

#[test]
fn log_levels_change_while_the_broker_runs() {
    let mut broker = TestBroker::start_with(Flavor::Milena, &[]).unwrap();
    let server = format!("--bootstrap-server {}", broker.bootstrap());
    let loggers =
        |action: &str| configs(&format!("{server} --entity-type broker-loggers --entity-name 1 {action}"));
    loggers("--alter --add-config root=ERROR,milena_broker.quorum=WARN").unwrap();
    for (change, cause) in [
        ("--add-config root=INFO,kafka=INFO", "Logger kafka does not exist"),
        ("--add-config root=LOUD", "use one of DEBUG"),
        ("--delete-config root", "must have a level"),
    ] {
        assert_contains(&loggers(&format!("--alter {change}")).unwrap_err(), cause);
    }
    let described = loggers("--describe").unwrap();
    assert_contains(&described, "  root=ERROR sensitive=false synonyms={}");
    assert_contains(&described, "milena_broker.quorum=WARN");

    let controller = format!("--bootstrap-controller 127.0.0.1:{} --broker-logger 1", broker.ports()[1]);
    let delete = format!("{controller} --alter --delete-config milena_broker.quorum");
    eventually("a registered controller", TIMEOUT, || configs(&delete).ok());
    assert_contains(&configs(&format!("{controller} --describe")).unwrap(), "milena_broker.quorum=ERROR");

    // Each change logs a warning, unless the level before the change is ERROR.
    loggers("--alter --add-config milena_broker=WARN").unwrap();
    loggers("--alter --add-config milena_broker.share=FATAL").unwrap();
    broker.process().line_with("milena_broker.share", TIMEOUT);
    assert!(!broker.process().lines().iter().any(|line| line.contains("inherited")));
}

#[test]
fn provided_passwords_authenticate_and_stay_hidden() {
    let dir = TempDir::new().unwrap();
    fs::write(dir.path().join("password"), "open-sesame").unwrap();
    let reference = format!("${{dir:{}:password}}", dir.path().display());
    let (mut broker, address) = start(
        "SASL_PLAINTEXT",
        &[
            ("config.providers", "dir"),
            ("config.providers.dir.class", PROVIDER),
            ("sasl.enabled.mechanisms", "PLAIN"),
            (
                "listener.name.safe.plain.sasl.jaas.config",
                &format!("{PLAIN} user_admin=\"{reference}\" user_guest=\"open-sesame\";"),
            ),
            ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
            ("super.users", "User:ANONYMOUS;User:admin"),
        ],
    );
    let run = |user: &str, arguments: &str| {
        let file = dir.path().join("client.properties");
        let properties = format!(
            "config.providers=dir\nconfig.providers.dir.class={PROVIDER}\nsecurity.protocol=SASL_PLAINTEXT\n\
             sasl.mechanism=PLAIN\nsasl.jaas.config={PLAIN} username=\"{user}\" password=\"{reference}\";\n"
        );
        fs::write(&file, properties).unwrap();
        configs(&format!("--bootstrap-server {address} --command-config {} {arguments}", file.display()))
    };
    for action in ["--describe", "--alter --add-config root=ERROR"] {
        assert_contains(
            &run("guest", &format!("--broker-logger 1 {action}")).unwrap_err().to_lowercase(),
            "authoriz",
        );
    }
    assert!(!run("admin", "--broker-logger 1 --describe").unwrap().contains("root=ERROR"));
    run("admin", "--broker-logger 1 --alter --add-config root=TRACE").unwrap();
    let set = |entry: &str| run("admin", &format!("--broker 1 --alter --add-config {entry}"));
    assert_contains(&set(&format!("sasl.kerberos.service.name={reference}")).unwrap_err(), "config provider");
    set("config.providers=other").unwrap();
    assert_contains(&set(&format!("sasl.kerberos.service.name={reference}")).unwrap_err(), "config provider");
    assert_contains(&set("listener.name.safe.sasl.enabled.mechanisms=GSSAPI").unwrap_err(), "not supported");
    set("sasl.kerberos.min.time.before.relogin=5").unwrap();
    let described = run("admin", "--broker 1 --describe --all").unwrap();
    assert_contains(&described, "sasl.kerberos.min.time.before.relogin=5 ");
    assert!(!described.contains("sesame") && !broker.process().lines().concat().contains("sesame"));
}
