//! Tests the initial users of a new cluster, set by container image variables or by `kafka-storage format --add-scram`.

use std::fs;
use std::process::Command;

use milena_client::security::scram::Hash;
use milena_client::security::{Login, Mechanism};
use milena_client::{Connection, Options, Security};
use milena_tests::ports::free_port;
use milena_tests::{Flavor, Process, java, listener, paths};
use tempfile::TempDir;

use crate::TIMEOUT;
use crate::reconfiguration::configs;

const CLUSTER_ID: &str = "MkU3OEVBNTcwNTJENDM2Qk";

fn start(mut command: Command) -> Process {
    command.env("MILENA_HTTP_LISTEN", "127.0.0.1:0").env("MILENA_READY_LINE", "it serves");
    let mut process = Process::start(command).unwrap();
    process.line_with("it serves", TIMEOUT);
    process
}

async fn can_authenticate(address: &str, mechanism: Mechanism, user: &str, password: &str) -> bool {
    let login = Some(Login::new(mechanism, user.to_owned(), password.to_owned()));
    let options = Options { security: Security { login, ..Security::default() }, ..Options::default() };
    Connection::dial(address, options).await.is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn users_of_bitnamis_variables_log_in() {
    let dir = TempDir::new().unwrap();
    let [clients, controller] = [(); 2].map(|()| format!("localhost:{}", free_port().unwrap()));
    let passwords = dir.path().join("passwords");
    fs::write(&passwords, "secret-of-alice,secret-of-bob\n").unwrap();
    let mut command = Command::new(paths::binary("milena-broker"));
    command.current_dir(dir.path()).env("KAFKA_CFG_PROCESS_ROLES", "broker,controller").envs([
        ("KAFKA_CFG_NODE_ID", "0"),
        ("KAFKA_CFG_LISTENERS", &*format!("SASL_PLAINTEXT://{clients},CONTROLLER://{controller}")),
        ("KAFKA_CFG_ADVERTISED_LISTENERS", &format!("SASL_PLAINTEXT://{clients}")),
        ("KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP", "CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT"),
        ("KAFKA_CFG_CONTROLLER_QUORUM_VOTERS", &format!("0@{controller}")),
        ("KAFKA_CFG_CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
        ("KAFKA_CFG_INTER_BROKER_LISTENER_NAME", "SASL_PLAINTEXT"),
        ("KAFKA_CFG_SASL_MECHANISM_INTER_BROKER_PROTOCOL", "PLAIN"),
        ("KAFKA_CFG_LOG_DIRS", "data"),
        ("KAFKA_CLIENT_USERS", "alice,bob"),
        ("KAFKA_CLIENT_PASSWORDS_FILE", &passwords.display().to_string()),
        ("KAFKA_INTER_BROKER_PASSWORD", "secret-of-nodes"),
    ]);
    let _process = start(command);
    for mechanism in [Mechanism::Plain, Mechanism::Scram(Hash::Sha256), Mechanism::Scram(Hash::Sha512)] {
        assert!(can_authenticate(&clients, mechanism, "bob", "secret-of-bob").await, "{mechanism:?}");
        assert!(!can_authenticate(&clients, mechanism, "bob", "secret-of-alice").await, "{mechanism:?}");
    }
}

/// Formats a directory with one SCRAM user, using Kafka's or Milena's storage tool.
fn format(properties: &str, is_ours: bool) {
    let user = "SCRAM-SHA-512=[name=alice,iterations=5000,password=secret]";
    let arguments = ["format", "-t", CLUSTER_ID, "-c", properties, "--standalone", "--add-scram", user];
    if is_ours {
        let output =
            Command::new(paths::binary("milena")).arg("kafka-storage").args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    } else {
        java::tool("kafka.tools.StorageTool", &arguments).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn users_of_a_formatted_directory_log_in() {
    for is_ours in [true, false] {
        let dir = TempDir::new().unwrap();
        let [open, clients, controller] = [(); 3].map(|()| format!("localhost:{}", free_port().unwrap()));
        let path = dir.path().join("server.properties").display().to_string();
        let text = format!(
            "process.roles=broker,controller\nnode.id=1\ncontroller.listener.names=CONTROLLER\n\
             listeners=PLAINTEXT://{open},LOGIN://{clients},CONTROLLER://{controller}\n\
             listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,LOGIN:SASL_PLAINTEXT\n\
             controller.quorum.bootstrap.servers={controller}\nsasl.enabled.mechanisms=SCRAM-SHA-512\n\
             listener.name.login.scram-sha-512.sasl.jaas.config=\
             org.apache.kafka.common.security.scram.ScramLoginModule required;\nlog.dirs={}\n",
            dir.path().join("data").display()
        );
        fs::write(&path, text).unwrap();
        format(&path, is_ours);
        let mut command = Command::new(paths::binary("milena-broker"));
        command.arg(&path);
        let _process = start(command);
        let mechanism = Mechanism::Scram(Hash::Sha512);
        assert!(can_authenticate(&clients, mechanism, "alice", "secret").await, "formatted by us: {is_ours}");
        assert!(!can_authenticate(&clients, mechanism, "alice", "wrong").await, "formatted by us: {is_ours}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn jaas_entry_of_a_client_listener_is_not_a_scram_user() {
    let mechanism = Mechanism::Scram(Hash::Sha512);
    let jaas = format!("{} required username=\"admin\" password=\"admin-secret\";", mechanism.login_module());
    let settings = [
        ("sasl.enabled.mechanisms", "SCRAM-SHA-512"),
        ("listener.name.login.scram-sha-512.sasl.jaas.config", &*jaas),
        ("create.users", "alice:secret"),
    ];
    let (_broker, address) =
        listener::start_broker(Flavor::Milena, ("LOGIN", "SASL_PLAINTEXT"), &settings).unwrap();
    assert!(can_authenticate(&address, mechanism, "alice", "secret").await);
    assert!(!can_authenticate(&address, mechanism, "admin", "admin-secret").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_password_replaces_the_jaas_password_for_both_mechanisms() {
    let [sha_256, sha_512] = [Hash::Sha256, Hash::Sha512].map(Mechanism::Scram);
    let jaas = format!("{} required username=\"node\" password=\"old\";", sha_512.login_module());
    let settings = [
        ("inter.broker.listener.name", "LOGIN"),
        ("sasl.mechanism.inter.broker.protocol", "SCRAM-SHA-512"),
        ("sasl.enabled.mechanisms", "SCRAM-SHA-256,SCRAM-SHA-512"),
        ("listener.name.login.scram-sha-256.sasl.jaas.config", &*jaas),
        ("listener.name.login.scram-sha-512.sasl.jaas.config", &*jaas),
    ];
    let (broker, address) =
        listener::start_broker(Flavor::Milena, ("LOGIN", "SASL_PLAINTEXT"), &settings).unwrap();
    assert!(can_authenticate(&address, sha_256, "node", "old").await);
    let alter = "--alter --user node --add-config SCRAM-SHA-512=[password=new]";
    configs(&format!("--bootstrap-server {} {alter}", broker.bootstrap())).unwrap();
    assert!(can_authenticate(&address, sha_512, "node", "new").await);
    for mechanism in [sha_256, sha_512] {
        assert!(!can_authenticate(&address, mechanism, "node", "old").await, "{mechanism:?}");
    }
}
