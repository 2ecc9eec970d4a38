//! A second cluster mirrors the checker's topics while partition leaders of both clusters are killed.
//!
//! After each fault, the copy must be a prefix of the source. After a promotion with more faults, it must equal the source and
//! contain every acknowledged record. All processes use the loopback interface, and both clusters always run Milena.

use std::collections::BTreeMap;
use std::fmt::Debug;

use milena_client::{Admin, ClientError};
use milena_protocol::messages::MetadataRequest;
use milena_protocol::messages::describe_mirrors::DescribedTopic;
use milena_tests::{Node, Random, ReadRecord, TestCluster, eventually, within};

use crate::clients::{Clients, Workload};
use crate::history::Event;
use crate::transactions::{self, Transactors};
use crate::{TIMEOUT, TOPIC, create, makes_progress, setting, topics, verdict};

const MIRROR: &str = "checker";
const SETTINGS: [(&str, &str); 4] = [
    ("broker.heartbeat.interval.ms", "500"),
    ("default.replication.factor", "3"),
    ("min.insync.replicas", "2"),
    ("transaction.state.log.num.partitions", "5"),
];
/// Records per second for each producer. Every check reads all records again.
const RATE: u32 = 50;
/// The broker with the lowest id executes a promotion.
const SYNC_BROKER: i32 = 1;

type Partition = (&'static str, i32);

#[test]
fn copy_is_a_prefix_of_its_source_and_complete_after_promotion() {
    let seed: u64 = setting("MILENA_CHECKER_SEED", 1);
    eprintln!("mirror with seed {seed}");
    let mut random = Random::new(seed, 0);
    let mut pair = Pair::start();
    let (bootstrap, copy_bootstrap) = (pair.source.bootstrap(), pair.target.bootstrap());
    let dir = pair.source.node(1).dir().parent().unwrap().to_owned();
    let (topic, partitions) = TOPIC;
    let workload = Workload { bootstrap: &bootstrap, topic, partitions, rate: RATE, dir: &dir, hosts: &[] };
    let (mut clients, mut transactors) = (Clients::start_all(workload), Transactors::start(workload));
    let mut await_writes = || {
        assert!(
            makes_progress(&mut clients) && transactors.make_progress(),
            "a program gets no acknowledgements"
        )
    };
    await_writes();
    pair.await_copy();
    for (hits_source, hits_target) in [(true, false), (false, true), (true, true)] {
        let partition = random.choose(&all_partitions());
        if hits_source {
            kill_leader(&mut pair.source, partition);
        }
        if hits_target {
            kill_leader(&mut pair.target, partition);
        }
        pair.assert_prefix();
        await_writes();
        pair.await_copy();
        pair.heal();
    }

    // The copy misses the last writes, and must continue from its recovered logs.
    pair.target.kill_all();
    await_writes();
    clients.iter().for_each(Clients::request_stop);
    let mut history: Vec<Event> = clients.into_iter().flat_map(Clients::history).collect();
    transactors.end();
    pair.heal();
    pair.promote(&mut random);
    pair.assert_complete();
    pair.heal();

    history.extend(Clients::audit(Workload { bootstrap: &copy_bootstrap, ..workload }, 0).history());
    let anomalies = verdict::judge(&history);
    assert!(anomalies.is_empty(), "anomalies in the copy: {anomalies:?}");
    for partition in all_partitions() {
        pair.target.append(partition, &["local".to_owned()]);
        assert_starts_with(partition, &read(&pair.target, partition), &read(&pair.source, partition));
    }
}

/// A cluster and the cluster that mirrors it.
struct Pair {
    source: TestCluster,
    target: TestCluster,
}

impl Pair {
    fn start() -> Self {
        let start = || TestCluster::start(3, &SETTINGS).unwrap();
        let (source, target) = (start(), start());
        create(&source, &topics());
        let settings = BTreeMap::from([("bootstrap.servers".to_owned(), source.bootstrap())]);
        call(&target, async |admin| admin.check_mirror(MIRROR, &settings).await);
        call(&target, async |admin| admin.set_mirror(MIRROR, &settings).await);
        Self { source, target }
    }

    /// Starts the killed nodes and waits for all replicas, so that the next fault leaves a leader for every partition.
    fn heal(&mut self) {
        for cluster in [&mut self.source, &mut self.target] {
            cluster.start_all().unwrap();
            let request = MetadataRequest { topics: None, ..Default::default() };
            for node in cluster.nodes() {
                eventually("all replicas in sync", TIMEOUT, || {
                    let response = node.send(12, &request).ok()?;
                    let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
                    partitions.all(|it| it.isr_nodes.len() == it.replica_nodes.len()).then_some(())
                });
            }
        }
    }

    /// Promotes all topics. Kills leaders when the promotion starts, and the sync broker after the first topic has stopped.
    fn promote(&mut self, random: &mut Random) {
        let topics = topics();
        call(&self.target, async |admin| admin.promote_topics(&topics, TIMEOUT * 10).await);
        let partition = random.choose(&all_partitions());
        kill_leader(&mut self.source, partition);
        kill_leader(&mut self.target, partition);
        self.assert_prefix();
        self.heal();
        self.await_topics("a stopped topic", |all| {
            all.iter().any(|it| matches!(&*it.state, "stopped" | "promoted"))
        });
        self.target.kill(SYNC_BROKER);
        self.await_topics("promoted topics", |all| all.iter().all(|it| &*it.state == "promoted"));
    }

    /// Waits until the copy has the records that the source has now.
    fn await_copy(&self) {
        let counts: BTreeMap<Partition, usize> =
            all_partitions().into_iter().map(|it| (it, read(&self.source, it).len())).collect();
        let is_copied = |topic: &DescribedTopic| {
            let counts = counts.iter().filter(|((name, _), _)| *name == &*topic.name);
            counts.zip(&topic.partitions).all(|((_, count), partition)| partition.end.0 >= *count as i64)
        };
        self.await_topics("a copy that continues", |all| all.iter().all(is_copied));
        self.assert_prefix();
    }

    /// Waits until the mirror has all topics and `is_ready` accepts them. No partition may fail.
    fn await_topics(&self, what: &str, is_ready: impl Fn(&[DescribedTopic]) -> bool) {
        let describe = || call(&self.target, async |admin| admin.describe_mirrors(None).await);
        let ready = within(TIMEOUT, || {
            let mirror = describe().pop()?;
            let mut partitions = mirror.topics.iter().flat_map(|topic| &topic.partitions);
            assert!(partitions.all(|it| &*it.state != "failed"), "{mirror:?}");
            (mirror.topics.len() == topics().len() && is_ready(&mirror.topics)).then_some(())
        });
        assert!(ready.is_some(), "{what}: not within {TIMEOUT:?}: {:?}", describe());
    }

    fn assert_prefix(&self) {
        for partition in all_partitions() {
            // The source only grows, so it is read last.
            let copy = read(&self.target, partition);
            assert_starts_with(partition, &read(&self.source, partition), &copy);
        }
    }

    /// Compares the records under both isolation levels, and the offsets of the copiers' groups.
    fn assert_complete(&self) {
        let both = [&self.source, &self.target];
        for partition in all_partitions() {
            assert_equal(partition, both.map(|cluster| read(cluster, partition)));
            let committed = |cluster: &TestCluster| {
                eventually("committed records", TIMEOUT, || cluster.read_committed(partition).ok())
            };
            assert_equal(partition, both.map(committed));
        }
        // Each group has the name of the topic that it writes to.
        for group in transactions::topics().filter(|topic| *topic != transactions::TOPIC) {
            let [source, copy] = both.map(|cluster| {
                let offsets = call(cluster, async |admin| admin.group_offsets(group).await);
                offsets.into_iter().map(|(partition, at)| (partition, at.offset)).collect::<Vec<_>>()
            });
            assert!(!source.is_empty(), "group {group} has no offsets");
            assert_eq!(copy, source, "offsets of group {group}");
        }
    }
}

fn all_partitions() -> Vec<Partition> {
    topics().into_iter().flat_map(|topic| (0..TOPIC.1 as i32).map(move |index| (topic, index))).collect()
}

fn kill_leader(cluster: &mut TestCluster, partition: Partition) {
    let id = eventually("a leader", TIMEOUT, || cluster.leader(partition).map(Node::id));
    eprintln!("killing the leader of {partition:?} in {}", cluster.node(id).dir().display());
    cluster.kill(id);
}

/// Returns the records and transaction markers below the high watermark.
fn read(cluster: &TestCluster, partition: Partition) -> Vec<ReadRecord> {
    eventually(&format!("the records of {partition:?}"), TIMEOUT, || {
        cluster.leader(partition)?.read(partition).ok()?.ok()
    })
}

/// Repeats `request` with a new client until it succeeds.
fn call<T>(cluster: &TestCluster, request: impl AsyncFn(Admin) -> Result<T, ClientError>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let attempt = || runtime.block_on(request(cluster.admin()));
    within(TIMEOUT, || attempt().ok()).unwrap_or_else(|| attempt().unwrap())
}

/// Prints only the first difference, because a partition has thousands of records.
fn assert_starts_with<T: PartialEq + Debug>(partition: Partition, all: &[T], prefix: &[T]) {
    for (index, record) in prefix.iter().enumerate() {
        assert_eq!(all.get(index), Some(record), "record {index} of {partition:?}");
    }
}

fn assert_equal<T: PartialEq + Debug>(partition: Partition, [source, copy]: [Vec<T>; 2]) {
    assert_starts_with(partition, &source, &copy);
    assert_eq!(copy.len(), source.len(), "records of {partition:?}");
}
