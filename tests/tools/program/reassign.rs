//! Tests `kafka-reassign-partitions` in the cases where it differs from Kafka's tool.

use milena_tests::{Exchange as _, TestBroker, TestCluster, eventually, frame, request};
use serde_json::{Value, json};

use super::{Shell, TIMEOUT};

const PLAN: &str = r#"{"version":1,"partitions":[{"topic":"t","partition":0,"replicas":[1,2]}]}"#;

fn start(count: usize, replicas: &[i32]) -> (Shell, TestCluster, String) {
    let cluster = TestCluster::start(count, &[]).unwrap();
    let request = request::create_topics([request::assigned_topic("t", &[replicas], &[])], 60_000);
    assert_eq!(cluster.node(1).send(7, &request).unwrap().topics[0].error_code, 0);
    let tool = format!("kafka-reassign-partitions --bootstrap-server {}", cluster.node(1).bootstrap());
    (Shell::new(), cluster, tool)
}

#[test]
fn throttled_reassignment_replaces_a_dead_broker() {
    let (shell, mut cluster, tool) = start(3, &[1, 3]);
    cluster.stop(3);
    eventually("two brokers", TIMEOUT, || (cluster.node(1).brokers().ok()?.len() == 2).then_some(()));
    shell.write("plan.json", PLAN);
    let tool = format!("{tool} --reassignment-json-file plan.json");
    let printed = shell.check(&format!("{tool} --execute --throttle 50000"), 0, "Broker 3 is not running");
    assert!(printed.contains("limit was set to 50000"), "{printed}");
    eventually("the end of the reassignment", TIMEOUT, || {
        let printed = shell.run(&format!("{tool} --verify"));
        (printed.code == Some(0) && printed.out.contains("t-0 is completed")).then_some(())
    });
}

#[test]
fn spare_brace_after_the_json_causes_a_warning() {
    let (shell, _cluster, tool) = start(2, &[1]);
    for (text, arguments) in [
        (
            r#"{"version":1,"topics":[{"topic":"t"}]}"#,
            "--generate --broker-list 2 --topics-to-move-json-file",
        ),
        (PLAN, "--execute --reassignment-json-file"),
    ] {
        shell.write("file.json", &format!("{text}\n}}\n"));
        shell.check(&format!("{tool} {arguments} file.json"), 0, "after the first JSON value is ignored");
    }
}

/// The list of these replicas is longer than a config value may be.
#[test]
fn throttle_covers_thousands_of_partitions_also_with_a_closed_output() {
    const PARTITIONS: usize = 4_900;
    let (shell, broker) = (Shell::new(), TestBroker::start().unwrap());
    let server = format!("--bootstrap-server {}", broker.bootstrap());
    // On a busy machine, a debug build needs longer for these logs than the command waits.
    let count = i32::try_from(PARTITIONS).unwrap();
    let mut stream = frame::connect(&broker.bootstrap()).unwrap();
    stream.call(7, &request::create_topics([request::topic("t", count, 1, &[])], 10_000));
    eventually("the logs of all partitions", 6 * TIMEOUT, || {
        let listed = stream.call(12, &request::metadata("t", false)).topics.remove(0);
        (listed.partitions.len() == PARTITIONS).then_some(())
    });
    let moves = (0..PARTITIONS).map(|index| json!({"topic": "t", "partition": index, "replicas": [1]}));
    shell.write("plan.json", &json!({"partitions": Vec::from_iter(moves)}).to_string());
    let tool = format!("kafka-reassign-partitions {server} --reassignment-json-file plan.json");
    let throttled = || {
        let printed = shell.check(&format!("topic config t -o json {server}"), 0, "");
        let rows: Vec<Value> = serde_json::from_str(&printed).unwrap();
        let row = rows.iter().find(|row| row["key"] == "leader.replication.throttled.replicas").unwrap();
        row["value"].as_str().unwrap().to_owned()
    };
    let execute = format!("{tool} --execute --throttle 50000");
    shell.check(&execute, 0, "");
    let list = throttled();
    assert!(list == "*", "{} of {PARTITIONS} replicas are throttled", list.split(',').count());
    shell.check(&format!("{tool} --verify"), 0, "");
    assert_eq!(throttled(), "");
    let (reader, closed) = std::io::pipe().unwrap();
    drop(reader);
    assert!(shell.command(&execute).stdout(closed).status().unwrap().success());
    assert_eq!(throttled(), "*");
}
