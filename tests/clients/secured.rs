//! Tests five client families on TLS and SASL listeners. Each writes and reads one record. A wrong password, certificate, host
//! name or protocol must cause an error and write nothing.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use milena_tests::ca::{Format, PASSWORD, TestCa};
use milena_tests::ports::free_port;
use milena_tests::{Flavor, TestBroker, java, paths};
use serde_json::json;
use tempfile::TempDir;

use crate::python;

const TOPIC: &str = "secured";
const MECHANISMS: [&str; 3] = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"];
const FAMILIES: [&str; 5] = ["java", "confluent", "kafka-python", "franz-go", "kafkajs"];

/// The connection settings of a client.
#[derive(Clone, Copy)]
struct ClientSettings<'a> {
    address: &'a str,
    has_tls: bool,
    /// The name of the client's key files.
    certificate: Option<&'a str>,
    mechanism: Option<&'a str>,
    password: &'a str,
}

struct Fixture {
    dir: TempDir,
    broker: TestBroker,
    /// The listeners for TLS, mutual TLS, SASL over plaintext, and SASL over TLS.
    addresses: [String; 4],
}

impl Fixture {
    fn start() -> Self {
        let dir = TempDir::new().unwrap();
        let ca = TestCa::new("ours").unwrap();
        let issued = ca.issue("broker", &["localhost"]).unwrap();
        let keys = issued.key_store(dir.path(), "broker.p12", Format::Pkcs12).unwrap();
        ca.trust_store(dir.path(), Format::Pem).unwrap();
        ca.trust_store(dir.path(), Format::Jks).unwrap();
        for (name, year) in [("client", 2100), ("expired", 2020)] {
            let client = ca.issue_until(name, &[], year).unwrap();
            client.key_store(dir.path(), &format!("{name}.p12"), Format::Pkcs12).unwrap();
            fs::write(dir.path().join(format!("{name}.pem")), client.certificate).unwrap();
            fs::write(dir.path().join(format!("{name}.key")), client.key).unwrap();
        }
        let addresses = [(); 4].map(|()| format!("localhost:{}", free_port().unwrap()));
        let names = ["TLS", "CERTIFIED", "LOGIN", "BOTH"];
        let listed: Vec<_> =
            names.iter().zip(&addresses).map(|(name, it)| format!("{name}://{it}")).collect();
        let advertised = format!("PLAINTEXT://{{client}},{}", listed.join(","));
        let listeners = format!("{advertised},CONTROLLER://{{controller}}");
        let jaas = format!(
            "org.apache.kafka.common.security.plain.PlainLoginModule required user_alice=\"{PASSWORD}\";"
        );
        let broker = TestBroker::start_with(
            Flavor::from_env(),
            &[
                ("listeners", &listeners),
                ("advertised.listeners", &advertised),
                (
                    "listener.security.protocol.map",
                    "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,TLS:SSL,CERTIFIED:SSL,LOGIN:SASL_PLAINTEXT,BOTH:SASL_SSL",
                ),
                ("ssl.keystore.location", &keys.to_string_lossy()),
                ("ssl.keystore.password", PASSWORD),
                ("ssl.truststore.location", &dir.path().join("authority.pem").to_string_lossy()),
                ("ssl.truststore.type", "PEM"),
                ("listener.name.certified.ssl.client.auth", "required"),
                ("sasl.enabled.mechanisms", &MECHANISMS.join(",")),
                ("listener.name.login.plain.sasl.jaas.config", &jaas),
                ("listener.name.both.plain.sasl.jaas.config", &jaas),
            ],
        )
        .unwrap();
        let passwords = MECHANISMS[1..].iter().map(|name| format!("{name}=[password={PASSWORD}]"));
        let passwords: Vec<_> = passwords.collect();
        let bootstrap = broker.bootstrap();
        let arguments = ["--bootstrap-server", &bootstrap, "--alter", "--entity-type", "users"];
        // The tool treats a comma as the end of the password.
        for password in passwords {
            let password = password.replace(", ", "+");
            let extra = ["--entity-name", "alice", "--add-config", &password];
            java::tool("org.apache.kafka.tools.ConfigCommand", &[&arguments[..], &extra].concat()).unwrap();
        }
        let create = ["--bootstrap-server", &bootstrap, "--create", "--topic", TOPIC, "--partitions", "1"];
        java::tool("org.apache.kafka.tools.TopicCommand", &create).unwrap();
        Self { dir, broker, addresses }
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).to_string_lossy().into_owned()
    }

    fn file(&self, name: &str, contents: &str) -> PathBuf {
        let path = self.dir.path().join(format!("{}-{name}", uuid::Uuid::new_v4()));
        fs::write(&path, contents).unwrap();
        path
    }

    /// Runs a client of `family` and returns its output.
    fn run(&self, family: &str, setup: ClientSettings<'_>) -> anyhow::Result<String> {
        let mut command = match family {
            "java" => self.java(setup),
            "franz-go" => self.franz(setup),
            "kafkajs" => self.kafkajs(setup),
            family => self.python(family, setup),
        };
        if family != "franz-go" {
            command.arg(TOPIC);
        }
        let mut limited = Command::new("timeout");
        limited.arg("60").arg(command.get_program()).args(command.get_args());
        limited.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
        java::run(limited, "")
    }

    fn java(&self, setup: ClientSettings<'_>) -> Command {
        let mut text = format!("bootstrap.servers={}\n", setup.address);
        let protocol = match (setup.has_tls, setup.mechanism.is_some()) {
            (true, true) => "SASL_SSL",
            (true, false) => "SSL",
            (false, true) => "SASL_PLAINTEXT",
            (false, false) => "PLAINTEXT",
        };
        text +=
            &format!("security.protocol={protocol}\nssl.truststore.location={}\n", self.path("trust.Jks"));
        if let Some(name) = setup.certificate {
            text += &format!("ssl.keystore.location={}\n", self.path(&format!("{name}.p12")));
            text += &format!("ssl.keystore.password={PASSWORD}\nssl.keystore.type=PKCS12\n");
        }
        if let Some(mechanism) = setup.mechanism {
            let module = match mechanism {
                "PLAIN" => "plain.PlainLoginModule",
                _ => "scram.ScramLoginModule",
            };
            let login = format!("username=\"alice\" password=\"{}\";", setup.password);
            text += &format!(
                "sasl.mechanism={mechanism}\nsasl.jaas.config=org.apache.kafka.common.security.{module} required {login}\n"
            );
        }
        let mut command = java::java_with(&paths::cache().join("clients/java"));
        command.arg("Secured").arg(self.file("java.properties", &text));
        command
    }

    fn python(&self, family: &str, setup: ClientSettings<'_>) -> Command {
        let protocol = match (setup.has_tls, setup.mechanism.is_some()) {
            (true, true) => "SASL_SSL",
            (true, false) => "SSL",
            (false, true) => "SASL_PLAINTEXT",
            (false, false) => "PLAINTEXT",
        };
        let mut settings = json!({"bootstrap.servers": setup.address, "security.protocol": protocol});
        if setup.has_tls {
            settings["ssl.ca.location"] = self.path("authority.pem").into();
        }
        if let Some(name) = setup.certificate {
            settings["ssl.certificate.location"] = self.path(&format!("{name}.pem")).into();
            settings["ssl.key.location"] = self.path(&format!("{name}.key")).into();
        }
        if let Some(mechanism) = setup.mechanism {
            settings["sasl.mechanism"] = mechanism.into();
            settings["sasl.username"] = "alice".into();
            settings["sasl.password"] = setup.password.into();
        }
        if family == "kafka-python" {
            let names = [
                ("bootstrap.servers", "bootstrap_servers"),
                ("security.protocol", "security_protocol"),
                ("ssl.ca.location", "ssl_cafile"),
                ("ssl.certificate.location", "ssl_certfile"),
                ("ssl.key.location", "ssl_keyfile"),
                ("sasl.mechanism", "sasl_mechanism"),
                ("sasl.username", "sasl_plain_username"),
                ("sasl.password", "sasl_plain_password"),
            ];
            let set = names.iter().filter(|(theirs, _)| settings.get(theirs).is_some());
            settings = set.map(|(theirs, name)| ((*name).to_owned(), settings[theirs].clone())).collect();
        }
        let mut command = python("secured.py");
        command.arg(family).arg(self.file("python.json", &settings.to_string()));
        command
    }

    fn franz(&self, setup: ClientSettings<'_>) -> Command {
        let settings = json!({
            "Authority": setup.has_tls.then(|| self.path("authority.pem")),
            "Certificate": setup.certificate.map(|name| self.path(&format!("{name}.pem"))),
            "Key": setup.certificate.map(|name| self.path(&format!("{name}.key"))),
            "Mechanism": setup.mechanism.unwrap_or_default(),
            "User": "alice",
            "Password": setup.password,
        });
        let mut command = Command::new(paths::cache().join("clients/franz"));
        command.args([setup.address, TOPIC, "secured"]).arg(self.file("franz.json", &settings.to_string()));
        command
    }

    fn kafkajs(&self, setup: ClientSettings<'_>) -> Command {
        let mut settings = json!({"brokers": [setup.address]});
        if setup.has_tls {
            settings["ssl"] = json!({"ca": self.path("authority.pem")});
        }
        if let Some(name) = setup.certificate {
            settings["ssl"]["cert"] = self.path(&format!("{name}.pem")).into();
            settings["ssl"]["key"] = self.path(&format!("{name}.key")).into();
        }
        if let Some(mechanism) = setup.mechanism {
            settings["sasl"] = json!({"mechanism": mechanism.to_lowercase(), "username": "alice", "password": setup.password});
        }
        let script: &Path = &paths::repository().join("tests/clients/node/secured.js");
        let mut command = Command::new("node");
        command.env("NODE_PATH", paths::cache().join("clients/node/node_modules"));
        command.arg(script).arg(self.file("kafkajs.json", &settings.to_string()));
        command
    }
}

#[test]
fn every_family_connects_with_correct_settings_only() {
    let mut fixture = Fixture::start();
    let [tls, certified, login, both] = &fixture.addresses;
    let password = PASSWORD;
    let setup = |address, has_tls, mechanism| ClientSettings {
        address,
        has_tls,
        certificate: None,
        mechanism,
        password,
    };
    let mut setups = vec![
        setup(tls, true, None),
        ClientSettings { certificate: Some("client"), ..setup(certified, true, None) },
    ];
    for mechanism in MECHANISMS {
        setups.push(setup(login, false, Some(mechanism)));
    }
    setups.push(setup(both, true, Some("SCRAM-SHA-512")));
    assert_all_connect(&fixture, &setups);
    let (unnamed, plain) = (tls.replace("localhost", "127.0.0.1"), fixture.broker.bootstrap());
    let wrong = |mechanism| ClientSettings { password: "wrong", ..setup(login, false, Some(mechanism)) };
    // Expected text in each family's error. kafka-python retries until its timeout and reports only that. librdkafka has two
    // messages for a connection that the broker closes, and both include the connection state.
    let auth_errors =
        ["SaslAuthenticationException", "Authentication", "Timeout", "SASL_AUTHENTICATION_FAILED", "SASL"];
    let mistakes = [
        (wrong("PLAIN"), auth_errors),
        (wrong("SCRAM-SHA-256"), auth_errors),
        (
            ClientSettings { certificate: Some("expired"), ..setup(certified, true, None) },
            ["certificate_expired", "KafkaError", "Timeout", "expired certificate", "certificate expired"],
        ),
        (
            setup(&unnamed, true, None),
            [
                "No subject alternative names",
                "certificate verify failed",
                "Timeout",
                "IP SANs",
                "does not match",
            ],
        ),
        (setup(tls, false, None), ["TimeoutException", "KafkaError", "Timeout", "connection", "connection"]),
        (
            setup(&plain, true, None),
            ["TimeoutException", "in state SSL_HANDSHAKE", "Timeout", "connection", "connection"],
        ),
    ];
    // Some clients wait for 20 seconds, so run all failure cases of a family concurrently.
    let mut unexpected = Vec::new();
    for (index, family) in FAMILIES.into_iter().enumerate() {
        std::thread::scope(|scope| {
            let fixture = &fixture;
            for (run, words) in
                mistakes.map(|(setup, words)| (scope.spawn(move || fixture.run(family, setup)), words[index]))
            {
                let error = run.join().unwrap().expect_err(family).to_string();
                if !error.to_lowercase().contains(&words.to_lowercase()) || error.contains("OutOfMemory") {
                    unexpected.push(format!("{family} does not report {words}: {error}"));
                }
            }
        });
    }
    assert!(unexpected.is_empty(), "{}", unexpected.join("\n"));
    let written = format!(
        "milena_topic_received_records_total{{topic=\"{TOPIC}\"}} {}\n",
        FAMILIES.len() * setups.len()
    );
    assert!(fixture.broker.metrics().unwrap().contains(&written));
    for line in ["the client uses plaintext", "the client uses TLS", "expired"] {
        fixture.broker.process().line_with(line, std::time::Duration::from_secs(60));
    }
}

/// Checks that each client family reads a record with each of the settings.
fn assert_all_connect(fixture: &Fixture, setups: &[ClientSettings<'_>]) {
    for family in FAMILIES {
        for setup in setups {
            // The tool that sets SCRAM passwords does not accept commas.
            let scram = PASSWORD.replace(", ", "+");
            let password =
                if setup.mechanism.is_some_and(|name| name != "PLAIN") { &scram } else { PASSWORD };
            let printed = fixture.run(family, ClientSettings { password, ..*setup });
            let printed = printed.unwrap_or_else(|error| panic!("{family} {:?}: {error:#}", setup.mechanism));
            assert!(printed.contains("read "), "{family}: {printed}");
        }
    }
}
