//! Tests wrong settings of a mirror, and that the source's password is never shown or stored.

use std::fs;
use std::path::{Path, PathBuf};

use milena_client::admin::ConfigResource;
use milena_protocol::messages::DescribeConfigsRequest;
use milena_protocol::messages::describe_configs::DescribeConfigsResource;
use milena_tests::ports::free_port;
use milena_tests::{Flavor, eventually, request};

use super::data::{append, configs};
use super::pair::Pair;
use super::{PARTITION, TOPIC, assert_contains};
use crate::TIMEOUT;

/// Every password that the target receives contains this text.
const PASSWORD: &str = "k7-source-Zq9";
const MODULE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";

#[test]
fn wrong_address_or_pattern_creates_no_mirror() {
    let pair = Pair::start();
    let (source, closed) = (pair.source.bootstrap(), format!("127.0.0.1:{}", free_port().unwrap()));
    let check = |arguments: &[&str], expected: &str| {
        assert_contains(&pair.run_failing("create", arguments), expected);
        await_no_mirror(&pair);
    };
    check(&["--source", &closed], &format!("cannot connect to {closed}"));
    check(&["--source", &pair.source.node(1).controller_address()], "controller listener");
    check(&["--source", &source, "--topics", "orders("], "regular expression");
    check(&["--source", &source, "--groups", "[a"], "regular expression");
    check(&["--source", &source, "--topics", "order"], "matches no topic");
}

#[test]
fn wrong_password_is_reported_and_no_password_is_shown() {
    let (mut pair, address) = start_with_sasl();
    let file = config_dir(&pair).join("source.properties");
    let arguments = ["--source", address.as_str(), "--source-config", file.to_str().unwrap()];
    let write_password = |password: &str| write_config(&file, &address, password);
    let mut shown = Vec::new();
    for (prefix, expected) in
        [("wrong-", "check the user name and password"), ("malformed\" ", "sasl.jaas.config")]
    {
        write_password(&format!("{prefix}{PASSWORD}"));
        let output = pair.run_failing("create", &arguments);
        assert_contains(&output, expected);
        await_no_mirror(&pair);
        shown.push(output);
    }

    write_password(PASSWORD);
    shown.push(pair.run("create", &arguments));
    append(&pair.source, PARTITION, 0..3);
    pair.await_copy(PARTITION);
    let log = pair.target.node(1).dir().join("data/__cluster_metadata-0/00000000000000000000.log");
    let log = String::from_utf8_lossy(&fs::read(log).unwrap()).into_owned();
    assert!(log.contains(&address) && !log.contains(PASSWORD), "the metadata log has the password");
    shown.push(configs_with_synonyms(&pair));

    set_source_password(&mut pair, "changed");
    pair.source.stop(1);
    pair.source.restart(1).unwrap();
    pair.await_row(PARTITION, |row| row.error.as_ref().is_some_and(|error| error.contains("authentication")));
    for format in [&[][..], &["-o", "json"][..]] {
        let output = pair.command("describe", format).output().unwrap();
        shown.extend([output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap()));
    }
    write_password("changed");
    append(&pair.source, PARTITION, 3..4);
    pair.await_copy(PARTITION);
    shown.push(pair.target.node(1).page("/metrics").unwrap().1);
    pair.target.stop(1);
    shown.extend(pair.target.node(1).lines());
    assert_eq!(shown.iter().find(|text| text.contains(PASSWORD)), None);
}

#[test]
fn file_is_used_only_in_its_directory_and_for_its_own_source() {
    let (pair, address) = start_with_sasl();
    let (dir, other) = (config_dir(&pair), pair.source.bootstrap());
    let outside = pair.target.node(1).dir().join("outside.properties");
    write_config(&dir.join("source.properties"), &address, PASSWORD);
    write_config(&outside, &address, PASSWORD);
    for (source, file, expected) in [
        (&address, outside.to_str().unwrap(), "must be directly in mirror.config.dir"),
        (&address, "../outside.properties", "must be directly in mirror.config.dir"),
        (&address, "missing.properties", "does not exist on the broker"),
        (&other, "source.properties", "its bootstrap.servers must list"),
    ] {
        let output =
            pair.command("create", &["--source", source.as_str(), "--source-config", file]).output().unwrap();
        assert_contains(&String::from_utf8_lossy(&output.stderr), expected);
        await_no_mirror(&pair);
    }
}

fn config_dir(pair: &Pair) -> PathBuf {
    pair.target.node(1).dir().join("mirrors")
}

fn write_config(file: &Path, address: &str, password: &str) {
    let entry = format!("{MODULE} username=\"mirror\" password=\"{password}\";");
    let text = format!(
        "bootstrap.servers={address}\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config={entry}\n"
    );
    fs::write(file, text).unwrap();
}

#[test]
fn topic_keeps_its_mirror_keys_until_every_replica_has_deleted_the_copied_records() {
    let settings = [("log.retention.check.interval.ms", "100"), ("log.initial.task.delay.ms", "0")];
    let mut pair = Pair::prepare(Flavor::Milena, 3, &settings).launch();
    append(&pair.source, PARTITION, 0..3);
    pair.create(&[]);
    pair.await_copy(PARTITION);
    pair.run("failover", &[]);
    pair.run("delete", &[]);
    let await_rejection = |pair: &Pair, cause: &str| {
        eventually(cause, TIMEOUT, || {
            alter(pair, "mirror.name", None).unwrap_err().contains(cause).then_some(())
        });
    };
    await_rejection(&pair, "may still have copied records");

    pair.target.stop(3);
    eventually("a short retention", TIMEOUT, || alter(&pair, "retention.ms", Some("1")).ok());
    await_rejection(&pair, "broker 3");
    pair.target.restart(3).unwrap();
    eventually("the deletion of mirror.name", TIMEOUT, || alter(&pair, "mirror.name", None).ok());
}

/// Sets or deletes a key of the copied topic.
fn alter(pair: &Pair, key: &str, value: Option<&str>) -> Result<(), String> {
    let request = request::alter_configs((2, TOPIC), value.is_none().into(), &[(key, value)]);
    let result =
        pair.target.node(1).send(1, &request).map_err(|error| error.to_string())?.responses.remove(0);
    if result.error_code == 0 { Ok(()) } else { Err(format!("{result:?}")) }
}

pub(super) fn await_no_mirror(pair: &Pair) {
    eventually("a configuration without mirror keys", TIMEOUT, || {
        let stored = configs(&pair.target, ConfigResource::all_brokers());
        stored.keys().all(|key| !key.starts_with("mirror.")).then_some(())
    });
}

/// Starts a target with debug logging and a source with a SASL listener. Also returns the address of that listener.
fn start_with_sasl() -> (Pair, String) {
    let mut pair = Pair::prepare(Flavor::Milena, 1, &[]);
    let address = format!("127.0.0.1:{}", free_port().unwrap());
    let advertised = format!("PLAINTEXT://{},USERS://{address}", pair.source.bootstrap());
    let listeners = format!("{advertised},CONTROLLER://{}", pair.source.node(1).controller_address());
    let settings = [
        ("listeners", listeners.as_str()),
        ("advertised.listeners", advertised.as_str()),
        ("listener.security.protocol.map", "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,USERS:SASL_PLAINTEXT"),
        ("sasl.enabled.mechanisms", "PLAIN"),
    ];
    pair.source.configure(1, &settings).unwrap();
    set_source_password(&mut pair, PASSWORD);
    let dir = config_dir(&pair);
    fs::create_dir_all(&dir).unwrap();
    pair.target.configure(1, &[("mirror.config.dir", dir.to_str().unwrap())]).unwrap();
    pair.target.launch_with(1, &[("RUST_LOG", "debug")]).unwrap();
    (pair.launch(), address)
}

/// The password applies from the source's next start.
fn set_source_password(pair: &mut Pair, password: &str) {
    let entry = format!("{MODULE} user_mirror=\"{password}\";");
    pair.source.configure(1, &[("listener.name.users.plain.sasl.jaas.config", entry.as_str())]).unwrap();
}

/// Returns the target's DescribeConfigs response for all brokers, its one broker and the topic, as text.
fn configs_with_synonyms(pair: &Pair) -> String {
    let resources = [(4, ""), (4, "1"), (2, TOPIC)].map(|(resource_type, name)| DescribeConfigsResource {
        resource_type,
        resource_name: name.into(),
        configuration_keys: None,
    });
    let request = DescribeConfigsRequest {
        resources: resources.into(),
        include_synonyms: true,
        include_documentation: true,
    };
    let response = pair.target.node(1).send(4, &request).unwrap();
    assert!(response.results.iter().all(|result| result.error_code == 0), "{response:?}");
    format!("{response:?}")
}

#[test]
fn other_users_cannot_read_the_metadata_log() {
    use std::os::unix::fs::PermissionsExt as _;

    let cluster = milena_tests::TestCluster::start(1, &[]).unwrap();
    let dir = cluster.node(1).dir().join("data/__cluster_metadata-0");
    for path in [dir.join("00000000000000000000.log"), dir] {
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o007, 0, "{path:?}");
    }
}
