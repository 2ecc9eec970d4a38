//! Runs one case: three brokers with two log directories each, acknowledged records on all of them, and one lost disk.

use std::io;
use std::time::Duration;

use milena_protocol::ErrorCode;
use milena_tests::{Flavor, Node, Role, TestCluster, eventually, frame, request, within};

use crate::TIMEOUT;
use crate::cases::{Case, Extent, LogDir, Loss, Shutdown};
use crate::damage::Damage;
use crate::outcome::{Observer, Outcome};
use crate::volume::Volume;

/// The broker that loses a disk.
pub(crate) const DAMAGED: i32 = 1;
pub(crate) const BROKERS: usize = 3;
/// The id of the dedicated controller, in the cases that have one.
const CONTROLLER: i32 = 4;
const SETTINGS: [(&str, &str); 2] =
    [("log.dirs", "{directory}/data,{directory}/b"), ("min.insync.replicas", "2")];
/// The replicas of each topic's only partition, the preferred leader first. The damaged broker leads most of them.
const TOPICS: [[i32; 3]; 6] = [[1, 2, 3], [1, 2, 3], [1, 3, 2], [1, 3, 2], [2, 1, 3], [3, 1, 2]];
const BATCHES: usize = 10;
const BATCH_RECORDS: usize = 10;
/// How long to wait for a clean shutdown before killing. The last Apache Kafka brokers wait for controllers that have already
/// stopped.
const GRACE: Duration = Duration::from_secs(20);

/// An acknowledged record: topic, offset and value.
pub(crate) type Acknowledged = (String, i64, String);

/// The cluster and the records that it has acknowledged.
#[derive(Debug)]
pub(crate) struct Fixture {
    // Must be dropped before the directory that it is mounted on.
    _volume: Option<Volume>,
    pub(crate) cluster: TestCluster,
    pub(crate) acknowledged: Vec<Acknowledged>,
}

/// Runs one case and returns its outcome.
pub(crate) fn run(case: Case, flavor: Flavor) -> Outcome {
    let mut fixture = Fixture::start(flavor, case.extent == Extent::Alone, (case.dir, case.loss));
    let damage = Damage::new(&fixture.cluster, DAMAGED, case.dir, case.loss);
    fixture.write();
    damage.prepare();
    fixture.write();
    fixture.await_in_sync();
    let mut observer = Observer::default();
    fixture.stop_nodes(case);
    damage.inflict(&mut fixture.cluster);
    fixture.restart_nodes(case, &mut observer);
    if damage.is_temporary() {
        // Write more records, so that the disk's contents are stale when it returns.
        fixture.write();
        fixture.stop_nodes(case);
        damage.undo();
        fixture.restart_nodes(case, &mut observer);
    }
    observer.finish(fixture)
}

/// Returns how long the started brokers get to take over all partitions before the next broker starts. Apache Kafka needs nine
/// seconds to detect a broker that does not return.
fn takeover_window(flavor: Flavor) -> Duration {
    Duration::from_secs(if flavor == Flavor::Kafka { 12 } else { 3 })
}

/// Returns the names of the topics, in the order of `TOPICS`.
pub(crate) fn topics() -> Vec<String> {
    (0..TOPICS.len()).map(|number| format!("records-{number}")).collect()
}

impl Fixture {
    /// Starts the brokers. They are also voters, unless the controller is a separate node. Prepares the directory for the given
    /// loss.
    pub(crate) fn start(flavor: Flavor, is_controller_apart: bool, (dir, loss): (LogDir, Loss)) -> Self {
        let mut nodes = vec![(Role::Combined, flavor); BROKERS];
        if is_controller_apart {
            nodes = vec![(Role::Broker, flavor); BROKERS];
            nodes.push((Role::Controller, flavor));
        }
        let mut cluster = TestCluster::prepare(&nodes, &SETTINGS).unwrap();
        let path = cluster.node(DAMAGED).dir().join(dir.name());
        let volume = (loss == Loss::RolledBack).then(|| Volume::mount(&path));
        cluster.start_all().unwrap();
        let fixture = Self { _volume: volume, cluster, acknowledged: Vec::new() };
        fixture.create(topics().into_iter().zip(TOPICS));
        fixture
    }

    /// Returns the broker nodes, without a dedicated controller.
    pub(crate) fn brokers(&self) -> &[Node] {
        &self.cluster.nodes()[..BROKERS]
    }

    /// Creates topics of one partition with these replicas.
    pub(crate) fn create(&self, topics: impl IntoIterator<Item = (String, [i32; 3])>) {
        let topics =
            topics.into_iter().map(|(name, replicas)| request::assigned_topic(&name, &[&replicas], &[]));
        let request = request::create_topics(topics, 60_000);
        let response = self.cluster.node(DAMAGED).send(7, &request).unwrap();
        assert!(response.topics.iter().all(|topic| topic.error_code == 0), "{response:?}");
    }

    /// Writes a fixed number of acknowledged records to every topic.
    pub(crate) fn write(&mut self) {
        for topic in topics() {
            for batch in 0..BATCHES {
                let values: Vec<_> = (0..BATCH_RECORDS)
                    .map(|number| format!("{topic} {} {batch}.{number}", self.acknowledged.len()))
                    .collect();
                let base = self.cluster.append((&topic, 0), &values);
                let places = (base..).zip(values);
                self.acknowledged.extend(places.map(|(offset, value)| (topic.clone(), offset, value)));
            }
        }
    }

    /// Waits until all brokers report that every replica is in sync.
    pub(crate) fn await_in_sync(&self) {
        for node in self.brokers() {
            eventually("replicas in sync", TIMEOUT, || {
                let metadata = partitions(node).ok()?;
                let is_whole =
                    metadata.len() == TOPICS.len() && metadata.iter().all(|it| it.in_sync.len() == 3);
                is_whole.then_some(())
            });
        }
    }

    fn stop_nodes(&mut self, case: Case) {
        match (case.extent, case.shutdown) {
            (Extent::One, end) => self.stop_node(DAMAGED, end),
            (Extent::All, Shutdown::Killed) => self.cluster.kill_all(),
            (Extent::All, Shutdown::Stopped) => drop(self.cluster.stop_all_within(GRACE)),
            (Extent::Alone, end) => self.stop_one_by_one(end),
        }
    }

    fn stop_node(&mut self, id: i32, end: Shutdown) {
        let has_exited = self.cluster.has_ended(id);
        match end {
            Shutdown::Stopped if !has_exited => self.cluster.stop(id),
            _ => self.cluster.kill(id),
        }
    }

    /// Stops the damaged broker last, when it is the only in-sync replica, so that it is the first choice as leader.
    fn stop_one_by_one(&mut self, end: Shutdown) {
        if self.cluster.has_ended(DAMAGED) {
            self.cluster.kill(DAMAGED);
        }
        for id in [3, 2] {
            self.stop_node(id, end);
            let has_left_isr = |node: &Node| {
                let states = partitions(node).unwrap_or_default();
                states.len() == TOPICS.len() && states.iter().all(|it| !it.in_sync.contains(&id))
            };
            eventually(&format!("broker {id} to leave the ISR"), TIMEOUT, || {
                let mut running = self.brokers().iter().filter(|node| node.process().is_some());
                running.all(has_left_isr).then_some(())
            });
        }
        self.stop_node(DAMAGED, end);
        self.stop_node(CONTROLLER, end);
    }

    /// Restarts the stopped nodes and waits until the cluster is stable.
    fn restart_nodes(&mut self, case: Case, observer: &mut Observer) {
        self.cluster.format(DAMAGED).unwrap();
        let order: &[i32] = match case.extent {
            Extent::One => &[DAMAGED],
            Extent::All => &[DAMAGED, 2, 3],
            Extent::Alone => &[CONTROLLER, DAMAGED, 2, 3],
        };
        for id in order {
            self.cluster.launch(*id).unwrap();
            let is_last = order.last() == Some(id);
            within(takeover_window(self.cluster.node(*id).flavor()), || {
                (is_last || self.is_up(*id) && self.is_led()).then_some(())
            });
        }
        observer.until_settled(self);
    }

    /// Returns true if a node accepts connections or has exited during startup.
    fn is_up(&mut self, id: i32) -> bool {
        let node = self.cluster.node(id);
        let is_open =
            [node.bootstrap(), node.controller_address()].iter().any(|it| frame::connect(it).is_ok());
        is_open || self.cluster.has_ended(id)
    }

    /// Returns true if running nodes lead all partitions. Also true for a single node, which has either no controller or no
    /// partitions.
    fn is_led(&self) -> bool {
        let running = || self.cluster.nodes().iter().filter(|node| node.process().is_some());
        let leads = |id: i32| running().any(|node| node.id() == id);
        let is_led = |node: &Node| {
            let states = partitions(node).unwrap_or_default();
            states.len() == TOPICS.len() && states.iter().all(|state| leads(state.leader))
        };
        running().count() == 1 || running().filter(|node| node.id() != CONTROLLER).all(is_led)
    }
}

/// The state of a topic's only partition, as reported by a broker.
#[derive(Debug)]
pub(crate) struct PartitionState {
    pub(crate) topic: String,
    pub(crate) leader: i32,
    pub(crate) in_sync: Vec<i32>,
}

/// Returns the state of all test partitions that a broker reports.
pub(crate) fn partitions(node: &Node) -> io::Result<Vec<PartitionState>> {
    let names = topics();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let topics_metadata = node.metadata(&names)?.topics.into_iter();
    let topics_metadata =
        topics_metadata.filter(|topic| ErrorCode::from(topic.error_code) == ErrorCode::None);
    let state = topics_metadata.filter_map(|topic| {
        let partition = topic.partitions.into_iter().next()?;
        let topic = topic.name?.to_string();
        Some(PartitionState { topic, leader: partition.leader_id, in_sync: partition.isr_nodes })
    });
    Ok(state.collect())
}
