//! Runs Kafka's and Milena's `kafka-delegation-tokens`, each against the other's broker. Java clients authenticate with the
//! tokens.

use std::fs;
use std::process::Command;

use milena_tests::{Flavor, TestBroker, java, listener, paths};
use tempfile::TempDir;

const CLASS: &str = "org.apache.kafka.tools.DelegationTokenCommand";
const MODULES: &str = "org.apache.kafka.common.security";

struct Fixture {
    _broker: TestBroker,
    dir: TempDir,
    address: String,
}

impl Fixture {
    fn start(flavor: Flavor) -> Self {
        let settings = [
            ("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256"),
            (
                "listener.name.login.plain.sasl.jaas.config",
                &format!("{MODULES}.plain.PlainLoginModule required user_alice=\"a\";"),
            ),
            (
                "listener.name.login.scram-sha-256.sasl.jaas.config",
                &format!("{MODULES}.scram.ScramLoginModule required;"),
            ),
            ("delegation.token.secret.key", "open sesame"),
        ];
        let (broker, address) =
            listener::start_broker(flavor, ("LOGIN", "SASL_PLAINTEXT"), &settings).unwrap();
        Self { _broker: broker, dir: TempDir::new().unwrap(), address }
    }

    /// Writes a client configuration file and returns its path.
    fn config(&self, name: &str, mechanism: &str, jaas_config: &str) -> String {
        let path = self.dir.path().join(name);
        let text = format!(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism={mechanism}\nsasl.jaas.config={MODULES}.{jaas_config};\n"
        );
        fs::write(&path, text).unwrap();
        path.to_string_lossy().into_owned()
    }

    /// Runs a tool and returns its output, or an error if it fails.
    fn run(&self, flavor: Flavor, tool: &str, class: &str, arguments: &[&str]) -> anyhow::Result<String> {
        let arguments = [&["--bootstrap-server", &self.address], arguments].concat();
        if flavor == Flavor::Kafka {
            return java::tool(class, &arguments);
        }
        let mut command = Command::new(paths::binary("milena"));
        command.arg(tool).args(arguments);
        java::run(command, "")
    }

    fn tokens(&self, flavor: Flavor, config: &str, arguments: &str) -> anyhow::Result<String> {
        let arguments: Vec<&str> =
            ["--command-config", config].into_iter().chain(arguments.split(' ')).collect();
        self.run(flavor, "kafka-delegation-tokens", CLASS, &arguments)
    }
}

#[test]
fn each_tool_works_with_the_broker_of_the_other() {
    for (broker, [creator, changer]) in
        [(Flavor::Milena, [Flavor::Kafka, Flavor::Milena]), (Flavor::Kafka, [Flavor::Milena, Flavor::Kafka])]
    {
        let fixture = Fixture::start(broker);
        let alice = fixture.config(
            "alice",
            "PLAIN",
            "plain.PlainLoginModule required username=\"alice\" password=\"a\"",
        );
        let create =
            "--create --max-life-time-period -1 --renewer-principal User:bob --renewer-principal User:carol";
        let created = fixture.tokens(creator, &alice, create).unwrap();
        let renewers =
            "Calling create token operation with renewers :[User:bob, User:carol] , max-life-time-period :-1";
        assert!(created.starts_with(renewers), "{created}");
        // The table is the same, whichever tool prints it.
        let (_, table) = created.split_once("\n\n").unwrap();
        for tool in [Flavor::Kafka, Flavor::Milena] {
            let described = fixture.tokens(tool, &alice, "--describe --owner-principal User:alice").unwrap();
            let expected = format!(
                "Calling describe token operation for owners: [User:alice]\nTotal number of tokens : 1\n{table}"
            );
            assert_eq!(described, expected, "{tool:?}");
        }
        // Without an owner, Apache Kafka's tool requests the tokens of an empty list of owners.
        for (tool, count) in [(Flavor::Kafka, 0), (Flavor::Milena, 1)] {
            let described = fixture.tokens(tool, &alice, "--describe").unwrap();
            assert!(
                described.contains(&format!("Total number of tokens : {count}\n")),
                "{tool:?}: {described}"
            );
        }
        let cells: Vec<&str> = table.lines().last().unwrap().split_whitespace().collect();
        let jaas_config = format!(
            "scram.ScramLoginModule required username=\"{}\" password=\"{}\" tokenauth=\"true\"",
            cells[0], cells[1]
        );
        let by_token = fixture.config("token", "SCRAM-SHA-256", &jaas_config);
        for tool in [Flavor::Kafka, Flavor::Milena] {
            let class = "org.apache.kafka.tools.TopicCommand";
            fixture.run(tool, "kafka-topics", class, &["--command-config", &by_token, "--list"]).unwrap();
            let error = format!("{:#}", fixture.tokens(tool, &by_token, create).unwrap_err());
            assert!(error.contains("not allowed on PLAINTEXT/1-way SSL channels"), "{tool:?}: {error}");
        }
        let renewed =
            fixture.tokens(changer, &alice, &format!("--renew --renew-time-period -1 --hmac {}", cells[1]));
        assert!(renewed.unwrap().contains("\nCompleted renew operation. New expiry date : 2"));
        let expire = format!("--expire --expiry-time-period -1 --hmac {}", cells[1]);
        let expired = fixture.tokens(changer, &alice, &expire).unwrap();
        assert!(expired.contains("\nCompleted expire operation. New expiry date : 2"), "{expired}");
        let missing = format!("{:#}", fixture.tokens(changer, &alice, &expire).unwrap_err());
        assert!(
            missing.contains("DelegationTokenNotFoundException: Delegation Token is not found"),
            "{missing}"
        );
    }
}

/// The name fits into the request, but not with its type into the record.
#[test]
fn token_with_an_overlong_principal_is_not_created() {
    let fixture = Fixture::start(Flavor::Milena);
    let alice =
        fixture.config("alice", "PLAIN", "plain.PlainLoginModule required username=\"alice\" password=\"a\"");
    let create =
        format!("--create --max-life-time-period -1 --renewer-principal User:{}", "x".repeat(32_767));
    assert!(fixture.tokens(Flavor::Milena, &alice, &create).is_err());
    let described = fixture.tokens(Flavor::Milena, &alice, "--describe").unwrap();
    assert!(described.contains("Total number of tokens : 0\n"), "{described}");
}
