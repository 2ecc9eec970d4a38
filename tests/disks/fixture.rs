//! Three brokers with two folders each, acknowledged records on all of them, and a disk that is lost.

use std::io;
use std::time::Duration;

use milena_protocol::ErrorCode;
use milena_protocol::messages::CreateTopicsRequest;
use milena_protocol::messages::create_topics::{CreatableReplicaAssignment, CreatableTopic};
use milena_tests::{Flavor, Node, Role, TestCluster, eventually, frame, within};

use crate::PATIENCE;
use crate::cases::{Case, End, Extent, Folder, Way};
use crate::damage::Damage;
use crate::outcome::{Outcome, Watch};
use crate::volume::Volume;

/// The broker that loses a disk.
pub(crate) const DAMAGED: i32 = 1;
pub(crate) const BROKERS: usize = 3;
/// The node that is only a controller, if there is one.
const CONTROLLER: i32 = 4;
const SETTINGS: [(&str, &str); 2] =
    [("log.dirs", "{directory}/data,{directory}/b"), ("min.insync.replicas", "2")];
/// The replicas of each topic's only partition, the preferred leader first. The damaged broker leads most of them.
const TOPICS: [[i32; 3]; 6] = [[1, 2, 3], [1, 2, 3], [1, 3, 2], [1, 3, 2], [2, 1, 3], [3, 1, 2]];
const BATCHES: usize = 10;
const BATCH_RECORDS: usize = 10;
/// How long a supervisor waits for an orderly end before it kills: the last brokers of Apache Kafka wait for controllers that
/// are gone.
const GRACE: Duration = Duration::from_secs(20);

/// A record as it was acknowledged: topic, offset and value.
pub(crate) type Acknowledged = (String, i64, String);

/// The cluster, and what it promised to keep.
#[derive(Debug)]
pub(crate) struct Scene {
    // Goes before the folder that it is mounted on.
    _volume: Option<Volume>,
    pub(crate) cluster: TestCluster,
    pub(crate) acknowledged: Vec<Acknowledged>,
}

/// Loses a disk as the case says, and yields what is left.
pub(crate) fn run(case: Case, flavor: Flavor) -> Outcome {
    let mut scene = Scene::start(flavor, case.extent == Extent::Alone, (case.folder, case.way));
    let damage = Damage::new(&scene.cluster, DAMAGED, (case.folder, case.way));
    scene.write();
    damage.prepare();
    scene.write();
    scene.await_in_sync();
    let mut watch = Watch::default();
    scene.end(case);
    damage.inflict(&mut scene.cluster);
    scene.begin(case, &mut watch);
    if damage.is_temporary() {
        // What the disk holds is old by the time it comes back.
        scene.write();
        scene.end(case);
        damage.undo();
        scene.begin(case, &mut watch);
    }
    watch.judge(scene)
}

/// How long brokers that have started may try to lead everything before the next one starts. Apache Kafka misses a broker that
/// does not come back after nine seconds.
fn temptation(flavor: Flavor) -> Duration {
    Duration::from_secs(if flavor == Flavor::Kafka { 12 } else { 3 })
}

/// The name of a topic by its place in the list.
pub(crate) fn topics() -> Vec<String> {
    (0..TOPICS.len()).map(|number| format!("records-{number}")).collect()
}

impl Scene {
    /// Starts the brokers, whose nodes also vote unless a further node is the controller. The folder is made fit to be lost in this way.
    pub(crate) fn start(flavor: Flavor, is_controller_apart: bool, (folder, way): (Folder, Way)) -> Self {
        let mut nodes = vec![(Role::Combined, flavor); BROKERS];
        if is_controller_apart {
            nodes = vec![(Role::Broker, flavor); BROKERS];
            nodes.push((Role::Controller, flavor));
        }
        let mut cluster = TestCluster::prepare(&nodes, &SETTINGS).unwrap();
        let path = cluster.node(DAMAGED).folder().join(folder.name());
        let volume = (way == Way::RolledBack).then(|| Volume::mount(&path));
        cluster.launch_all().unwrap();
        cluster.await_all();
        let scene = Self { _volume: volume, cluster, acknowledged: Vec::new() };
        scene.create(topics().into_iter().zip(TOPICS));
        scene
    }

    /// The nodes that have partitions.
    pub(crate) fn brokers(&self) -> &[Node] {
        &self.cluster.nodes()[..BROKERS]
    }

    /// Creates topics of one partition with these replicas.
    pub(crate) fn create(&self, topics: impl IntoIterator<Item = (String, [i32; 3])>) {
        let topic = |(name, replicas): (String, [i32; 3])| {
            let replicas = CreatableReplicaAssignment { partition_index: 0, broker_ids: replicas.to_vec() };
            CreatableTopic {
                name: name.into(),
                num_partitions: -1,
                replication_factor: -1,
                assignments: vec![replicas],
                ..Default::default()
            }
        };
        let topics = topics.into_iter().map(topic).collect();
        let request = CreateTopicsRequest { topics, timeout_ms: 60_000, validate_only: false };
        let response = self.cluster.node(DAMAGED).ask(7, &request).unwrap();
        assert!(response.topics.iter().all(|topic| topic.error_code == 0), "{response:?}");
    }

    /// Has a share of records acknowledged in every topic.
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

    /// Waits until every replica is in sync, as all brokers see it.
    pub(crate) fn await_in_sync(&self) {
        for node in self.brokers() {
            eventually("replicas in sync", PATIENCE, || {
                let metadata = partitions(node).ok()?;
                let is_whole =
                    metadata.len() == TOPICS.len() && metadata.iter().all(|it| it.in_sync.len() == 3);
                is_whole.then_some(())
            });
        }
    }

    fn end(&mut self, case: Case) {
        match (case.extent, case.end) {
            (Extent::One, end) => self.end_node(DAMAGED, end),
            (Extent::All, End::Killed) => self.cluster.kill_all(),
            (Extent::All, End::Stopped) => drop(self.cluster.stop_all_within(GRACE)),
            (Extent::Alone, end) => self.end_one_by_one(end),
        }
    }

    fn end_node(&mut self, id: i32, end: End) {
        let has_refused = self.cluster.has_ended(id);
        match end {
            End::Stopped if !has_refused => self.cluster.stop(id),
            _ => self.cluster.kill(id),
        }
    }

    /// Ends the damaged broker when it is the last replica in sync, so that the cluster waits for it above all.
    fn end_one_by_one(&mut self, end: End) {
        if self.cluster.has_ended(DAMAGED) {
            self.cluster.kill(DAMAGED);
        }
        for id in [3, 2] {
            self.end_node(id, end);
            let is_missed = |node: &Node| {
                let standings = partitions(node).unwrap_or_default();
                standings.len() == TOPICS.len() && standings.iter().all(|it| !it.in_sync.contains(&id))
            };
            eventually(&format!("broker {id} to be missed"), PATIENCE, || {
                let mut running = self.brokers().iter().filter(|node| node.process().is_some());
                running.all(is_missed).then_some(())
            });
        }
        self.end_node(DAMAGED, end);
        self.end_node(CONTROLLER, end);
    }

    /// Starts what was ended, and waits until all has come to rest.
    fn begin(&mut self, case: Case, watch: &mut Watch) {
        self.cluster.format(DAMAGED).unwrap();
        let order: &[i32] = match case.extent {
            Extent::One => &[DAMAGED],
            Extent::All => &[DAMAGED, 2, 3],
            Extent::Alone => &[CONTROLLER, DAMAGED, 2, 3],
        };
        for id in order {
            self.cluster.launch(*id).unwrap();
            let is_last = order.last() == Some(id);
            within(temptation(self.cluster.node(*id).flavor()), || {
                (is_last || self.is_up(*id) && self.is_led()).then_some(())
            });
        }
        watch.until_at_rest(self);
    }

    /// Whether a node takes connections, or has refused to start.
    fn is_up(&mut self, id: i32) -> bool {
        let node = self.cluster.node(id);
        let is_open =
            [node.bootstrap(), node.controller_address()].iter().any(|it| frame::connect(it).is_ok());
        is_open || self.cluster.has_ended(id)
    }

    /// Whether the nodes that run lead everything, as far as one can: a single node has no controller, or no partitions.
    fn is_led(&self) -> bool {
        let running = || self.cluster.nodes().iter().filter(|node| node.process().is_some());
        let leads = |id: i32| running().any(|node| node.id() == id);
        let is_led = |node: &Node| {
            let standings = partitions(node).unwrap_or_default();
            standings.len() == TOPICS.len() && standings.iter().all(|standing| leads(standing.leader))
        };
        running().count() == 1 || running().filter(|node| node.id() != CONTROLLER).all(is_led)
    }
}

/// What a broker says of the only partition of a topic.
#[derive(Debug)]
pub(crate) struct Standing {
    pub(crate) topic: String,
    pub(crate) leader: i32,
    pub(crate) in_sync: Vec<i32>,
}

/// What a broker says of all partitions of ours that it knows.
pub(crate) fn partitions(node: &Node) -> io::Result<Vec<Standing>> {
    let names = topics();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let known = node.metadata(&names)?.topics.into_iter();
    let known = known.filter(|topic| ErrorCode::from(topic.error_code) == ErrorCode::None);
    let standing = known.filter_map(|topic| {
        let partition = topic.partitions.into_iter().next()?;
        let topic = topic.name?.to_string();
        Some(Standing { topic, leader: partition.leader_id, in_sync: partition.isr_nodes })
    });
    Ok(standing.collect())
}
