//! Tests for loading the configuration from files, Docker Compose environments and overrides.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use milena_core::config::SecurityProtocol;
use milena_core::config::broker::server;
use milena_core::metadata::{MetadataLoader, ResourceType};
use milena_protocol::messages::metadata_records::ConfigRecord;
use milena_protocol::{NodeId, Offset};

use super::{Config, Listener, LiveProperties, Voters};

const COMPOSE: &[(&str, &str)] = &[
    ("CLUSTER_ID", "MkU3OEVBNTcwNTJENDM2Qk"),
    ("KAFKA_NODE_ID", "1"),
    ("KAFKA_PROCESS_ROLES", "broker,controller"),
    ("KAFKA_CONTROLLER_QUORUM_VOTERS", "1@kafka:29093"),
    ("KAFKA_LISTENERS", "PLAINTEXT://:19092,CONTROLLER://:29093,PLAINTEXT_HOST://:9092"),
    ("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://kafka:19092,PLAINTEXT_HOST://localhost:9092"),
    (
        "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP",
        "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT",
    ),
    ("KAFKA_CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
    ("KAFKA_INTER_BROKER_LISTENER_NAME", "PLAINTEXT"),
    ("KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR", "1"),
    ("KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR", "1"),
    ("KAFKA_LOG_DIRS", "/var/lib/kafka"),
    ("KAFKA_HEAP_OPTS", "-Xmx1g"),
    ("KAFKA_PORT", "tcp://10.0.0.1:9092"),
    ("PATH", "/usr/bin"),
];

fn load(overrides: &[&str], environment: &[(&str, &str)]) -> anyhow::Result<Config> {
    let overrides: Vec<String> = overrides.iter().map(|entry| (*entry).to_owned()).collect();
    Config::load(None, &overrides, environment.iter().map(|(name, value)| ((*name).into(), (*value).into())))
}

fn load_error(overrides: &[&str], environment: &[(&str, &str)]) -> String {
    format!("{:#}", load(overrides, environment).expect_err("the configuration must be rejected"))
}

fn listener(name: &str, port: u16, advertised: (&str, u16), is_controller: bool) -> Listener {
    Listener {
        name: name.into(),
        bind_host: String::new(),
        port,
        advertised_host: advertised.0.into(),
        advertised_port: advertised.1,
        is_controller,
        protocol: SecurityProtocol::Plaintext,
    }
}

#[test]
fn no_configuration_is_a_broker_on_localhost() {
    let config = load(&[], &[]).unwrap();
    assert_eq!(
        config.listeners,
        [
            listener("PLAINTEXT", 9092, ("localhost", 9092), false),
            listener("CONTROLLER", 9093, ("localhost", 9093), true)
        ]
        .map(|listener| Listener { bind_host: "localhost".into(), ..listener })
    );
    assert_eq!((config.node_id, config.voters), (NodeId(1), Voters::Dynamic { bootstrap: Vec::new() }));
    assert_eq!(config.log_dirs, [Path::new("./data")]);
    assert_eq!(config.cluster_id, None);
}

#[test]
fn a_compose_file_starts_unchanged() {
    let config = load(&[], COMPOSE).unwrap();
    assert_eq!(config.cluster_id.as_deref(), Some("MkU3OEVBNTcwNTJENDM2Qk"));
    assert_eq!(config.voters, Voters::Static(vec![(NodeId(1), "kafka".into(), 29093)]));
    assert_eq!(config.log_dirs, [Path::new("/var/lib/kafka")]);
    assert_eq!(config.listeners[0], listener("PLAINTEXT", 19092, ("kafka", 19092), false));
    assert_eq!(config.listeners[2], listener("PLAINTEXT_HOST", 9092, ("localhost", 9092), false));
    assert!(config.listeners[1].is_controller);
}

#[test]
fn a_file_is_read_and_overrides_win() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    write!(
        file,
        "# sample\nprocess.roles=broker,controller\nnode.id = 7\nlisteners=A://127.0.0.1:0,C://127.0.0.1:0\n\
         listener.security.protocol.map=A:PLAINTEXT,C:PLAINTEXT\ninter.broker.listener.name=A\n\
         controller.listener.names=C\ncontroller.quorum.bootstrap.servers=localhost:1\nlog.dirs=/a\n"
    )
    .unwrap();
    let mut config = Config::load(Some(file.path()), &["log.dirs=/b".into()], std::iter::empty()).unwrap();
    assert_eq!((config.node_id, config.log_dirs.as_slice()), (NodeId(7), &[PathBuf::from("/b")][..]));
    config.listeners[0].bound_to(4711);
    assert_eq!(
        (config.listeners[0].advertised_host.as_str(), config.listeners[0].advertised_port),
        ("127.0.0.1", 4711)
    );

    writeln!(file, "num.partitions=0").unwrap();
    let error = Config::load(Some(file.path()), &[], std::iter::empty())
        .expect_err("the configuration must be rejected");
    let expected =
        "num.partitions: Invalid value 0 for configuration num.partitions: Value must be at least 1";
    assert!(format!("{error:#}").ends_with(expected), "{error:#}");
}

/// Covers keys of Apache Kafka 3, keys of plugins, and metric reporters that are never loaded.
#[test]
fn unknown_keys_do_not_prevent_startup() {
    let foreign = [
        "zookeeper.connect=zk:2181",
        "inter.broker.protocol.version=3.9",
        "log.message.format.version=3.0",
        "confluent.metrics.reporter.bootstrap.servers=kafka:9092",
        "metric.reporters=io.confluent.metrics.reporter.ConfluentMetricsReporter",
        "no.such.key=1",
    ];
    let config = load(&foreign, &[]).unwrap();
    assert_eq!(config.node_id, NodeId(1));
}

#[test]
fn a_file_is_the_same_however_an_editor_saves_it() {
    let text = "process.roles=broker,controller\nnode.id=7\nlisteners=A://127.0.0.1:1,C://127.0.0.1:2\n\
                listener.security.protocol.map=A:PLAINTEXT,C:PLAINTEXT\ninter.broker.listener.name=A\n\
                controller.listener.names=C\nlog.dirs=/a,/b\nmetadata.log.dir=/b\nbroker.rack=r\ncluster.id=x\n\
                initial.controllers=7@h:2\nnum.partitions=3\n";
    let utf_16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
    let saved = [
        text.as_bytes().to_vec(),
        [b"\xef\xbb\xbf", text.as_bytes()].concat(),
        [b"\xff\xfe".to_vec(), utf_16(u16::to_le_bytes)].concat(),
        [b"\xfe\xff".to_vec(), utf_16(u16::to_be_bytes)].concat(),
        text.replace('\n', "\r\n").into_bytes(),
        text.replace('\n', "\r").into_bytes(),
        text.replace('\n', " \t \n").into_bytes(),
        text.replace('=', " = ").into_bytes(),
        text.trim_end().as_bytes().to_vec(),
    ];
    let read = |bytes: &Vec<u8>| {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), bytes).unwrap();
        format!("{:#?}", Config::load(Some(file.path()), &[], std::iter::empty()).unwrap())
    };
    let expected = read(&saved[0]);
    saved.iter().for_each(|bytes| assert_eq!(read(bytes), expected, "{:?}", String::from_utf8_lossy(bytes)));
}

#[test]
fn variables_of_every_image_are_supported_or_rejected() {
    let bitnami = [
        ("KAFKA_CFG_NODE_ID", "3"),
        ("KAFKA_CFG_PROCESS_ROLES", "controller,broker"),
        ("KAFKA_CFG_LISTENERS", "PLAINTEXT://:9092,CONTROLLER://:9093"),
        ("KAFKA_CFG_CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
        ("KAFKA_CFG_CONTROLLER_QUORUM_VOTERS", "3@kafka:9093"),
        ("KAFKA_CFG_ZOOKEEPER_CONNECT", "zk:2181"),
        ("KAFKA_KRAFT_CLUSTER_ID", "MkU3OEVBNTcwNTJENDM2Qk"),
    ];
    let config = load(&[], &bitnami).unwrap();
    assert_eq!((config.node_id, config.cluster_id.as_deref()), (NodeId(3), Some("MkU3OEVBNTcwNTJENDM2Qk")));
    let table: &[(&[(&str, &str)], &str)] = &[
        (
            &[("KAFKA_ZOOKEEPER_CONNECT", "zk:2181"), ("KAFKA_BROKER_ID", "2")],
            "KAFKA_CONTROLLER_QUORUM_VOTERS=1@HOST",
        ),
        (&[("KAFKA_NODEID", "3")], "write KAFKA_NODE_ID to set node.id"),
        (&[("MILENA_LOG_DIRS", "/data")], "write KAFKA_LOG_DIRS to set log.dirs"),
        (&[("log.dirs", "/data")], "write KAFKA_LOG_DIRS to set log.dirs"),
        (&[("KAFKA_LOG_DIRS", "/a"), ("KAFKA_CFG_LOG_DIRS", "/b")], "set the same key to different values"),
        (&[("KAFKA_CFG_LOG_RETENTION_HOURS", "0")], "Invalid value 0 for configuration log.retention.hours"),
    ];
    for (environment, message) in table {
        let error = load_error(&[], environment);
        assert!(error.contains(message), "{error}");
    }
    let foreign = [
        ("KAFKA_HEAP_OPTS", "-Xmx1g"),
        ("KAFKA_PORT", "tcp://10.0.0.1:9092"),
        ("KAFKA_BOOTSTRAP_SERVERS", "kafka:9092"),
        ("MILENA_SERVICE_HOST", "10.0.0.1"),
    ];
    assert_eq!(load(&[], &foreign).unwrap().node_id, NodeId(1));
    for variable in ["KAFKA_LOG_DIR", "KAFKA_LOG_DIRS", "KAFKA_CFG_LOG_DIR"] {
        assert_eq!(load(&[], &[(variable, "/data")]).unwrap().log_dirs, [Path::new("/data")], "{variable}");
    }
}

/// Covers public Compose files that rely on the image to derive some settings.
#[test]
fn missing_settings_are_derived_as_in_other_images() {
    let described = |environment: &[(&str, &str)]| {
        let config = load(&[], environment).unwrap();
        let text = |it: &Listener| {
            let controller = if it.is_controller { "*" } else { "" };
            let bound = format!("{controller}{}://{}:{}", it.name, it.bind_host, it.port);
            format!("{bound} -> {}:{}", it.advertised_host, it.advertised_port)
        };
        let listeners: Vec<String> = config.listeners.iter().map(text).collect();
        (config.node_id.0, listeners.join(", "))
    };
    let single = [
        ("KAFKA_BROKER_ID", "1"),
        ("KAFKA_ZOOKEEPER_CONNECT", "zookeeper:2181"),
        ("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://kafka:9092,OUTSIDE://localhost:29092"),
        ("KAFKA_LISTENER_SECURITY_PROTOCOL_MAP", "PLAINTEXT:PLAINTEXT,OUTSIDE:PLAINTEXT"),
    ];
    let controller = "*CONTROLLER://127.0.0.1:9093 -> 127.0.0.1:9093";
    let expected =
        format!("PLAINTEXT://:9092 -> kafka:9092, OUTSIDE://:29092 -> localhost:29092, {controller}");
    assert_eq!(described(&single), (1, expected));
    let host = [("KAFKA_ADVERTISED_HOST_NAME", "10.0.0.1"), ("KAFKA_CREATE_TOPICS", "a:3:1,b:1:1:compact")];
    assert_eq!(described(&host), (1, format!("PLAINTEXT://:9092 -> 10.0.0.1:9092, {controller}")));
    let topics = load(&[], &host).unwrap().create_topics;
    assert_eq!((topics.len(), topics[1].cleanup_policy.as_deref()), (2, Some("compact")));
    let port_in_use = [("KAFKA_BROKER_ID", "0"), ("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://kafka:9093")];
    let expected = "PLAINTEXT://:9093 -> kafka:9093, *CONTROLLER://127.0.0.1:29093 -> 127.0.0.1:29093";
    assert_eq!(described(&port_in_use), (0, expected.to_owned()));
    for (variables, directory) in [
        (&[("MILENA_DEFAULT_LOG_DIRS", "/a")][..], "/a"),
        (&[("MILENA_DEFAULT_LOG_DIRS", "/a"), ("KAFKA_LOG_DIRS", "/b")], "/b"),
        (&[("MILENA_DEFAULT_LOG_DIRS", "/a"), ("KAFKA_CFG_LOG_DIR", "/b")], "/b"),
    ] {
        assert_eq!(load(&[], variables).unwrap().log_dirs, [Path::new(directory)]);
    }
    for allows in ["true", "false"] {
        let access =
            [("KAFKA_AUTHORIZER_CLASS_NAME", "a.B"), ("KAFKA_ALLOW_EVERYONE_IF_NO_ACL_FOUND", allows)];
        assert!(load_error(&[], &access).contains("authorizer.class.name=a.B is not supported"));
    }
}

/// An older Milena version accepted these values as dynamic configs. Apache Kafka never did.
#[test]
fn stored_values_that_block_all_clients_are_ignored() {
    let mut loader = MetadataLoader::default();
    for (offset, (name, value)) in
        [("max.connections", "0"), ("log.roll.ms", "0"), ("num.io.threads", "4")].into_iter().enumerate()
    {
        let record = ConfigRecord {
            resource_type: ResourceType::Broker as i8,
            resource_name: "".into(),
            name: name.into(),
            value: Some(value.into()),
        };
        loader.replay(Offset(i64::try_from(offset).unwrap()), &record.into()).unwrap();
    }
    let config = load(&["max.connections=50"], &[]).unwrap();
    let live = LiveProperties::new(&config, loader.published()).current();
    assert_eq!((live.int(&server::MAX_CONNECTIONS), live.int(&server::NUM_IO_THREADS)), (50, 4));
}

#[test]
fn unsupported_or_invalid_settings_prevent_startup() {
    let table: &[(&[&str], &str)] = &[
        (
            &["authorizer.class.name=a.B", "super.users=User:a"],
            "authorizer.class.name=a.B is not supported because Milena cannot load Java classes: use \
             org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        ),
        (
            &["super.users=admin"],
            "--override super.users: expected a string in format principalType:principalName but got admin",
        ),
        (
            &["create.topic.policy.class.name=a.B"],
            "create.topic.policy.class.name=a.B is not built yet: remove this line",
        ),
        (
            &["log.dirs=/data,"],
            "--override log.dirs: Invalid value /data, for configuration log.dirs: An entry is empty, remove the comma \
             before or after it",
        ),
        (
            &["log.dirs=/data,/data/"],
            "Invalid value /data,/data/ for configuration log.dirs: /data and /data/ are one directory, remove one of them",
        ),
        (
            &["log.retention.ms=0"],
            "--override log.retention.ms: Invalid value 0 for configuration log.retention.ms: Value must be at least 1, or \
             -1 for no limit",
        ),
        (
            &["log.retention.hours=0"],
            "Invalid value 0 for configuration log.retention.hours: Value must be at least 1, or -1 for no limit",
        ),
        (
            &["controller.quorum.voters=2@b:1"],
            "If process.roles contains the 'controller' role, the node id 1 must be included in the set of voters \
             controller.quorum.voters=Set(2)",
        ),
        (
            &["num.partitions=0"],
            "--override num.partitions: Invalid value 0 for configuration num.partitions: Value must be at least 1",
        ),
        (
            &["inter.broker.listener.name=SSL"],
            "inter.broker.listener.name must be a listener name defined in advertised.listeners. The valid options based \
             on currently configured listeners are PLAINTEXT",
        ),
        (
            &["listeners=X://:1,CONTROLLER://:2", "listener.security.protocol.map=CONTROLLER:PLAINTEXT"],
            "Invalid value CONTROLLER:PLAINTEXT for configuration listener.security.protocol.map: listeners has X, and no \
             security protocol is defined for it in listener.security.protocol.map",
        ),
    ];
    for (overrides, message) in table {
        assert_eq!(load_error(overrides, &[]), *message);
    }
    let both = load(&["controller.quorum.bootstrap.servers=kafka:29093"], COMPOSE).unwrap();
    assert!(both.voters.is_static());
    assert!(load_error(&[], &[("KAFKA_CONTROLLER_QUORUM_VOTERS", "1@a:1")]).contains("process.roles"));
    let secured =
        load(&[], &[("KAFKA_SSL_KEYSTORE_FILENAME", "x"), ("KAFKA_SUPER_USERS", "User:a")]).unwrap();
    let location = secured.properties.text_for("PLAINTEXT", "ssl.keystore.location");
    assert_eq!((location, secured.access), (Some("/etc/kafka/secrets/x"), None));
}

#[test]
fn roles_are_validated_as_in_kafka() {
    const BROKER: &str = "process.roles=broker";
    const CONTROLLER: &str = "process.roles=controller";
    const VOTERS: &str = "controller.quorum.voters=1@a:1,2@b:2";
    let table: &[(&[&str], &str)] = &[
        (
            &[BROKER, "listeners=PLAINTEXT://:1"],
            "If using process.roles, either controller.quorum.bootstrap.servers must contain the set of bootstrap \
             controllers or controller.quorum.voters must contain a parseable set of controllers.",
        ),
        (
            &[BROKER, "listeners=PLAINTEXT://:1", VOTERS],
            "If process.roles contains just the 'broker' role, the node id 1 must not be included in the set of voters \
             controller.quorum.voters=Set(1, 2)",
        ),
        (
            &[BROKER, "node.id=3", VOTERS],
            "controller.listener.names must not contain a value appearing in the 'listeners' configuration when running \
             KRaft with just the broker role",
        ),
        (
            &[CONTROLLER, VOTERS, "inter.broker.listener.name=PLAINTEXT"],
            "The listeners config must only contain KRaft controller listeners from controller.listener.names when \
             process.roles=controller",
        ),
        (
            &[CONTROLLER, VOTERS, "listeners=CONTROLLER://:2", "inter.broker.listener.name=CONTROLLER"],
            "controller.listener.names must not contain an explicitly set inter.broker.listener.name configuration value \
             when process.roles=controller",
        ),
        (
            &["listeners=PLAINTEXT://:1"],
            "controller.listener.names must contain at least one value appearing in the 'listeners' configuration when \
             running the KRaft controller role",
        ),
        (
            &["listeners=PLAINTEXT://:1,CONTROLLER://:2", "controller.listener.names=CONTROLLER,OTHER"],
            "controller.listener.names must only contain values appearing in the 'listeners' configuration when running \
             the KRaft controller role",
        ),
        (
            &["listeners=CONTROLLER://:2"],
            "There must be at least one broker advertised listener. Perhaps all listeners appear in \
             controller.listener.names?",
        ),
        (&["controller.quorum.voters=1@0.0.0.0:1"], "Host string (0.0.0.0) is not routeable"),
        (
            &["controller.quorum.bootstrap.servers=nowhere"],
            "Failed to parse host and port from nowhere for the configuration controller.quorum.bootstrap.servers. Each \
             entry should be in the form \"{host}:{port}\"",
        ),
    ];
    for (overrides, message) in table {
        assert_eq!(load_error(overrides, &[]), *message, "{overrides:?}");
    }
}

#[test]
fn a_process_may_have_one_role() {
    let alone = ["process.roles=broker", "node.id=3", "listeners=PLAINTEXT://:1"];
    let config = load(&[&alone[..], &["controller.quorum.voters=1@a:1,2@b:2"]].concat(), &[]).unwrap();
    assert_eq!((config.roles.is_broker, config.roles.is_controller), (true, false));
    let controller =
        ["process.roles=controller", "listeners=CONTROLLER://:2", "inter.broker.listener.name=A"];
    let config =
        load(&[&controller[..], &["controller.quorum.bootstrap.servers=a:1,b:2"]].concat(), &[]).unwrap();
    assert_eq!((config.roles.is_broker, config.roles.is_controller), (false, true));
    let bootstrap = vec![("a".into(), 1), ("b".into(), 2)];
    assert_eq!(config.voters, Voters::Dynamic { bootstrap });
}

#[test]
fn controller_advertises_its_static_voter_address() {
    let config = load(&[], COMPOSE).unwrap();
    assert_eq!(config.controller_listener(), Some(&listener("CONTROLLER", 29093, ("kafka", 29093), true)));
}

mod kafka;
mod object_storage;
mod providers;
mod sasl;
mod sources;
#[path = "../../../../tests/reference/verdicts.rs"]
mod verdicts;
