//! Checks from a recorded history that no acknowledged record is lost under any process fault.
//!
//! Run with `make checker SEED=7 SECONDS=600 BROKERS=5`. Real producers and consumers (`clients`) run with their defaults, which
//! include idempotence and `acks=all`. Meanwhile nodes are killed, stopped and paused, network links are cut
//! (`network_partitions`), disks fill or hang, and leaders and replicas move (`faults`). The clients' requests and results form a
//! history (`history`). At the end, the whole log is read once from every replica, and `verdict` finds anomalies from this data
//! alone. The seed determines the faults, but their timing relative to the requests depends on the machine.
//!
//! Every broker runs on a separate virtual host, which requires root. `MILENA_TEST_BROKER=kafka` checks Apache Kafka.
//!
//! `mirror` is a second, short run in which another cluster copies the topics.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use clients::{Clients, EndOffsets, PROGRAMS, Workload};
use faults::{Chaos, FROZEN_NODE, REPLICAS};
use history::Event;
use milena_tests::{
    Flavor, LoopDisk, Network, Node, Random, Role, SmallDisk, TestCluster, request, setting, within,
};
use statistics::Statistics;
use transactions::Transactors;

mod clients;
mod faults;
mod history;
mod mirror;
mod network_partitions;
mod program;
mod statistics;
mod transactions;
mod verdict;

/// Timeout for each step, long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);
const TOPIC: (&str, u32) = ("checked", 6);
const CONFIGS: [(&str, &str); 3] =
    [("min.insync.replicas", "2"), ("segment.bytes", "1048576"), ("retention.ms", "-1")];
/// Number of acknowledged records that every program needs after a round before the next round starts.
const PROGRESS: u64 = 50;
/// Disk size of the first and the last node, large enough for a long run.
const DISK_BYTES: u64 = 4 << 30;
/// Maximum number of anomalies to print.
const PRINTED_MAX: usize = 30;

/// The parameters of a run. They are printed on failure so that the run can be repeated.
#[derive(Debug)]
struct Plan {
    seed: u64,
    seconds: u64,
    brokers: usize,
    rate: u32,
}

impl Drop for Plan {
    fn drop(&mut self) {
        if thread::panicking() {
            let Self { seed, seconds, brokers, rate } = self;
            eprintln!("to repeat: make checker SEED={seed} SECONDS={seconds} BROKERS={brokers} RATE={rate}");
        }
    }
}

#[test]
fn acknowledged_records_outlive_every_fault() {
    let plan = Plan {
        seed: setting("MILENA_CHECKER_SEED", 1),
        seconds: setting("MILENA_CHECKER_SECONDS", 20),
        brokers: setting("MILENA_CHECKER_BROKERS", 3),
        rate: setting("MILENA_CHECKER_RATE", 200),
    };
    let (cluster, disks) = start(plan.brokers);
    let topics = topics();
    create(&cluster, &topics);
    let bootstrap = cluster.bootstrap();
    let dir = cluster.node(1).dir().parent().unwrap().to_owned();
    let (topic, partitions) = TOPIC;
    let hosts = cluster.network().unwrap().hosts()[plan.brokers..].to_vec();
    let workload =
        Workload { bootstrap: &bootstrap, topic, partitions, rate: plan.rate, dir: &dir, hosts: &hosts };
    let mut clients = Clients::start_all(workload);
    let controllers: Vec<_> = cluster.nodes().iter().map(Node::controller_address).collect();
    let watch = Clients::watch(workload, &controllers.join(","));
    let mut transactors = Transactors::start(workload);
    let faults = setting("MILENA_CHECKER_FAULTS", String::new());
    let mut chaos = Chaos::new(cluster, disks, topics, watch.quorum_view(), &faults);
    let started = Instant::now();
    let mut stalled = Vec::new();
    let mut is_live = true;
    for step in 0.. {
        is_live = makes_progress(&mut clients) && transactors.make_progress();
        stalled = stalled_consumers(&clients);
        let is_over = chaos.has_required_faults() && started.elapsed() >= Duration::from_secs(plan.seconds);
        if !is_live || !stalled.is_empty() || is_over {
            break;
        }
        eprintln!("round {step} at {:?}", started.elapsed());
        let mut random = Random::new(plan.seed, step);
        transactors.disturb(&mut random);
        chaos.round(&mut random);
        transactors.wake_zombies();
    }
    clients.iter().for_each(Clients::request_stop);
    watch.request_stop();
    let mut history: Vec<Event> = clients.into_iter().chain([watch]).flat_map(Clients::history).collect();
    history.extend(stalled);
    let mut histories = transactors.end();
    for node in 1..=plan.brokers as i32 {
        if !chaos.lead(node) {
            history.push(Event::Lagged { node });
        }
        history.extend(Clients::audit(workload, node as u32 - 1).history());
        histories.audit(node as u32 - 1);
    }
    let anomalies = verdict::judge(&history);
    let statistics = Statistics::from_history(&history);
    eprintln!("seed {}, {} brokers, {:?}", plan.seed, plan.brokers, started.elapsed());
    statistics.print(chaos.counts(), &anomalies);
    anomalies.iter().take(PRINTED_MAX).for_each(|anomaly| eprintln!("{anomaly:?}"));
    let (transaction_anomalies, version_1_anomalies) = histories.judge();
    eprintln!("{:>9}  anomalies of transactions", transaction_anomalies.len());
    transaction_anomalies
        .iter()
        .take(PRINTED_MAX)
        .for_each(|anomaly| eprintln!("{}: {anomaly:?}", anomaly.kind()));
    eprintln!("{:>9}  anomalies of transactions, version 1 of the protocol", version_1_anomalies.len());
    version_1_anomalies
        .iter()
        .take(PRINTED_MAX)
        .for_each(|anomaly| eprintln!("{}: {anomaly:?}", anomaly.kind()));
    assert!(anomalies.is_empty(), "{} anomalies", anomalies.len());
    assert!(transaction_anomalies.is_empty(), "{} anomalies of transactions", transaction_anomalies.len());
    assert!(is_live, "a program no longer gets acknowledgements");
    assert_eq!(statistics.without_response(), 0, "records without a response");
    assert_eq!(statistics.failed(), 0, "failed records");
}

/// Returns true if every program gets new acknowledgements after all faults are healed.
fn makes_progress(clients: &mut [Clients]) -> bool {
    clients.iter_mut().all(|clients| {
        let before = clients.acknowledged();
        within(TIMEOUT, || (clients.acknowledged() >= before + PROGRESS).then_some(())).is_some()
    })
}

/// Returns the consumers that do not receive all acknowledged records after all faults are healed.
fn stalled_consumers(clients: &[Clients]) -> Vec<Event> {
    let mut ends = EndOffsets::new();
    for (partition, end) in clients.iter().flat_map(Clients::ends) {
        let max_end = ends.entry(partition).or_default();
        *max_end = end.max(*max_end);
    }
    let behind = || clients.iter().flat_map(|clients| clients.behind(&ends)).collect::<Vec<_>>();
    within(TIMEOUT, || behind().is_empty().then(Vec::new)).unwrap_or_else(behind)
}

/// Starts the brokers, each on a separate host, with one extra host per client program. Also returns the mounted disks.
fn start(brokers: usize) -> (TestCluster, Option<(LoopDisk, SmallDisk)>) {
    let flavor = Flavor::from_env();
    let network = Network::start(brokers + PROGRAMS);
    let nodes = vec![(Role::Combined, flavor); brokers];
    let session = setting("MILENA_CHECKER_SESSION_MS", "9000".to_owned());
    let settings = [
        ("broker.session.timeout.ms", session.as_str()),
        ("broker.heartbeat.interval.ms", "500"),
        ("log.dir.stall.timeout.ms", "1000"),
    ];
    let mut cluster = TestCluster::prepare_on(network, &nodes, &settings).unwrap();
    // Not for Kafka: the mount would hide its formatted directory, and a full disk stops it permanently.
    let disks = (flavor == Flavor::Milena).then(|| {
        let data = cluster.node(brokers as i32).dir().join("data");
        fs::create_dir(&data).unwrap();
        let first = LoopDisk::mount(&cluster.node(FROZEN_NODE).dir().join("data"), DISK_BYTES);
        (first, SmallDisk::mount(&data, DISK_BYTES))
    });
    cluster.start_all().unwrap();
    (cluster, disks)
}

fn topics() -> Vec<&'static str> {
    [TOPIC.0].into_iter().chain(transactions::topics()).collect()
}

fn create(cluster: &TestCluster, topics: &[&str]) {
    let topics = topics.iter().map(|name| request::topic(name, TOPIC.1 as i32, REPLICAS as i16, &CONFIGS));
    let request = request::create_topics(topics, 60_000);
    let response = cluster.node(1).send(7, &request).unwrap();
    assert!(response.topics.iter().all(|topic| topic.error_code == 0), "{response:?}");
}
