//! A command whose work was not done names the cause and exits with 1, also where Kafka's tool exits with 0.

use milena_tests::{Flavor, TestBroker, eventually};

use super::{Shell, TIMEOUT};

/// Starts a broker with the topic `t`, which accepts only small records. Also returns the option with the broker's address.
fn start(settings: &[(&str, &str)]) -> (Shell, TestBroker, String) {
    let (shell, broker) = (Shell::new(), TestBroker::start_with(Flavor::Milena, settings).unwrap());
    let server = format!("--bootstrap-server {}", broker.bootstrap());
    shell.check(&format!("topic create t --partitions 1 -c max.message.bytes=200 {server}"), 0, "");
    (shell, broker, server)
}

#[test]
fn failed_work_exits_with_1() {
    let (shell, _broker, server) = start(&[]);
    shell.write("delete.json", r#"{"partitions": [{"topic": "t", "partition": 0, "offset": 7}]}"#);
    shell.write("move.json", r#"{"partitions": [{"topic": "t", "partition": 0, "replicas": [7]}]}"#);
    let produce = format!("kafka-console-producer {{b}} --topic t << {}", "x".repeat(300));
    let mut wrong = Vec::new();
    for (line, cause) in [
        (produce.as_str(), "record not delivered"),
        (
            "kafka-producer-perf-test {b} --topic t --num-records 1 --record-size 300 --throughput -1",
            "0 records sent",
        ),
        ("kafka-consumer-perf-test {b} --topic t --num-records 1 --timeout 1", "Exiting before consuming"),
        ("kafka-delete-records {b} --offset-json-file delete.json", "OffsetOutOfRangeException"),
        ("kafka-consumer-groups {b} --describe --group none", "Error: "),
        ("kafka-consumer-groups {b} --delete --group none", "could not be deleted"),
        ("kafka-consumer-groups {b} --delete-offsets --group none --topic t", "Error: "),
        ("kafka-consumer-groups {b} --reset-offsets --group g --topic none --to-latest --execute", "Error: "),
        ("kafka-consumer-groups --validate-regex (", "is invalid"),
        ("kafka-share-groups {b} --delete --group none", "is not a share group"),
        ("kafka-share-groups {b} --delete-offsets --group none --topic t", "Error: "),
        ("kafka-streams-groups {b} --delete --group none", "is not a streams group"),
        ("kafka-configs {b} --describe --topic none", "doesn't exist"),
        ("kafka-acls {b} --remove --topic t << n", "Are you sure"),
        ("kafka-reassign-partitions {b} --verify --reassignment-json-file move.json", "rather than 7"),
    ] {
        let printed = shell.run(&line.replace("{b}", &server));
        if printed.code != Some(1) || !(printed.out.contains(cause) || printed.err.contains(cause)) {
            wrong.push(format!("{line}: {printed:?}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn denied_part_of_a_description_fails_the_tool() {
    let (shell, _broker, server) = start(&[
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("allow.everyone.if.no.acl.found", "true"),
    ]);
    let allow = format!("kafka-acls {server} --add --allow-principal User:ANONYMOUS");
    shell.check(&format!("{allow} --operation Describe --topic t"), 0, "");
    eventually("the denial", TIMEOUT, || {
        (shell.run(&format!("topic config t {server}")).code == Some(1)).then_some(())
    });
    let printed = shell.check(&format!("kafka-topics {server} --describe --topic t"), 1, "");
    assert!(printed.contains("authorization failed"), "{printed}");

    shell.check(&format!("{allow} --operation ClusterAction --cluster"), 0, "");
    eventually("the denial", TIMEOUT, || {
        (shell.run(&format!("kafka-acls {server} --list")).code == Some(1)).then_some(())
    });
    shell.check(&format!("kafka-log-dirs {server} --describe"), 1, "authorization failed");
}

#[test]
fn string_above_the_limit_is_neither_stored_nor_returned_in_part() {
    let rules = ["DEFAULT"; 5_500].join(",");
    let (shell, mut broker, server) = start(&[("ssl.principal.mapping.rules", rules.as_str())]);
    let replicas = ["0:1"; 10_000].join(",");
    shell.write("long.properties", &format!("leader.replication.throttled.replicas={replicas}"));
    let configs = format!("kafka-configs {server}");
    let alter = format!("{configs} --alter --topic t --add-config-file long.properties");
    shell.check(&alter, 1, "a string of 39999 bytes exceeds");
    assert!(!shell.check(&format!("{configs} --describe --topic t"), 0, "").contains("throttled"));

    shell.check(&format!("{configs} --describe --broker 1 --all"), 1, "closed");
    eventually("the cause in the log", TIMEOUT, || {
        broker.process().lines().iter().any(|line| line.contains("a string of 43999 bytes")).then_some(())
    });
}
