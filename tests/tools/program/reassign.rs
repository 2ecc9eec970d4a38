//! Tests `kafka-reassign-partitions` in the cases where it differs from Kafka's tool.

use milena_tests::{TestCluster, eventually, request};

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
        shell.check(&format!("{tool} --verify"), 0, "").contains("t-0 is completed").then_some(())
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
