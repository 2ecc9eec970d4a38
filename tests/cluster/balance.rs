//! Tests the controller's moves under load. The results are taken from Kafka's metadata and from the records.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use milena_client::{Producer, ProducerOptions, ProducerRecord};
use milena_core::balance::messages::{BalanceRequest, BalanceResponse};
use milena_protocol::messages::describe_log_dirs::DescribeLogDirsRequest;
use milena_protocol::{ErrorCode, PartitionIndex};
use milena_tests::{Flavor, ObjectStorage, Role, TestCluster, client, eventually, manual, paths, request};

use crate::TIMEOUT;
use crate::requests::create;

mod slow;

const PAGE: &str = "operations/scaling.md";
const FOUR: [Role; 4] = [Role::Combined, Role::Combined, Role::Combined, Role::Broker];

fn start(cluster: &mut TestCluster, ids: impl Iterator<Item = i32>) {
    ids.for_each(|id| cluster.launch(id).unwrap());
    cluster.await_all();
}

/// Runs commands as the manual writes them, in which `a:9092` is the first node. Returns their output.
fn run(cluster: &TestCluster, commands: &str) -> String {
    let milena = format!("timeout {} {}", TIMEOUT.as_secs() * 2, paths::binary("milena").display());
    let (first, prelude) = (cluster.node(1).bootstrap(), format!("milena() {{ {milena} \"$@\"; }}"));
    let commands = commands.replace("a:9092", &first).replace("kafka-cluster", "milena kafka-cluster");
    let mut shell = Command::new("bash");
    let output = shell
        .args(["-euc", &format!("{prelude}\n{commands}")])
        .env("MILENA_BROKERS", first)
        .output()
        .unwrap();
    assert!(output.status.success(), "{commands}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn report(cluster: &TestCluster) -> BalanceResponse {
    cluster.node(1).send(0, &BalanceRequest::default()).unwrap()
}

/// Returns the in-sync replicas and the leaders that each node has in `topic`.
fn counts(cluster: &TestCluster, topic: &str) -> Vec<(usize, usize)> {
    let partitions = cluster.node(1).metadata(&[topic]).unwrap().topics.remove(0).partitions;
    let count = |id| {
        let replicas = partitions.iter().filter(|it| it.isr_nodes.contains(&id)).count();
        (replicas, partitions.iter().filter(|it| it.leader_id == id).count())
    };
    cluster.nodes().iter().map(|node| count(node.id())).collect()
}

fn stored_bytes(cluster: &TestCluster, id: i32) -> i64 {
    let dirs = cluster.node(id).send(4, &DescribeLogDirsRequest { topics: None }).unwrap().results;
    dirs.iter().flat_map(|dir| &dir.topics).flat_map(|it| &it.partitions).map(|it| it.partition_size).sum()
}

/// A producer with default settings, which writes numbered records to `partitions` in turn, one at a time.
struct Writer {
    stopping: Arc<AtomicBool>,
    thread: std::thread::JoinHandle<Vec<Duration>>,
}

impl Writer {
    fn start(
        cluster: &TestCluster,
        topic: &'static str,
        partitions: i32,
        bytes: usize,
        pause: Duration,
    ) -> Self {
        let (stopping, admin) = (Arc::new(AtomicBool::new(false)), Arc::new(cluster.admin()));
        let is_stopping = stopping.clone();
        let write = async move {
            let options = ProducerOptions { linger: Duration::ZERO, ..ProducerOptions::default() };
            let (producer, mut latencies) = (Producer::new(admin, options), Vec::new());
            for number in
                (0..).take_while(|number| *number < partitions || !is_stopping.load(Ordering::Relaxed))
            {
                let record = client::record(topic, format!("{number:09}{}", "x".repeat(bytes)));
                let record =
                    ProducerRecord { partition: Some(PartitionIndex(number % partitions)), ..record };
                let sent_at = Instant::now();
                producer.send(record).await.unwrap().outcome().await.unwrap();
                latencies.push(sent_at.elapsed());
                // This only sets the rate of the load.
                tokio::time::sleep(pause).await;
            }
            latencies
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        Self { stopping, thread: std::thread::spawn(move || runtime.block_on(write)) }
    }

    /// Returns the latency of each record. Fails if a send has failed.
    fn stop(self) -> Vec<Duration> {
        self.stopping.store(true, Ordering::Relaxed);
        self.thread.join().unwrap()
    }
}

/// Runs `steps` under load, and checks that the topic then has each record once, in order.
fn under_load(
    cluster: &mut TestCluster,
    topic: &'static str,
    partitions: i32,
    steps: impl FnOnce(&mut TestCluster),
) {
    let writer = Writer::start(cluster, topic, partitions, 100, Duration::from_millis(5));
    steps(cluster);
    let sent = writer.stop().len();
    for index in 0..partitions {
        let number = |value: &[u8]| str::from_utf8(&value[..9]).unwrap().parse::<usize>().unwrap();
        let records = cluster.read_committed((topic, index)).unwrap();
        let numbers = Vec::from_iter(records.iter().map(|it| number(it.value.as_deref().unwrap())));
        assert_eq!(numbers, Vec::from_iter((index as usize..sent).step_by(partitions as usize)));
    }
}

#[test]
fn fourth_node_gets_its_share_and_leaves_by_the_manual() {
    let [add] = manual::blocks(PAGE, "Add a node without Kubernetes");
    let [drain, unregister] = manual::blocks(PAGE, "Remove a node without Kubernetes");
    let mut cluster = TestCluster::prepare_growing(3, &FOUR, &[]).unwrap();
    start(&mut cluster, 1..=3);
    assert_eq!(create(cluster.node(1), "orders", 12, 3), ErrorCode::None);
    assert_eq!(create(cluster.node(1), "single", 12, 1), ErrorCode::None);
    let scale = |cluster: &mut TestCluster| {
        start(cluster, 4..=4);
        assert_eq!(counts(cluster, "orders")[3], (0, 0));
        assert!(run(cluster, &add).contains(" replicas "), "the dry run names no reason");
        assert_eq!(
            (counts(cluster, "orders"), counts(cluster, "single")),
            (vec![(9, 3); 4], vec![(3, 3); 4])
        );
        run(cluster, &drain);
        assert_eq!(counts(cluster, "orders"), [(12, 4), (12, 4), (12, 4), (0, 0)]);
        cluster.stop(4);
        run(cluster, &unregister);
        eventually("the end of the drain", TIMEOUT, || {
            Some(report(cluster)).filter(|it| &*it.state == "even" && it.drain.is_empty())
        });
    };
    under_load(&mut cluster, "orders", 12, |cluster| under_load(cluster, "single", 12, scale));
    assert!(
        !run(&cluster, "milena kafka-configs --bootstrap-server a:9092 --describe --entity-type topics")
            .contains("throttled")
    );
}

#[test]
fn throttled_move_delays_no_write_and_follows_a_new_rate_and_a_new_controller() {
    let mut cluster = TestCluster::prepare_growing(3, &FOUR, &[("min.insync.replicas", "2")]).unwrap();
    start(&mut cluster, 1..=4);
    let topics = [request::assigned_topic("single", &[&[4]], &[]), request::topic("other", 1, 3, &[])];
    cluster.node(1).send(7, &request::create_topics(topics, 30_000)).unwrap();
    (0..40).for_each(|_| _ = cluster.append(("single", 0), &["x".repeat(500_000)]));
    run(&cluster, "milena balance rate 1Ki; milena balance drain 4");
    let replicas = |cluster: &TestCluster| {
        cluster.node(4).metadata(&["single"]).unwrap().topics.remove(0).partitions.remove(0).replica_nodes
    };
    eventually("the start of the move", TIMEOUT, || (replicas(&cluster).len() == 2).then_some(()));
    let write = |cluster: &TestCluster| cluster.node(4).append(("single", 0), &["y".to_owned()]).unwrap();
    assert_eq!(write(&cluster), Ok(40));
    let controller = cluster.controller(&[]);
    cluster.kill(controller);
    cluster.restart(controller).unwrap();
    assert_eq!((write(&cluster), replicas(&cluster).len()), (Ok(41), 2));
    run(&cluster, "milena balance rate default --wait");
    assert_eq!(counts(&cluster, "single")[3], (0, 0));
    assert_eq!(cluster.read_committed(("single", 0)).unwrap().len(), 42);
}

#[test]
fn impossible_requests_change_nothing_and_drains_add_up() {
    let cluster = TestCluster::start(3, &[]).unwrap();
    assert_eq!(create(cluster.node(1), "orders", 3, 3), ErrorCode::None);
    let rejected = |command| run(&cluster, &format!("! milena balance {command} 2>&1"));
    assert!(rejected("drain 2,3").contains("orders: more replicas than the 1 brokers"));
    assert!(rejected("replicate oders 2").contains("does not exist"));
    assert_eq!(report(&cluster).drain, [0; 0]);
    run(
        &cluster,
        "milena balance replicate orders 1 --yes --wait; milena balance drain 2; milena balance drain 3 --wait",
    );
    assert_eq!(counts(&cluster, "orders"), [(3, 3), (0, 0), (0, 0)]);
    assert!(rejected("replicate orders 2 --wait").contains("drained"));
}

#[test]
fn new_replica_skips_the_bucket_only_if_its_topic_has_a_local_retention() {
    let storage = ObjectStorage::directory().unwrap();
    let cluster =
        TestCluster::start(2, &[storage.settings(), vec![("min.insync.replicas", "1")]].concat()).unwrap();
    let configs = [
        ("remote.storage.enable", "true"),
        ("segment.index.bytes", "12"),
        ("local.retention.ms", "999999999999"),
        ("retention.ms", "-1"),
    ];
    let kept = [configs[0], configs[1], configs[3]];
    let topics = [
        request::assigned_topic("skipped", &[&[2]], &configs),
        request::assigned_topic("kept", &[&[2]], &kept),
    ];
    cluster.node(1).send(7, &request::create_topics(topics, 30_000)).unwrap();
    for topic in ["skipped", "kept"] {
        (0..5).for_each(|number| _ = cluster.append((topic, 0), &[number.to_string()]));
        let command = format!(
            "milena kafka-get-offsets --bootstrap-server a:9092 --topic {topic} --time latest-tiered"
        );
        eventually("the uploads", TIMEOUT, || run(&cluster, &command).contains(":0:3").then_some(()));
    }
    run(&cluster, "milena balance drain 2 --wait");
    for (topic, local_start) in [("skipped", 4), ("kept", 0)] {
        assert_eq!(cluster.node(1).local_start((topic, 0)).unwrap(), Ok(local_start), "{topic}");
        assert_eq!(cluster.read_committed((topic, 0)).unwrap().len(), 5);
    }
}

#[test]
fn broker_of_apache_kafka_gets_its_share_and_is_drained() {
    let nodes =
        [(Role::Combined, Flavor::Milena), (Role::Broker, Flavor::Milena), (Role::Broker, Flavor::Kafka)];
    let mut cluster = TestCluster::prepare(&nodes, &[("offsets.topic.replication.factor", "1")]).unwrap();
    start(&mut cluster, 1..=2);
    assert_eq!(create(cluster.node(1), "orders", 6, 2), ErrorCode::None);
    under_load(&mut cluster, "orders", 6, |cluster| {
        start(cluster, 3..=3);
        run(cluster, "milena balance start --wait");
        assert_eq!(counts(cluster, "orders"), [(4, 2); 3]);
        run(cluster, "milena balance drain 3 --wait");
        assert_eq!(counts(cluster, "orders"), [(6, 3), (6, 3), (0, 0)]);
    });
}
