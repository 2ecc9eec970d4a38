//! Five families of clients on listeners with TLS and logins: each writes a record and reads one. A wrong password, certificate, host
//! name or protocol ends with an error, and writes nothing.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use milena_tests::ca::{Authority, Format, PASSWORD};
use milena_tests::ports::free_port;
use milena_tests::{Flavor, TestBroker, java, paths};
use serde_json::json;
use tempfile::TempDir;

use crate::python;

const TOPIC: &str = "secured";
const MECHANISMS: [&str; 3] = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"];
const FAMILIES: [&str; 5] = ["java", "confluent", "kafka-python", "franz-go", "kafkajs"];

/// How a client connects.
#[derive(Clone, Copy)]
struct Way<'a> {
    address: &'a str,
    has_tls: bool,
    /// The name of the client's key files.
    certificate: Option<&'a str>,
    mechanism: Option<&'a str>,
    password: &'a str,
}

struct Stage {
    folder: TempDir,
    broker: TestBroker,
    /// TLS, TLS with certificates of clients, a login in plain text, a login over TLS.
    addresses: [String; 4],
}

impl Stage {
    fn start() -> Self {
        let folder = TempDir::new().unwrap();
        let authority = Authority::new("ours").unwrap();
        let issued = authority.issue("broker", &["localhost"]).unwrap();
        let keys = issued.key_store(folder.path(), "broker.p12", Format::Pkcs12).unwrap();
        authority.trust_store(folder.path(), Format::Pem).unwrap();
        authority.trust_store(folder.path(), Format::Jks).unwrap();
        for (name, year) in [("client", 2100), ("expired", 2020)] {
            let client = authority.issue_until(name, &[], year).unwrap();
            client.key_store(folder.path(), &format!("{name}.p12"), Format::Pkcs12).unwrap();
            fs::write(folder.path().join(format!("{name}.pem")), client.certificate).unwrap();
            fs::write(folder.path().join(format!("{name}.key")), client.key).unwrap();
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
            Flavor::wanted(),
            &[
                ("listeners", &listeners),
                ("advertised.listeners", &advertised),
                (
                    "listener.security.protocol.map",
                    "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,TLS:SSL,CERTIFIED:SSL,LOGIN:SASL_PLAINTEXT,BOTH:SASL_SSL",
                ),
                ("ssl.keystore.location", &keys.to_string_lossy()),
                ("ssl.keystore.password", PASSWORD),
                ("ssl.truststore.location", &folder.path().join("authority.pem").to_string_lossy()),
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
        // The tool takes commas for the ends of passwords.
        for password in passwords {
            let password = password.replace(", ", "+");
            let further = ["--entity-name", "alice", "--add-config", &password];
            java::tool("kafka.admin.ConfigCommand", &[&arguments[..], &further].concat()).unwrap();
        }
        let create = ["--bootstrap-server", &bootstrap, "--create", "--topic", TOPIC, "--partitions", "1"];
        java::tool("org.apache.kafka.tools.TopicCommand", &create).unwrap();
        Self { folder, broker, addresses }
    }

    fn path(&self, name: &str) -> String {
        self.folder.path().join(name).to_string_lossy().into_owned()
    }

    fn file(&self, name: &str, contents: &str) -> PathBuf {
        let path = self.folder.path().join(format!("{}-{name}", uuid::Uuid::new_v4()));
        fs::write(&path, contents).unwrap();
        path
    }

    /// What the client of a family prints.
    fn run(&self, family: &str, way: Way<'_>) -> anyhow::Result<String> {
        let mut command = match family {
            "java" => self.java(way),
            "franz-go" => self.franz(way),
            "kafkajs" => self.kafkajs(way),
            family => self.python(family, way),
        };
        if family != "franz-go" {
            command.arg(TOPIC);
        }
        let mut limited = Command::new("timeout");
        limited.arg("60").arg(command.get_program()).args(command.get_args());
        limited.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
        java::run(limited, "")
    }

    fn java(&self, way: Way<'_>) -> Command {
        let mut text = format!("bootstrap.servers={}\n", way.address);
        let protocol = match (way.has_tls, way.mechanism.is_some()) {
            (true, true) => "SASL_SSL",
            (true, false) => "SSL",
            (false, true) => "SASL_PLAINTEXT",
            (false, false) => "PLAINTEXT",
        };
        text +=
            &format!("security.protocol={protocol}\nssl.truststore.location={}\n", self.path("trust.Jks"));
        if let Some(name) = way.certificate {
            text += &format!("ssl.keystore.location={}\n", self.path(&format!("{name}.p12")));
            text += &format!("ssl.keystore.password={PASSWORD}\nssl.keystore.type=PKCS12\n");
        }
        if let Some(mechanism) = way.mechanism {
            let module = match mechanism {
                "PLAIN" => "plain.PlainLoginModule",
                _ => "scram.ScramLoginModule",
            };
            let login = format!("username=\"alice\" password=\"{}\";", way.password);
            text += &format!(
                "sasl.mechanism={mechanism}\nsasl.jaas.config=org.apache.kafka.common.security.{module} required {login}\n"
            );
        }
        let mut command = java::java_with(&paths::cache().join("clients/java"));
        command.arg("Secured").arg(self.file("java.properties", &text));
        command
    }

    fn python(&self, family: &str, way: Way<'_>) -> Command {
        let protocol = match (way.has_tls, way.mechanism.is_some()) {
            (true, true) => "SASL_SSL",
            (true, false) => "SSL",
            (false, true) => "SASL_PLAINTEXT",
            (false, false) => "PLAINTEXT",
        };
        let mut settings = json!({"bootstrap.servers": way.address, "security.protocol": protocol});
        if way.has_tls {
            settings["ssl.ca.location"] = self.path("authority.pem").into();
        }
        if let Some(name) = way.certificate {
            settings["ssl.certificate.location"] = self.path(&format!("{name}.pem")).into();
            settings["ssl.key.location"] = self.path(&format!("{name}.key")).into();
        }
        if let Some(mechanism) = way.mechanism {
            settings["sasl.mechanism"] = mechanism.into();
            settings["sasl.username"] = "alice".into();
            settings["sasl.password"] = way.password.into();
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

    fn franz(&self, way: Way<'_>) -> Command {
        let settings = json!({
            "Authority": way.has_tls.then(|| self.path("authority.pem")),
            "Certificate": way.certificate.map(|name| self.path(&format!("{name}.pem"))),
            "Key": way.certificate.map(|name| self.path(&format!("{name}.key"))),
            "Mechanism": way.mechanism.unwrap_or_default(),
            "User": "alice",
            "Password": way.password,
        });
        let mut command = Command::new(paths::cache().join("clients/franz"));
        command.args([way.address, TOPIC, "secured"]).arg(self.file("franz.json", &settings.to_string()));
        command
    }

    fn kafkajs(&self, way: Way<'_>) -> Command {
        let mut settings = json!({"brokers": [way.address]});
        if way.has_tls {
            settings["ssl"] = json!({"ca": self.path("authority.pem")});
        }
        if let Some(name) = way.certificate {
            settings["ssl"]["cert"] = self.path(&format!("{name}.pem")).into();
            settings["ssl"]["key"] = self.path(&format!("{name}.key")).into();
        }
        if let Some(mechanism) = way.mechanism {
            settings["sasl"] =
                json!({"mechanism": mechanism.to_lowercase(), "username": "alice", "password": way.password});
        }
        let script: &Path = &paths::repository().join("tests/clients/node/secured.js");
        let mut command = Command::new("node");
        command.env("NODE_PATH", paths::cache().join("clients/node/node_modules"));
        command.arg(script).arg(self.file("kafkajs.json", &settings.to_string()));
        command
    }
}

#[test]
fn every_family_gets_in_by_every_way_and_not_by_a_mistake() {
    let mut stage = Stage::start();
    let [tls, certified, login, both] = &stage.addresses;
    let password = PASSWORD;
    let way = |address, has_tls, mechanism| Way { address, has_tls, certificate: None, mechanism, password };
    let mut ways =
        vec![way(tls, true, None), Way { certificate: Some("client"), ..way(certified, true, None) }];
    for mechanism in MECHANISMS {
        ways.push(way(login, false, Some(mechanism)));
    }
    ways.push(way(both, true, Some("SCRAM-SHA-512")));
    for family in FAMILIES {
        for way in &ways {
            // The tool that sets passwords of SCRAM takes no comma.
            let scram = PASSWORD.replace(", ", "+");
            let password = if way.mechanism.is_some_and(|name| name != "PLAIN") { &scram } else { PASSWORD };
            let printed = stage.run(family, Way { password, ..*way });
            let printed = printed.unwrap_or_else(|error| panic!("{family} {:?}: {error:#}", way.mechanism));
            assert!(printed.contains("read "), "{family}: {printed}");
        }
    }
    let (unnamed, plain) = (tls.replace("localhost", "127.0.0.1"), stage.broker.bootstrap());
    let wrong = |mechanism| Way { password: "wrong", ..way(login, false, Some(mechanism)) };
    // Words of each family's error. kafka-python tries again until its time is over, and says no more. librdkafka has two texts
    // for a connection that the broker closes, and both name its state.
    let refused =
        ["SaslAuthenticationException", "Authentication", "Timeout", "SASL_AUTHENTICATION_FAILED", "SASL"];
    let mistakes = [
        (wrong("PLAIN"), refused),
        (wrong("SCRAM-SHA-256"), refused),
        (
            Way { certificate: Some("expired"), ..way(certified, true, None) },
            ["certificate_expired", "KafkaError", "Timeout", "expired certificate", "certificate expired"],
        ),
        (
            way(&unnamed, true, None),
            [
                "No subject alternative names",
                "certificate verify failed",
                "Timeout",
                "IP SANs",
                "does not match",
            ],
        ),
        (way(tls, false, None), ["TimeoutException", "KafkaError", "Timeout", "connection", "connection"]),
        (
            way(&plain, true, None),
            ["TimeoutException", "in state SSL_HANDSHAKE", "Timeout", "connection", "connection"],
        ),
    ];
    // Some clients wait 20 seconds, so all mistakes of a family are made at once.
    let mut unexpected = Vec::new();
    for (index, family) in FAMILIES.into_iter().enumerate() {
        std::thread::scope(|scope| {
            let stage = &stage;
            for (run, words) in
                mistakes.map(|(way, words)| (scope.spawn(move || stage.run(family, way)), words[index]))
            {
                let error = run.join().unwrap().expect_err(family).to_string();
                if !error.to_lowercase().contains(&words.to_lowercase()) || error.contains("OutOfMemory") {
                    unexpected.push(format!("{family} does not say {words}: {error}"));
                }
            }
        });
    }
    assert!(unexpected.is_empty(), "{}", unexpected.join("\n"));
    let written =
        format!("milena_topic_received_records_total{{topic=\"{TOPIC}\"}} {}\n", FAMILIES.len() * ways.len());
    assert!(stage.broker.metrics().unwrap().contains(&written));
    for line in ["the client speaks plain text", "the client speaks TLS", "expired"] {
        stage.broker.process().line_with(line, std::time::Duration::from_secs(60));
    }
}
