//! Tests environment variables modeled on public compose files. Each set either starts a broker that clients can reach at its
//! advertised address, or fails with a one-line error that explains the fix.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use milena_client::{
    Admin, Consumer, ConsumerOptions, Options, Position, Producer, ProducerOptions, ProducerRecord,
};
use milena_protocol::PartitionIndex;
use milena_tests::ports::free_port;
use milena_tests::{Process, eventually, paths};
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(60);

/// One environment per line. Variables get the prefix `KAFKA_` unless they begin with `.`. `{1}` to `{4}` are free ports. `=>` is
/// followed by the port that clients connect to, and `=!` by a part of the expected error.
const ENVIRONMENTS: &str = "
LISTENERS=PLAINTEXT://:{1},CONTROLLER://:{2} => {1}
LISTENERS=PLAINTEXT://:{1} => {1}
ADVERTISED_LISTENERS=PLAINTEXT://localhost:{1} => {1}
BROKER_ID=1 ZOOKEEPER_CONNECT=zookeeper:2181 ADVERTISED_LISTENERS=PLAINTEXT://localhost:{1} => {1}
BROKER_ID=0 ZOOKEEPER_CONNECT=zookeeper:2181 ADVERTISED_LISTENERS=PLAINTEXT://localhost:{1} => {1}
BROKER_ID=1 ZOOKEEPER_CONNECT=z:2181 LISTENERS=PLAINTEXT://0.0.0.0:{1} ADVERTISED_LISTENERS=PLAINTEXT://127.0.0.1:{1} => {1}
ZOOKEEPER_CONNECT=z:2181 ADVERTISED_HOST_NAME=localhost ADVERTISED_PORT={1} => {1}
ZOOKEEPER_CONNECT=z:2181 ADVERTISED_HOST_NAME=127.0.0.1 ADVERTISED_PORT={1} CREATE_TOPICS=first:2:1 => {1}
BROKER_ID=1 ZOOKEEPER_CONNECT=z:2181 LISTENER_SECURITY_PROTOCOL_MAP=INSIDE:PLAINTEXT,OUTSIDE:PLAINTEXT INTER_BROKER_LISTENER_NAME=INSIDE ADVERTISED_LISTENERS=INSIDE://kafka:{2},OUTSIDE://localhost:{1} => {1}
BROKER_ID=1 ZOOKEEPER_CONNECT=z:2181 LISTENER_SECURITY_PROTOCOL_MAP=PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT ADVERTISED_LISTENERS=PLAINTEXT://broker:{2},PLAINTEXT_HOST://localhost:{1} => {1}
BROKER_ID=1 ZOOKEEPER_CONNECT=z:2181 ADVERTISED_LISTENERS=PLAINTEXT://localhost:{1} OFFSETS_TOPIC_REPLICATION_FACTOR=1 TRANSACTION_STATE_LOG_MIN_ISR=1 TRANSACTION_STATE_LOG_REPLICATION_FACTOR=1 GROUP_INITIAL_REBALANCE_DELAY_MS=0 => {1}
BROKER_ID=1 ZOOKEEPER_CONNECT=z:2181 ADVERTISED_LISTENERS=PLAINTEXT://localhost:{1} JMX_PORT=9999 JMX_HOSTNAME=localhost HEAP_OPTS=-Xmx1g LOG4J_LOGGERS=a=INFO LOG4J_ROOT_LOGLEVEL=WARN METRIC_REPORTERS=io.confluent.X CONFLUENT_LICENSE_TOPIC_REPLICATION_FACTOR=1 => {1}
BROKER_ID=1 ZOOKEEPER_CONNECT=z:2181 ADVERTISED_LISTENERS=PLAINTEXT://localhost:{1} AUTHORIZER_CLASS_NAME=kafka.security.authorizer.AclAuthorizer ALLOW_EVERYONE_IF_NO_ACL_FOUND=true => {1}
BROKER_ID=1 ZOOKEEPER_CONNECT=z:2181 ADVERTISED_LISTENERS=PLAINTEXT://localhost:{1} AUTO_CREATE_TOPICS_ENABLE=true NUM_PARTITIONS=3 LOG_RETENTION_HOURS=1 => {1}
BROKER_ID=-1 ZOOKEEPER_CONNECT=z:2181 ADVERTISED_LISTENERS=PLAINTEXT://localhost:{1} => {1}
CFG_ZOOKEEPER_CONNECT=z:2181 CFG_LISTENERS=PLAINTEXT://:{1} CFG_ADVERTISED_LISTENERS=PLAINTEXT://localhost:{1} .ALLOW_PLAINTEXT_LISTENER=yes => {1}
CFG_BROKER_ID=1 CFG_ZOOKEEPER_CONNECT=z:2181 CFG_ADVERTISED_LISTENERS=CLIENT://kafka:{2},EXTERNAL://localhost:{1} CFG_LISTENER_SECURITY_PROTOCOL_MAP=CLIENT:PLAINTEXT,EXTERNAL:PLAINTEXT CFG_INTER_BROKER_LISTENER_NAME=CLIENT => {1}
CFG_NODE_ID=0 CFG_PROCESS_ROLES=controller,broker CFG_LISTENERS=PLAINTEXT://:{1},CONTROLLER://:{2} CFG_LISTENER_SECURITY_PROTOCOL_MAP=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT CFG_CONTROLLER_QUORUM_VOTERS=0@localhost:{2} CFG_CONTROLLER_LISTENER_NAMES=CONTROLLER CFG_ADVERTISED_LISTENERS=PLAINTEXT://localhost:{1} => {1}
ENABLE_KRAFT=yes CFG_NODE_ID=1 CFG_PROCESS_ROLES=broker,controller CFG_LISTENERS=PLAINTEXT://:{1},CONTROLLER://:{2} CFG_ADVERTISED_LISTENERS=PLAINTEXT://127.0.0.1:{1} CFG_CONTROLLER_QUORUM_VOTERS=1@127.0.0.1:{2} CFG_CONTROLLER_LISTENER_NAMES=CONTROLLER KRAFT_CLUSTER_ID=MkU3OEVBNTcwNTJENDM2Qk => {1}
NODE_ID=1 PROCESS_ROLES=broker,controller LISTENERS=PLAINTEXT://:{1},CONTROLLER://:{2} ADVERTISED_LISTENERS=PLAINTEXT://localhost:{1} CONTROLLER_LISTENER_NAMES=CONTROLLER CONTROLLER_QUORUM_VOTERS=1@localhost:{2} LISTENER_SECURITY_PROTOCOL_MAP=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT => {1}
NODE_ID=1 PROCESS_ROLES=broker,controller LISTENERS=PLAINTEXT://localhost:{3},CONTROLLER://localhost:{2},PLAINTEXT_HOST://0.0.0.0:{1} ADVERTISED_LISTENERS=PLAINTEXT://localhost:{3},PLAINTEXT_HOST://localhost:{1} INTER_BROKER_LISTENER_NAME=PLAINTEXT CONTROLLER_LISTENER_NAMES=CONTROLLER CONTROLLER_QUORUM_VOTERS=1@localhost:{2} LISTENER_SECURITY_PROTOCOL_MAP=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT .CLUSTER_ID=MkU3OEVBNTcwNTJENDM2Qk => {1}
NODE_ID=1 PROCESS_ROLES=broker,controller LISTENERS=PLAINTEXT://:{1},CONTROLLER://:{2} ADVERTISED_LISTENERS=PLAINTEXT://localhost:{1} CONTROLLER_LISTENER_NAMES=CONTROLLER CONTROLLER_QUORUM_BOOTSTRAP_SERVERS=localhost:{2} => {1}
NODE_ID=1 LISTENERS=PLAINTEXT://:{1} ADVERTISED_LISTENERS=PLAINTEXT://localhost:{1} => {1}
LISTENERS=plaintext://:{1} ADVERTISED_LISTENERS=plaintext://localhost:{1} => {1}
LISTENERS=PLAINTEXT://:{1},SSL2://:{2} LISTENER_SECURITY_PROTOCOL_MAP=PLAINTEXT:PLAINTEXT,SSL2:PLAINTEXT ADVERTISED_LISTENERS=PLAINTEXT://localhost:{1},SSL2://localhost:{2} => {2}
ADVERTISED_LISTENERS=PLAINTEXT://localhost:{1} MESSAGE_MAX_BYTES=2000000 LOG_DIRS=other => {1}
ADVERTISED_LISTENERS=PLAINTEXT://localhost:{1} .MILENA_DEFAULT_LOG_DIRS=elsewhere => {1}
ADVERTISED_LISTENERS=PLAINTEXT://localhost:{1} PORT=tcp://10.0.0.1:9092 BOOTSTRAP_SERVERS=a:1 => {1}
ADVERTISED_LISTENERS=PLAINTEXT://localhost:{1} INTER_BROKER_PROTOCOL_VERSION=2.8 LOG_MESSAGE_FORMAT_VERSION=2.8 => {1}
BROKER_ID=2 ZOOKEEPER_CONNECT=z:2181 ADVERTISED_LISTENERS=PLAINTEXT://localhost:{1} =! KAFKA_CONTROLLER_QUORUM_VOTERS=1@HOST:9093
CFG_BROKER_ID=3 CFG_ZOOKEEPER_CONNECT=z:2181 =! KAFKA_PROCESS_ROLES=broker,controller
NODE_ID=2 =! KAFKA_PROCESS_ROLES=broker,controller
ADVERTISED_LISTENERS=localhost:{1} =! advertised.listeners: localhost:{1} is not NAME://host:port
ADVERTISED_LISTENERS=SSL://localhost:{1} INTER_BROKER_LISTENER_NAME=SSL =! listener SSL: TLS needs a certificate
ADVERTISED_LISTENERS=SASL_PLAINTEXT://localhost:{1} INTER_BROKER_LISTENER_NAME=SASL_PLAINTEXT SASL_ENABLED_MECHANISMS=PLAIN =! set listener.name.sasl_plaintext.plain.sasl.jaas.config
ADVERTISED_LISTENERS=SASL_PLAINTEXT://localhost:{1} INTER_BROKER_LISTENER_NAME=SASL_PLAINTEXT =! sasl.enabled.mechanisms=GSSAPI is not supported: use one of PLAIN, SCRAM-SHA-256, SCRAM-SHA-512
ADVERTISED_LISTENERS=PLAINTEXT://localhost:{1} SSL_KEYSTORE_FILENAME=a SSL_KEY_CREDENTIALS=b => {1}
ADVERTISED_LISTENERS=SSL://localhost:{1} INTER_BROKER_LISTENER_NAME=SSL SSL_KEYSTORE_FILENAME=a.jks SSL_KEY_CREDENTIALS=b =! /etc/kafka/secrets/a.jks: No such file
ADVERTISED_LISTENERS=PLAINTEXT://localhost:{1} AUTHORIZER_CLASS_NAME=a.B SUPER_USERS=User:admin =! authorizer.class.name=a.B is not supported
NODEID=1 =! write KAFKA_NODE_ID to set node.id
.MILENA_LOG_DIRS=/data =! write KAFKA_LOG_DIRS to set log.dirs
LOG_DIRS=a CFG_LOG_DIRS=b =! set the same key to different values
CREATE_TOPICS=a:x:1 =! create.topics: a:x:1 is not name:partitions:replicas
PROCESS_ROLES=broker,controller LISTENERS=PLAINTEXT://:{1},CONTROLLER://:{2} CONTROLLER_LISTENER_NAMES=CONTROLLER =! node.id
CONTROLLER_QUORUM_VOTERS=1@localhost:{2} LISTENERS=PLAINTEXT://:{1},CONTROLLER://:{2} =! process.roles
";

fn launch(line: &str, directory: &TempDir) -> Process {
    let mut command = Command::new(paths::binary("milena-broker"));
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("KAFKA_")) {
        command.env_remove(name);
    }
    command.current_dir(directory.path()).env("MILENA_HTTP_LISTEN", "127.0.0.1:0");
    command.env("MILENA_READY_LINE", "Kafka Server started").env("MILENA_DEFAULT_LOG_DIRS", "data");
    for variable in line.split_whitespace() {
        let (name, value) = variable.split_once('=').unwrap();
        let name = name.strip_prefix('.').map_or_else(|| format!("KAFKA_{name}"), ToOwned::to_owned);
        command.env(name, value);
    }
    Process::start(command).unwrap()
}

/// Produces and consumes one record through the advertised addresses.
async fn produce_and_consume(port: &str) {
    let admin = Arc::new(Admin::new([format!("localhost:{port}")], Options::default()));
    let producer = Producer::new(admin.clone(), ProducerOptions::default());
    let record =
        ProducerRecord { topic: "hello".into(), value: Some("world".into()), ..ProducerRecord::default() };
    let sent = producer.send(record).await.unwrap().outcome().await.unwrap();
    let mut consumer = Consumer::new(admin, ConsumerOptions::default());
    consumer.assign([(("hello".to_owned(), sent.partition), Position::Start)].into());
    let records = consumer.poll(TIMEOUT).await.unwrap();
    assert_eq!(records[0].record.value.as_deref(), Some(&b"world"[..]));
}

#[test]
fn environments_of_compose_files_start_or_are_rejected() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut count = 0;
    for line in ENVIRONMENTS.lines().filter(|line| !line.is_empty()) {
        count += 1;
        let ports: Vec<String> = (0..4).map(|_| free_port().unwrap().to_string()).collect();
        let line = (1..)
            .zip(&ports)
            .fold(line.to_owned(), |line, (n, port)| line.replace(&format!("{{{n}}}"), port));
        let directory = TempDir::with_prefix("milena-environment-").unwrap();
        if let Some((variables, reason)) = line.split_once(" =! ") {
            let mut process = launch(variables, &directory);
            process.line_with(reason, TIMEOUT);
            assert!(!eventually("the broker to exit", TIMEOUT, || process.ended()).success(), "{line}");
            continue;
        }
        let (variables, port) = line.split_once(" => ").unwrap();
        let mut process = launch(variables, &directory);
        process.line_with("Kafka Server started", TIMEOUT);
        runtime.block_on(produce_and_consume(port));
        if variables.contains(" CREATE_TOPICS=") {
            process.line_with("created topic listed in create.topics", TIMEOUT);
            let admin = Admin::new([format!("localhost:{port}")], Options::default());
            let topic =
                runtime.block_on(admin.describe_topics(&["first".to_owned()])).unwrap().remove("first");
            assert_eq!(topic.unwrap().unwrap().partitions[1].index, PartitionIndex(1));
        }
        process.kill();
    }
    assert!(count >= 40, "{count} environments");
}
