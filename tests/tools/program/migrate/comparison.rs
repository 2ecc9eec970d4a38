//! Tests that `milena migrate check` compares the running node with its next start.

use std::ffi::OsString;

use milena_core::config::effect::{self, Effect};
use milena_core::config::{Key, Valid, broker};
use milena_tests::{java, paths};

use super::*;

impl Findings {
    fn differences(&self) -> BTreeSet<&str> {
        let different = self.0.iter().filter(|it| it.code.ends_with("-difference"));
        different.filter_map(|it| it.subject.rsplit(' ').next()).collect()
    }

    /// Returns the lines that the remedies ask for.
    fn lines(&self) -> String {
        let lines = self.0.iter().filter_map(|it| it.remedy.split_once("Put this line in the file: "));
        lines.flat_map(|(_, line)| [line, "\n"]).collect()
    }
}

/// Checks the file of a node with further lines.
fn check(cluster: &TestCluster, id: i32, lines: &str, arguments: &str) -> Findings {
    let (shell, file) = (Shell::new(), cluster.node(id).dir().join("server.properties"));
    shell.write("node.properties", &(fs::read_to_string(file).unwrap() + lines));
    Findings::of(&shell, format!("{} --config node.properties {arguments}", cluster.bootstrap()).trim())
}

fn add_overrides(cluster: &mut TestCluster, id: i32, overrides: &[&str]) {
    let script = format!("exec \"$@\" --override {}", overrides.join(" --override "));
    let mut line = Vec::from(["sh", "-c", &script, "sh"].map(OsString::from));
    if cluster.node(id).flavor() == Flavor::Kafka {
        let mut java = java::java();
        java.arg("kafka.Kafka");
        line.extend([java.get_program()].into_iter().chain(java.get_args()).map(OsString::from));
    } else {
        line.push(paths::binary("milena-broker").into());
    }
    cluster.set_command_line(id, line);
}

fn other_value(key: &Key, file: &str) -> Option<&'static str> {
    let words = match key.valid {
        Valid::OneOf(it) | Valid::OneOfIgnoringCase(it) | Valid::Entries(it) | Valid::SomeEntries(it) => it,
        _ => &["77777777", "33333", "7777", "777", "7", "3", "0.7", "true", "false"],
    };
    let current = file.lines().find_map(|it| it.strip_prefix(key.name)?.strip_prefix('=')).or(key.default);
    words.iter().copied().find(|word| key.parse(word).is_ok() && Some(*word) != current)
}

#[test]
fn every_key_with_an_effect_is_compared() {
    let cluster = TestCluster::start(1, &[]).unwrap();
    let unchanged = check(&cluster, 1, "", "");
    assert_eq!(
        Vec::from_iter(unchanged.0.iter().map(|it| &it.code).filter(|code| *code != "changed-default")),
        ["no-spare-replica", "point-of-no-return"]
    );

    let file = fs::read_to_string(cluster.node(1).dir().join("server.properties")).unwrap();
    // The ids select the node, and `log.dirs` replaces `log.dir`.
    let keys = Vec::from_iter(broker::keys().filter(|key| {
        effect::for_broker_key(key) == Effect::Supported
            && !["node.id", "broker.id", "log.dir"].contains(&key.name)
    }));
    let lines = keys.iter().flat_map(|key| [key.name, "=", other_value(key, &file).expect(key.name), "\n"]);
    let found = check(&cluster, 1, &lines.collect::<String>(), "");
    let names = BTreeSet::from_iter(keys.iter().map(|key| key.name));
    assert_eq!(&names ^ &found.differences(), BTreeSet::new());
    // The cluster has a dynamic `min.insync.replicas`.
    for name in names.into_iter().filter(|it| !broker::tier::is_own_key(it) && *it != "min.insync.replicas") {
        found.assert_has("config-difference", name);
    }
}

#[test]
fn overrides_of_apache_kafka_block_until_the_next_start_has_them() {
    let mut cluster = TestCluster::prepare(&[(Role::Combined, Flavor::Kafka)], &[]).unwrap();
    let authorizer = format!("{}={}", AUTHORIZER.0, AUTHORIZER.1);
    add_overrides(&mut cluster, 1, &["log.retention.hours=-1", &authorizer, "super.users=User:ANONYMOUS"]);
    cluster.start_all().unwrap();

    let found = check(&cluster, 1, "", "");
    assert_eq!(found.blockers(), ["config-difference"].into());
    assert_eq!(found.differences(), [AUTHORIZER.0, "log.retention.hours", "super.users"].into());
    let corrected = check(&cluster, 1, &found.lines(), "--override super.users=User:ANONYMOUS");
    assert!(corrected.blockers().is_empty() && corrected.differences().is_empty(), "{corrected:#?}");
    corrected.assert_has("hidden-value", "super.users");
    let other = check(&cluster, 1, &(found.lines() + "super.users=User:hunter2\ntopic.names=a\n"), "");
    assert_eq!(other.differences(), ["super.users", "topic.names"].into());
}

#[test]
fn variable_counts_only_for_milena() {
    let (shell, cluster) = (Shell::new(), TestCluster::start(1, &[("ssl.key.password", "a")]).unwrap());
    let file = cluster.node(1).dir().join("server.properties");
    for (target, code) in [("milena", 1), ("kafka", 0)] {
        let line =
            format!("migrate check -b {} --to {target} --config {}", cluster.bootstrap(), file.display());
        let variables = [("KAFKA_LOG_RETENTION_MS", "5"), ("KAFKA_SSL_KEY_PASSWORD", "hunter2")];
        let output = shell.command(&line).envs(variables).output().unwrap();
        let printed = String::from_utf8(output.stdout).unwrap();
        assert_eq!(output.status.code(), Some(code), "{printed}");
        assert_eq!(variables.map(|(name, _)| printed.contains(name)), [code == 1; 2], "{printed}");
        assert!(!printed.contains("hunter2"), "{printed}");
    }
}

#[test]
fn hidden_value_is_compared_with_the_process_of_the_node() {
    let mut cluster =
        TestCluster::prepare(&[(Role::Combined, Flavor::Milena)], &[("super.users", "User:a")]).unwrap();
    cluster.launch_with(1, &[("KAFKA_SUPER_USERS", "User:hunter2")]).unwrap();
    cluster.await_all();
    check(&cluster, 1, "", "--to kafka").assert_has("config-difference", "super.users");
    check(&cluster, 1, "log.dirs=unlocked\n", "--to kafka").assert_has("not-compared", "super.users");
}

#[test]
fn file_and_variables_of_the_process_are_the_running_side() {
    let provider = "org.apache.kafka.common.config.provider.EnvVarConfigProvider";
    let keys = [
        AUTHORIZER,
        ("config.providers", "env"),
        ("config.providers.env.class", provider),
        ("ssl.key.password", "${env:PATH}"),
        ("ssl.keystore.password", "a"),
    ];
    let mut cluster = TestCluster::prepare(&[(Role::Combined, Flavor::Milena)], &keys).unwrap();
    let variables = [
        ("KAFKA_SUPER_USERS", "User:ANONYMOUS"),
        ("KAFKA_TOPIC_NAMES", ".*"),
        ("KAFKA_OPTS", "-Djavax.net.ssl.trustStore=NONE"),
        ("PATH", "/bin:/usr/bin:/other"),
    ];
    cluster.launch_with(1, &variables).unwrap();
    cluster.await_all();
    let added = "allow.everyone.if.no.acl.found";
    assert_eq!(
        check(&cluster, 1, &format!("ssl.keystore.password=hunter2\n{added}=true\n"), "").differences(),
        [added, "javax.net.ssl.trustStore", "ssl.key.password", "ssl.keystore.password", "super.users"]
            .into()
    );
    check(&cluster, 1, "", "--to kafka").assert_has("milena-only", "topic.names");
    let unseen = check(&cluster, 1, "log.dirs=unlocked\n", "--to kafka");
    ["super.users", "directory", "trustStore"].iter().for_each(|it| unseen.assert_has("not-compared", it));
}

#[test]
fn controller_is_compared_and_a_stopped_node_blocks() {
    let nodes = [Role::Controller, Role::Broker, Role::Broker].map(|role| (role, Flavor::Milena));
    let mut cluster = TestCluster::prepare(&nodes, &[]).unwrap();
    add_overrides(&mut cluster, 1, &["delete.topic.enable=false"]);
    cluster.start_all().unwrap();
    assert_eq!(check(&cluster, 1, "", "").lines(), "delete.topic.enable=false\n");
    check(&cluster, 2, "log.retention.hours=abc\n", "--to kafka")
        .assert_has("config-difference", "log.retention.hours");
    cluster.stop(3);
    assert!(check(&cluster, 3, "", "").blockers().contains("not-compared"));
}

#[test]
fn start_without_an_authorizer_stops_for_acls_that_it_has_not_applied_yet() {
    let mut cluster = TestCluster::start(2, &[AUTHORIZER, ("super.users", "User:ANONYMOUS")]).unwrap();
    Shell::new().check(
        &format!("acl create alice --operation read --topic t -b {}", cluster.bootstrap()),
        0,
        "",
    );
    cluster.kill(1);
    cluster.configure(1, &[(AUTHORIZER.0, "")]).unwrap();
    cluster.launch(1).unwrap();
    eventually("the exit", TIMEOUT, || cluster.has_ended(1).then_some(()));
    eventually("the reason", TIMEOUT, || {
        cluster.node(1).lines().into_iter().find(|it| it.contains("allow.unenforced.acls=true"))
    });
}
