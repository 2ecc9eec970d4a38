//! Nothing acknowledged is lost, whatever is done to the processes of a cluster; a history says so, not a hope.
//!
//! `make checker SEED=7 SECONDS=600 BROKERS=5`. Producers and consumers of real clients (`clients`) write and read with
//! their defaults, idempotent and with acks of all, while nodes are killed, stopped and paused, cables are cut (`cuts`), a disk
//! fills up and leaders and replicas move (`faults`). What they invoked and were answered is a history (`history`); at the end
//! the whole log is read once from every replica, and `verdict` decides from these alone. The seed decides the faults; how
//! they meet the requests is up to the machine.
//!
//! Every broker is a host of its own, which takes root. `MILENA_TEST_BROKER=kafka` judges Apache Kafka.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::fs;
use std::str::FromStr;
use std::thread;
use std::time::{Duration, Instant};

use clients::{Clients, Ends, PROGRAMS, Scene};
use faults::{Chaos, REPLICAS};
use history::Event;
use milena_protocol::messages::CreateTopicsRequest;
use milena_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use milena_tests::{Dice, Flavor, Network, Node, Role, SmallDisk, TestCluster, within};
use statistics::Figures;
use transactions::Transactors;

mod clients;
mod faults;
mod history;
mod network_partitions;
mod program;
mod statistics;
mod transactions;
mod verdict;

/// How long any step may take on a busy machine.
const PATIENCE: Duration = Duration::from_secs(90);
const TOPIC: (&str, u32) = ("checked", 6);
const CONFIGS: [(&str, &str); 3] =
    [("min.insync.replicas", "2"), ("segment.bytes", "1048576"), ("retention.ms", "-1")];
/// Records that every program must get acknowledged after a round before the next one begins.
const PROGRESS: u64 = 50;
/// The disk of the last node: room for a long run.
const DISK_BYTES: u64 = 4 << 30;
/// Anomalies that are printed.
const SHOWN_MAX: usize = 30;

/// How a run is repeated; said when it fails.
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
            eprintln!("again: make checker SEED={seed} SECONDS={seconds} BROKERS={brokers} RATE={rate}");
        }
    }
}

#[test]
fn acknowledged_records_outlive_every_fault() {
    let plan = Plan {
        seed: setting("SEED", 1),
        seconds: setting("SECONDS", 20),
        brokers: setting("BROKERS", 3),
        rate: setting("RATE", 200),
    };
    let (cluster, disk) = start(plan.brokers);
    let topics: Vec<_> = [TOPIC.0].into_iter().chain(transactions::topics()).collect();
    create(&cluster, &topics);
    let bootstrap = cluster.bootstrap();
    let folder = cluster.node(1).folder().parent().unwrap().to_owned();
    let (topic, partitions) = TOPIC;
    let hosts = cluster.network().unwrap().hosts()[plan.brokers..].to_vec();
    let scene =
        Scene { bootstrap: &bootstrap, topic, partitions, rate: plan.rate, folder: &folder, hosts: &hosts };
    let mut clients = Clients::start_all(scene);
    let controllers: Vec<_> = cluster.nodes().iter().map(Node::controller_address).collect();
    let watch = Clients::watch(scene, &controllers.join(","));
    let mut transactors = Transactors::start(scene);
    let mut chaos = Chaos::new(cluster, disk, topics, watch.told(), &setting("FAULTS", String::new()));
    let started = Instant::now();
    let mut stood = Vec::new();
    let mut is_live = true;
    for step in 0.. {
        is_live = makes_progress(&mut clients) && transactors.make_progress();
        stood = standing(&clients);
        let is_over = chaos.is_varied() && started.elapsed() >= Duration::from_secs(plan.seconds);
        if !is_live || !stood.is_empty() || is_over {
            break;
        }
        eprintln!("round {step} at {:?}", started.elapsed());
        let mut dice = Dice::new(plan.seed, step);
        transactors.disturb(&mut dice);
        chaos.round(&mut dice);
        transactors.wake_zombies();
    }
    clients.iter().for_each(Clients::ask_to_end);
    watch.ask_to_end();
    let mut history: Vec<Event> = clients.into_iter().chain([watch]).flat_map(Clients::history).collect();
    history.extend(stood);
    let mut case = transactors.end();
    for node in 1..=plan.brokers as i32 {
        if !chaos.lead(node) {
            history.push(Event::Lagged { node });
        }
        history.extend(Clients::audit(scene, node as u32 - 1).history());
        case.audit(node as u32 - 1);
    }
    let anomalies = verdict::judge(&history);
    let figures = Figures::of(&history);
    eprintln!("seed {}, {} brokers, {:?}", plan.seed, plan.brokers, started.elapsed());
    figures.print(chaos.done(), &anomalies);
    anomalies.iter().take(SHOWN_MAX).for_each(|anomaly| eprintln!("{anomaly:?}"));
    let (torn, of_version_1) = case.judge();
    eprintln!("{:>9}  anomalies of transactions", torn.len());
    torn.iter().take(SHOWN_MAX).for_each(|anomaly| eprintln!("{}: {anomaly:?}", anomaly.kind()));
    eprintln!("{:>9}  anomalies of transactions, version 1 of the protocol", of_version_1.len());
    of_version_1.iter().take(SHOWN_MAX).for_each(|anomaly| eprintln!("{}: {anomaly:?}", anomaly.kind()));
    assert!(anomalies.is_empty(), "{} anomalies", anomalies.len());
    assert!(torn.is_empty(), "{} anomalies of transactions", torn.len());
    assert!(is_live, "nothing is acknowledged any more to one of the programs");
    assert_eq!(figures.unanswered(), 0, "records without an answer");
    assert_eq!(figures.failed(), 0, "records given up");
}

/// Whether every program gets some records acknowledged now that all faults are healed.
fn makes_progress(clients: &mut [Clients]) -> bool {
    clients.iter_mut().all(|clients| {
        let before = clients.acknowledged();
        within(PATIENCE, || (clients.acknowledged() >= before + PROGRESS).then_some(())).is_some()
    })
}

/// The consumers that are not handed, now that all faults are healed, what was acknowledged until now.
fn standing(clients: &[Clients]) -> Vec<Event> {
    let mut ends = Ends::new();
    for (partition, end) in clients.iter().flat_map(Clients::ends) {
        let known = ends.entry(partition).or_default();
        *known = end.max(*known);
    }
    let behind = || clients.iter().flat_map(|clients| clients.behind(&ends)).collect::<Vec<_>>();
    within(PATIENCE, || behind().is_empty().then(Vec::new)).unwrap_or_else(behind)
}

/// So many brokers, each on a host of its own, and the disk of the last one; a host more for each client program.
fn start(brokers: usize) -> (TestCluster, Option<SmallDisk>) {
    let flavor = Flavor::wanted();
    let network = Network::start(brokers + PROGRAMS);
    let nodes = vec![(Role::Combined, flavor); brokers];
    let session = setting("SESSION_MS", "9000".to_owned());
    let settings = [("broker.session.timeout.ms", session.as_str()), ("broker.heartbeat.interval.ms", "500")];
    let mut cluster = TestCluster::prepare_on(network, &nodes, &settings).unwrap();
    // Kafka formats what would be hidden, and ends for good without room.
    let disk = (flavor == Flavor::Milena).then(|| {
        let data = cluster.node(brokers as i32).folder().join("data");
        fs::create_dir(&data).unwrap();
        SmallDisk::mount(&data, DISK_BYTES)
    });
    cluster.launch_all().unwrap();
    cluster.await_all();
    (cluster, disk)
}

fn create(cluster: &TestCluster, topics: &[&str]) {
    let config = |(name, value): &(&str, &str)| CreatableTopicConfig {
        name: (*name).into(),
        value: Some((*value).into()),
    };
    let topic = |name: &&str| CreatableTopic {
        name: (*name).into(),
        num_partitions: TOPIC.1 as i32,
        replication_factor: REPLICAS as i16,
        configs: CONFIGS.iter().map(config).collect(),
        ..Default::default()
    };
    let topics = topics.iter().map(topic).collect();
    let request = CreateTopicsRequest { topics, timeout_ms: 60_000, validate_only: false };
    let answer = cluster.node(1).ask(7, &request).unwrap();
    assert!(answer.topics.iter().all(|topic| topic.error_code == 0), "{answer:?}");
}

fn setting<T: FromStr>(name: &str, otherwise: T) -> T {
    let value = std::env::var(format!("MILENA_CHECKER_{name}")).ok();
    value.and_then(|value| value.parse().ok()).unwrap_or(otherwise)
}
