//! Tests configurations that would lose data or admit the wrong clients. Each stops the start, and its message names a way out.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use milena_protocol::messages::CreateAclsRequest;
use milena_tests::ca::{Format, TestCa};
use milena_tests::ports::free_port;
use milena_tests::{Process, eventually, frame, paths, request};
use tempfile::TempDir;

use crate::TIMEOUT;

const STARTED: &str = "broker started";
const FIRST_ID: &str = "MkU3OEVBNTcwNTJENDM2Qk";
const SECOND_ID: &str = "YW5vdGhlci1jbHVzdGVyIQ";
const AUTHORIZER: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
    super.users=User:ANONYMOUS";

/// A single node on the loopback interface. Its data stays from one start to the next.
struct Node {
    dir: TempDir,
    address: String,
    controller: String,
}

impl Node {
    fn new() -> Self {
        let [address, controller] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port().unwrap()));
        Self { dir: TempDir::new().unwrap(), address, controller }
    }

    /// Returns the command that starts the node with additional lines in its properties file.
    fn command(&self, lines: &str) -> Command {
        let Self { dir, address, controller } = self;
        let properties = format!(
            "process.roles=broker,controller\nnode.id=1\ncontroller.listener.names=CONTROLLER\nlog.dir=data\n\
             listeners=PLAINTEXT://{address},CONTROLLER://{controller}\n\
             controller.quorum.bootstrap.servers={controller}\n{lines}\n"
        );
        fs::write(dir.path().join("server.properties"), properties).unwrap();
        let mut command = Command::new(paths::binary("milena-broker"));
        command.arg("server.properties").current_dir(dir.path()).env_clear();
        command.env("MILENA_HTTP_LISTEN", "127.0.0.1:0");
        command
    }

    /// Returns the lines that add the listener OUTER.
    fn outer_listener(&self, protocol: &str) -> String {
        let (address, controller, port) = (&self.address, &self.controller, free_port().unwrap());
        format!(
            "listeners=PLAINTEXT://{address},OUTER://127.0.0.1:{port},CONTROLLER://{controller}\n\
             listener.security.protocol.map=PLAINTEXT:PLAINTEXT,OUTER:{protocol},CONTROLLER:PLAINTEXT"
        )
    }

    /// Starts the node with an authorizer, stores an ACL, and stops the node.
    fn store_acl(&self) {
        let mut process = start(self.command(AUTHORIZER));
        let request = CreateAclsRequest { creations: vec![request::allow("User:alice", 3, (2, "secrets"))] };
        let response = frame::exchange(&mut frame::connect(&self.address).unwrap(), 3, &request).unwrap();
        assert_eq!(response.results[0].error_code, 0);
        assert!(process.terminate(TIMEOUT).success());
    }
}

fn start(command: Command) -> Process {
    let mut process = Process::start(command).unwrap();
    process.line_with(STARTED, TIMEOUT);
    process
}

#[track_caller]
fn assert_starts(command: Command) {
    assert!(start(command).terminate(TIMEOUT).success());
}

/// Asserts that the node exits before it serves clients, with one line that has all `parts`.
#[track_caller]
fn assert_stops(command: Command, parts: &[&str]) {
    let mut process = Process::start(command).unwrap();
    let status = eventually("the exit", TIMEOUT, || {
        let status = process.ended();
        assert!(!process.lines().iter().any(|line| line.contains(STARTED)), "started despite {parts:?}");
        status
    });
    let has_reason = process.lines().iter().any(|line| parts.iter().all(|part| line.contains(part)));
    assert!(!status.success() && has_reason, "{status}, expected {parts:?}");
}

#[test]
fn file_without_a_log_directory_stops_the_start() {
    let node = Node::new();
    let (command, file) = (node.command(""), node.dir.path().join("server.properties"));
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("log.dir=data\n", "")).unwrap();
    assert_stops(command, &["log.dirs is not set"]);
}

#[test]
fn volume_of_another_cluster_stops_the_start() {
    let node = Node::new();
    let (first, second) = (format!("cluster.id={FIRST_ID}"), format!("cluster.id={SECOND_ID}"));
    assert_starts(node.command(&first));
    assert_stops(node.command(&second), &[FIRST_ID, SECOND_ID, "allow.other.cluster.id=true"]);
    assert_starts(node.command(""));
    assert_starts(node.command(&format!("{second}\nallow.other.cluster.id=true")));
    assert!(fs::read_to_string(node.dir.path().join("data/meta.properties")).unwrap().contains(&first));

    // The start script of Confluent's images gives the id only to this tool.
    let mut tool = Command::new(paths::binary("milena"));
    tool.args(["kafka-storage", "format", "--ignore-formatted", "--standalone", "-t", SECOND_ID, "-c"]);
    tool.args(node.command("").get_args()).current_dir(node.dir.path());
    let output = tool.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(!output.status.success() && text.contains(FIRST_ID), "{text}");
}

#[test]
fn misspelled_key_for_data_or_access_stops_the_start() {
    let node = Node::new();
    for (line, key) in [
        ("logs.dirs=other", "log.dirs"),
        ("log.retention.days=365", "log.retention.hours"),
        ("authoriser.class.name=kafka.security.authorizer.AclAuthorizer", "authorizer.class.name"),
        ("listeners.name.plaintext.ssl.client.auth=required", "listener.name.plaintext.ssl.client.auth"),
    ] {
        assert_stops(node.command(line), &[&format!("write {key}, or remove it")]);
    }
    assert_stops(node.command("listener.name.plaintxt.ssl.client.auth=required"), &["no listener plaintxt"]);
    for variable in ["KAFKA_LOGS_DIRS", "KAFKA_CFG_LOGS_DIRS"] {
        let mut command = node.command("");
        command.env(variable, "other");
        assert_stops(command, &[variable, "write KAFKA_LOG_DIRS"]);
    }
    assert!(!node.dir.path().join("data").exists());
}

#[test]
fn keys_of_other_programs_do_not_stop_the_start() {
    let node = Node::new();
    let mut command = node.command("confluent.license.topic.replication.factor=1\nzookeeper.connect=z:2181");
    let variables = "PORT PORT_9092_TCP_ADDR SERVICE_HOST SSL_PORT SSL_SERVICE_PORT CLUSTER_IP SASL_MECHANISM \
        SECURITY_PROTOCOL CONFLUENT_BALANCER_TOPIC_REPLICATION_FACTOR CFG_ZOOKEEPER_PROTOCOL DATA_DIR";
    command.envs(variables.split(' ').map(|name| (format!("KAFKA_{name}"), "1")));
    assert_starts(command);
}

#[test]
fn harmless_mistakes_of_compose_files_do_not_stop_the_start() {
    let node = Node::new();
    let mut command = node.command("");
    command.env("KAFKA_OFFSET_TOPIC_REPLICATION_FACTOR", "1").env("KAFKA_DELETE_TOPIC_ENABLED", "true");
    assert_starts(command);
}

#[test]
fn acls_without_an_authorizer_stop_the_start() {
    let node = Node::new();
    node.store_acl();
    assert_stops(node.command(""), &["authorizer.class.name", "allow.unenforced.acls=true"]);
    assert_starts(node.command(AUTHORIZER));
    let mut command = node.command("");
    command.env("KAFKA_ALLOW_UNENFORCED_ACLS", "true");
    assert_starts(command);
}

#[test]
fn acls_without_an_authorizer_stop_a_controller() {
    let node = Node::new();
    node.store_acl();
    let lines = format!("process.roles=controller\nlisteners=CONTROLLER://{}", node.controller);
    let mut process = Process::start(node.command(&lines)).unwrap();
    process.line_with("allow.unenforced.acls=true", TIMEOUT);
    assert!(!eventually("the exit", TIMEOUT, || process.ended()).success());
}

#[test]
fn oauth_without_an_expected_issuer_stops_the_start() {
    let (node, provider) = (Node::new(), milena_tests::IdentityProvider::start().unwrap());
    let lines = format!(
        "{}\nsasl.enabled.mechanisms=OAUTHBEARER\nsasl.oauthbearer.jwks.endpoint.url={}",
        node.outer_listener("SASL_PLAINTEXT"),
        provider.keys_url()
    );
    let way_out = "sasl.oauthbearer.allow.unverified.issuer=true";
    assert_stops(node.command(&lines), &["sasl.oauthbearer.expected.issuer", way_out]);
    assert_starts(node.command(&format!("{lines}\n{way_out}")));
}

#[test]
fn client_certificates_without_a_trust_store_stop_the_start() {
    let (node, ca) = (Node::new(), TestCa::new("ours").unwrap());
    let issued = ca.issue("broker", &["localhost"]).unwrap();
    let keys = issued.key_store(node.dir.path(), "broker", Format::Pem).unwrap();
    let listener = node.outer_listener("SSL");
    let lines = format!("{listener}\nssl.client.auth=required\nssl.keystore.location={}", keys.display());
    assert_stops(node.command(&lines), &["ssl.client.auth", "set ssl.truststore.location"]);
    let trust = ca.trust_store(node.dir.path(), Format::Pem).unwrap();
    assert_starts(node.command(&format!("{lines}\nssl.truststore.location={}", trust.display())));
}

/// Returns the address in the log line that has `part`.
fn logged_address(process: &mut Process, part: &str) -> SocketAddr {
    let line = process.line_with(part, TIMEOUT);
    line.split_whitespace().find_map(|word| word.strip_prefix("address=")).unwrap().parse().unwrap()
}

#[test]
fn metrics_and_console_are_no_wider_than_the_listeners() {
    let node = Node::new();
    let mut command = node.command("");
    // The `kafka` image sets these variables, with port 8080.
    command.env("MILENA_ALL_INTERFACES", "true").env("MILENA_CONSOLE_LISTEN", ":0");
    command.env_remove("MILENA_HTTP_LISTEN");
    let mut process = start(command);
    for part in ["serving metrics and health", "serving the console"] {
        let address = logged_address(&mut process, part);
        assert!(address.ip().is_loopback(), "{part} at {address}");
    }
}
