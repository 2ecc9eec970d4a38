//! Settings that depend on the role of a node or on the quorum.

use milena_protocol::ErrorCode;
use milena_protocol::messages::DescribeUserScramCredentialsRequest;
use milena_tests::{Flavor, Role, TestCluster, eventually, frame, request};

use crate::TIMEOUT;

fn await_line(cluster: &TestCluster, id: i32, part: &str) {
    eventually(part, TIMEOUT, || cluster.node(id).lines().into_iter().find(|line| line.contains(part)));
}

#[test]
fn controller_without_a_quorum_admits_only_nodes() {
    let mut cluster = TestCluster::start(2, &[]).unwrap();
    cluster.kill_all();
    let settings = [
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("allow.everyone.if.no.acl.found", "true"),
    ];
    let address = cluster.node(1).controller_address();
    let describe = || {
        let request = DescribeUserScramCredentialsRequest::default();
        Some(ErrorCode::from(
            frame::exchange(&mut frame::connect(&address).ok()?, 0, &request).ok()?.error_code,
        ))
    };
    cluster.configure(1, &settings).unwrap();
    cluster.launch(1).unwrap();
    assert_eq!(eventually("a response", TIMEOUT, describe), ErrorCode::ClusterAuthorizationFailed);
    cluster.configure(2, &settings).unwrap();
    cluster.launch(2).unwrap();
    eventually("a quorum", TIMEOUT, || describe().filter(|code| code.is_none()));
}

#[test]
fn controller_logs_a_fencing_by_session_expiry() {
    let nodes = [Role::Controller, Role::Broker].map(|role| (role, Flavor::Milena));
    let settings = [("broker.session.timeout.ms", "2000"), ("broker.heartbeat.interval.ms", "200")];
    let mut cluster = TestCluster::prepare(&nodes, &settings).unwrap();
    cluster.start_all().unwrap();
    cluster.node(2).process().unwrap().signal("STOP");
    await_line(&cluster, 1, "fencing a broker whose session has expired broker=2");
}

#[test]
fn protection_that_would_be_ignored_stops_the_start() {
    let keys =
        [("security.providers", "a.B"), ("ssl.trustmanager.algorithm", "Spiffe"), ("ssl.provider", "BCJSSE")];
    let options = [
        ("KAFKA_OPTS", "-Dcom.sun.net.ssl.checkRevocation=true"),
        ("JAVA_TOOL_OPTIONS", "-Djavax.net.ssl.trustStore=own.jks"),
        ("JDK_JAVA_OPTIONS", "@options"),
        ("KAFKA_HEAP_OPTS", "-Djava.security.properties=strict"),
    ];
    let settings = [&keys[..], &[("ssl.truststore.type", "PEM")]].concat();
    let mut cluster = TestCluster::prepare(&[(Role::Combined, Flavor::Milena)], &settings).unwrap();
    cluster.launch_with(1, &options).unwrap();
    eventually("the exit", TIMEOUT, || cluster.has_ended(1).then_some(()));
    keys.iter().for_each(|(key, value)| await_line(&cluster, 1, &format!("{key}={value} is not")));
    options.iter().for_each(|(name, _)| await_line(&cluster, 1, &format!("in {name} would be ignored")));
}

#[test]
fn start_warns_of_keys_without_an_effect_on_the_node() {
    let nodes = [Role::Controller, Role::Broker].map(|role| (role, Flavor::Milena));
    let settings = [("log.flush.interval.messages", "1"), ("delete.topic.enable", "false")];
    let mut cluster = TestCluster::prepare(&nodes, &settings).unwrap();
    cluster.start_all().unwrap();
    for ((key, _), (other, reader)) in settings.into_iter().zip([(1, 2), (2, 1)]) {
        await_line(&cluster, other, &format!("{key} has no effect on this node"));
        assert!(!cluster.node(reader).lines().iter().any(|line| line.contains(key)));
    }
}

const JAAS_KEY: &str = "listener.name.controller.plain.sasl.jaas.config";

fn jaas(password: &str) -> String {
    let module = "org.apache.kafka.common.security.plain.PlainLoginModule";
    format!("{module} required username=n password=p user_n=p user_alice={password};")
}

fn start_with_old_password(count: usize) -> TestCluster {
    let settings = [
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
        ),
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("sasl.mechanism.controller.protocol", "PLAIN"),
        (JAAS_KEY, &jaas("old")),
    ];
    TestCluster::start(count, &settings).unwrap()
}

fn set_jaas_of_first_node(cluster: &TestCluster, value: &str) {
    let change = request::set_config(4, "1", JAAS_KEY, value);
    let send = |id| {
        let mut stream = frame::connect_as(&cluster.node(id).controller_address(), "n", "p").ok()?;
        frame::exchange(&mut stream, 1, &change).ok().filter(|it| it.responses[0].error_code == 0)
    };
    eventually("the change", TIMEOUT, || (1..=3).find_map(send));
}

#[test]
fn invalid_dynamic_config_of_a_listener_stops_the_start_until_it_is_ignored() {
    let mut cluster = start_with_old_password(3);
    cluster.kill(1);
    set_jaas_of_first_node(&cluster, jaas("new").trim_end_matches(';'));
    cluster.launch(1).unwrap();
    await_line(&cluster, 1, "start once with --ignore-invalid-listener-configs");
    eventually("the exit", TIMEOUT, || cluster.has_ended(1).then_some(()));
    cluster.kill(1);
    cluster.launch_with(1, &[("MILENA_IGNORE_INVALID_LISTENER_CONFIGS", "true")]).unwrap();
    await_line(&cluster, 1, "restart without this option");
    cluster.await_all();
    set_jaas_of_first_node(&cluster, &jaas("new"));
    let address = cluster.node(1).controller_address();
    eventually("the change", TIMEOUT, || frame::connect_as(&address, "alice", "new").ok());
    cluster.stop(1);
    cluster.restart(1).unwrap();
}

#[test]
fn session_with_a_password_that_the_quorum_has_replaced_is_closed() {
    let mut cluster = start_with_old_password(3);
    let address = cluster.node(1).controller_address();
    let login = |password| frame::connect_as(&address, "alice", password).ok();
    cluster.kill(1);
    set_jaas_of_first_node(&cluster, &jaas("new"));
    cluster.kill_all();
    cluster.launch(1).unwrap();
    let mut early = eventually("the restart", TIMEOUT, || login("old"));
    cluster.launch(2).unwrap();
    cluster.launch(3).unwrap();
    let request = DescribeUserScramCredentialsRequest::default();
    eventually("the end of the session", TIMEOUT, || frame::exchange(&mut early, 0, &request).err());
    assert!(login("old").is_none() && login("new").is_some());
}

#[test]
fn controller_without_a_quorum_rejects_a_replaced_password() {
    let mut cluster = start_with_old_password(2);
    let address = cluster.node(1).controller_address();
    let login = |password| frame::connect_as(&address, "alice", password).ok();
    let mut stream = frame::connect(&cluster.node(1).bootstrap()).unwrap();
    frame::exchange(&mut stream, 1, &request::set_config(4, "1", JAAS_KEY, &jaas("new"))).unwrap();
    eventually("the change", TIMEOUT, || login("new"));
    cluster.stop(1);
    cluster.kill(2);
    cluster.launch(1).unwrap();
    eventually("the restart", TIMEOUT, || {
        assert!(login("old").is_none());
        login("new")
    });
}

#[test]
fn config_of_a_stopped_broker_is_changed_through_the_controllers() {
    let nodes = [Role::Controller, Role::Broker].map(|role| (role, Flavor::Milena));
    let mut cluster = TestCluster::prepare(&nodes, &[]).unwrap();
    cluster.start_all().unwrap();
    cluster.kill(2);
    let output = std::process::Command::new(milena_tests::paths::binary("milena"))
        .args(
            "kafka-configs --alter --broker 2 --add-config max.connections=77 --bootstrap-controller"
                .split(' '),
        )
        .arg(cluster.node(1).controller_address())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    cluster.restart(2).unwrap();
    let described =
        cluster.node(2).send(4, &request::describe_config(4, "2", Some("max.connections"))).unwrap();
    assert_eq!(described.results[0].configs[0].value.as_deref(), Some("77"));
}
