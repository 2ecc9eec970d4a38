//! Tests replication between broker processes: acknowledged records survive a leader failure, and all replicas have the same
//! bytes.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::PathBuf;

use milena_protocol::messages::fetch::FetchRequest;
use milena_protocol::messages::metadata::MetadataResponsePartition;
use milena_protocol::messages::produce::ProduceRequest;
use milena_protocol::records::batches;
use milena_protocol::{ErrorCode, Records, Timestamp, Uuid};
use milena_tests::{Flavor, Node, Role, TestCluster, eventually, frame, java, request};

use crate::TIMEOUT;

const TOPIC: &str = "truck_gps";
/// An unresponsive broker leaves the ISR long before its session expires. Each broker is in a separate rack.
const SETTINGS: &[(&str, &str)] = &[
    ("replica.lag.time.max.ms", "3000"),
    ("broker.session.timeout.ms", "9000"),
    ("broker.rack", "{directory}"),
    ("replica.selector.class", "org.apache.kafka.common.replica.RackAwareReplicaSelector"),
];

/// A cluster with one partition that has three replicas and `min.insync.replicas=2`.
struct Fixture {
    cluster: TestCluster,
    acknowledged: BTreeSet<String>,
    sent: usize,
    /// Number of filler bytes in each record.
    padding: usize,
}

impl Fixture {
    fn new(nodes: &[(Role, Flavor)]) -> Self {
        let mut cluster = TestCluster::prepare(nodes, SETTINGS).unwrap();
        cluster.start_all().unwrap();
        let mut fixture = Self { cluster, acknowledged: BTreeSet::new(), sent: 0, padding: 0 };
        fixture.create_topic();
        fixture
    }

    fn brokers(&self) -> Vec<i32> {
        let all = self.cluster.bootstrap();
        let is_broker = |node: &&Node| all.split(',').any(|address| address == node.bootstrap());
        let running = self.cluster.nodes().iter().filter(is_broker).filter(|node| node.process().is_some());
        running.map(Node::id).collect()
    }

    fn create_topic(&mut self) {
        let configs = [("min.insync.replicas", "2"), ("segment.bytes", "1048576")];
        // With this order, broker 2 becomes leader when broker 1 fails, and broker 1 when broker 2 fails.
        let request =
            request::create_topics([request::assigned_topic(TOPIC, &[&[1, 2, 3]], &configs)], 30_000);
        let broker_id = self.brokers()[0];
        eventually("the topic", TIMEOUT, || {
            let node = self.cluster.node(broker_id);
            let response = node.send(7, &request).ok()?;
            let created = &response.topics[0];
            match ErrorCode::from(created.error_code) {
                ErrorCode::None => Some(()),
                // An earlier attempt succeeded.
                ErrorCode::TopicAlreadyExists => {
                    let existing = node.metadata(&[TOPIC]).ok()?.topics.pop()?;
                    (existing.error_code == 0).then_some(())
                }
                _ => None,
            }
        });
    }

    /// Returns the partition metadata from any broker except `excluded`.
    fn partition(&self, excluded: i32) -> Option<MetadataResponsePartition> {
        let broker_id = self.brokers().into_iter().find(|id| *id != excluded)?;
        let mut metadata = self.cluster.node(broker_id).metadata(&[TOPIC]).ok()?;
        metadata.topics.pop()?.partitions.pop()
    }

    fn leader(&self, excluded: i32) -> Option<i32> {
        self.partition(excluded).map(|partition| partition.leader_id).filter(|leader| *leader >= 0)
    }

    /// Returns the group's coordinator as reported by any broker except `excluded`.
    fn coordinator(&self, excluded: i32) -> Option<i32> {
        let broker_id = self.brokers().into_iter().find(|id| *id != excluded)?;
        let request = request::find_coordinator(0, "drivers");
        let response = self.cluster.node(broker_id).send(4, &request).ok()?;
        let found = response.coordinators.first().filter(|found| found.error_code == 0)?;
        Some(found.node_id).filter(|id| *id != excluded)
    }

    fn await_isr(&self, size: usize) {
        eventually(&format!("{size} replicas in sync"), TIMEOUT, || {
            let partition = self.partition(-1)?;
            (partition.isr_nodes.len() == size && partition.leader_id >= 0).then_some(())
        });
    }

    /// Retries one record until all in-sync replicas acknowledge it. The record may be stored more than once.
    fn produce(&mut self, excluded: i32) {
        let value = format!("position {:05}{}", self.sent, "x".repeat(self.padding));
        self.sent += 1;
        let batch = request::batch(Timestamp(1_700_000_000_000), value.as_bytes());
        let request = ProduceRequest { timeout_ms: 5_000, ..request::produce((TOPIC, 0), -1, batch) };
        eventually("an acknowledgement", TIMEOUT, || {
            let leader = self.leader(excluded)?;
            let response = self.cluster.node(leader).send(9, &request).ok()?;
            (response.responses[0].partition_responses[0].error_code == 0).then_some(())
        });
        self.acknowledged.insert(value);
    }

    fn produce_many(&mut self, count: usize, excluded: i32) {
        (0..count).for_each(|_| self.produce(excluded));
    }

    /// Returns every value that a consumer reads from broker `id`, which may be a follower.
    fn read_all(&self, id: i32) -> io::Result<Vec<String>> {
        let (mut stream, mut offset, mut values) =
            (frame::connect(&self.cluster.node(id).bootstrap())?, 0, Vec::new());
        loop {
            let request = request::fetch((TOPIC, 0), offset, 1 << 20);
            let response = frame::exchange(&mut stream, 12, &request)?;
            let data = &response.responses[0].partitions[0];
            if data.error_code != 0 {
                return Err(io::Error::other(format!("{:?}", ErrorCode::from(data.error_code))));
            }
            let Some(Records::Bytes(bytes)) = &data.records else { return Ok(values) };
            if bytes.is_empty() {
                return Ok(values);
            }
            for batch in batches(bytes.clone()).map(Result::unwrap) {
                offset = batch.header().next_offset().0;
                let records = batch.records().unwrap().map(Result::unwrap);
                values
                    .extend(records.map(|record| String::from_utf8(record.value.unwrap().to_vec()).unwrap()));
            }
        }
    }

    /// Returns the bytes of the log on a node, without preallocated space.
    fn log_bytes(&self, id: i32) -> Vec<u8> {
        let dir = self.cluster.node(id).dir().join("data").join(format!("{TOPIC}-0"));
        let mut segments: Vec<PathBuf> =
            fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
        segments.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
        segments.sort();
        let bytes = segments.iter().flat_map(|path| fs::read(path).unwrap()).collect::<Vec<_>>();
        let whole = batches(bytes.into()).map_while(Result::ok);
        whole.flat_map(|batch| batch.into_bytes().to_vec()).collect()
    }

    /// Asserts that every replica has all acknowledged records and that all logs are identical.
    fn assert_replicated(&self) {
        self.await_isr(3);
        let brokers = eventually("the replicas", TIMEOUT, || self.partition(-1)).replica_nodes;
        for id in &brokers {
            eventually(&format!("all records at broker {id}"), TIMEOUT, || {
                let values: BTreeSet<String> = self.read_all(*id).ok()?.into_iter().collect();
                self.acknowledged.is_subset(&values).then_some(())
            });
        }
        eventually("logs of the same bytes", TIMEOUT, || {
            let logs: Vec<_> = brokers.iter().map(|id| self.log_bytes(*id)).collect();
            (!logs[0].is_empty() && logs.windows(2).all(|pair| pair[0] == pair[1])).then_some(())
        });
    }
}

const OURS: (Role, Flavor) = (Role::Combined, Flavor::Milena);

#[test]
fn acknowledged_records_survive_the_leader_that_is_killed() {
    let mut fixture = Fixture::new(&[OURS; 3]);
    fixture.await_isr(3);
    fixture.produce_many(50, -1);
    for _ in 0..3 {
        let leader = eventually("a leader", TIMEOUT, || fixture.leader(-1));
        fixture.cluster.kill(leader);
        fixture.produce_many(30, leader);
        fixture.cluster.restart(leader).unwrap();
        fixture.produce_many(10, -1);
        fixture.assert_replicated();
    }
}

#[test]
fn clean_shutdown_moves_the_leader_and_loses_nothing() {
    let mut fixture = Fixture::new(&[OURS; 3]);
    fixture.await_isr(3);
    for id in [1, 2, 3] {
        fixture.produce_many(10, -1);
        fixture.cluster.stop(id);
        fixture.produce_many(10, id);
        fixture.cluster.restart(id).unwrap();
        fixture.await_isr(3);
    }
    fixture.assert_replicated();
}

#[test]
fn deleted_records_are_deleted_on_every_replica() {
    let mut fixture = Fixture::new(&[OURS; 3]);
    fixture.await_isr(3);
    fixture.produce_many(10, -1);
    let leader = fixture.leader(-1).unwrap();
    let request = request::delete_records((TOPIC, 0), 6);
    let response = fixture.cluster.node(leader).send(2, &request).unwrap();
    let partition = &response.topics[0].partitions[0];
    assert_eq!((partition.error_code, partition.low_watermark), (0, 6));
    fixture.acknowledged = (6..10).map(|number| format!("position {number:05}")).collect();
    for id in [1, 2, 3] {
        fixture.cluster.stop(id);
        fixture.cluster.restart(id).unwrap();
        fixture.await_isr(3);
    }
}

#[test]
fn reassignment_moves_a_replica_under_a_throttle() {
    let mut fixture = Fixture::new(&[OURS; 4]);
    fixture.await_isr(3);
    fixture.padding = 20_000;
    fixture.produce_many(50, -1);
    let mut replicas = fixture.partition(-1).unwrap().replica_nodes;
    replicas[2] = (1..=4).find(|id| !replicas.contains(id)).unwrap();
    let partition = format!(r#"{{"topic": "{TOPIC}", "partition": 0, "replicas": {replicas:?}}}"#);
    let file = fixture.cluster.node(1).dir().join("reassignment.json");
    fs::write(&file, format!(r#"{{"version": 1, "partitions": [{partition}]}}"#)).unwrap();
    let (bootstrap, file) = (fixture.cluster.bootstrap(), file.to_string_lossy().into_owned());
    let reassign = |arguments: &[&str]| {
        let shared = ["--bootstrap-server", &bootstrap, "--reassignment-json-file", &file];
        java::tool(
            "org.apache.kafka.tools.reassign.ReassignPartitionsCommand",
            &[&shared[..], arguments].concat(),
        )
    };
    let output = reassign(&["--execute", "--throttle", "1000000"]).unwrap();
    assert!(output.contains("Successfully started"), "{output}");
    eventually("the end of the reassignment", TIMEOUT, || {
        let output = reassign(&["--verify"]).unwrap();
        output.contains("is completed").then_some(())
    });
    let moved = fixture.partition(-1).unwrap().replica_nodes;
    assert_eq!(moved.iter().collect::<BTreeSet<_>>(), replicas.iter().collect());
    fixture.assert_replicated();
}

#[test]
fn committed_offsets_survive_their_coordinator_that_is_killed() {
    let mut fixture = Fixture::new(&[OURS; 3]);
    fixture.await_isr(3);
    let offset = |fixture: &Fixture, excluded: i32| {
        let request = request::fetch_offset("drivers", TOPIC, Uuid::nil());
        let response = fixture.cluster.node(fixture.coordinator(excluded)?).send(8, &request).ok()?;
        let group = response.groups.first().filter(|group| group.error_code == 0)?;
        Some(group.topics[0].partitions[0].committed_offset)
    };
    for round in 1..=3 {
        let request = request::commit("drivers", (TOPIC, 0), round, "");
        eventually("a commit", TIMEOUT, || {
            let response = fixture.cluster.node(fixture.coordinator(-1)?).send(8, &request).ok()?;
            (response.topics[0].partitions[0].error_code == 0).then_some(())
        });
        // The offsets topic needs only one in-sync replica. Wait for all, or killing the coordinator could lose the commit.
        eventually("offsets on every broker", TIMEOUT, || {
            let mut metadata =
                fixture.cluster.node(fixture.brokers()[0]).metadata(&["__consumer_offsets"]).ok()?;
            let partitions = metadata.topics.pop()?.partitions;
            partitions.iter().all(|partition| partition.isr_nodes.len() == 3).then_some(())
        });
        let coordinator = eventually("a coordinator", TIMEOUT, || fixture.coordinator(-1));
        fixture.cluster.kill(coordinator);
        let found =
            eventually("the offset at the new coordinator", TIMEOUT, || offset(&fixture, coordinator));
        assert_eq!(found, round);
        fixture.cluster.restart(coordinator).unwrap();
    }
}

#[test]
fn silent_follower_leaves_the_isr_and_comes_back() {
    let mut fixture = Fixture::new(&[OURS; 3]);
    fixture.await_isr(3);
    fixture.produce_many(5, -1);
    let leader = fixture.leader(-1).unwrap();
    let silent = (1..=3).find(|id| *id != leader).unwrap();
    fixture.cluster.node(silent).process().unwrap().signal("STOP");
    fixture.produce_many(5, silent);
    let leader = eventually("a leader", TIMEOUT, || fixture.leader(silent));
    let page = fixture.cluster.node(leader).page("/metrics").unwrap().1;
    let is_out = page.lines().any(|line| line == "milena_under_replicated_partitions 1");
    assert!(is_out, "records must not be acknowledged before the follower leaves the ISR:\n{page}");
    // The leader has the new ISR before the other brokers do.
    eventually("in-sync replicas without the silent one", TIMEOUT, || {
        (!fixture.partition(silent)?.isr_nodes.contains(&silent)).then_some(())
    });
    fixture.cluster.node(silent).process().unwrap().signal("CONT");
    fixture.assert_replicated();
}

#[test]
fn consumer_is_sent_to_the_replica_in_its_rack() {
    let mut fixture = Fixture::new(&[OURS; 3]);
    fixture.await_isr(3);
    fixture.produce_many(5, -1);
    for id in 1..=3 {
        let rack = fixture.cluster.node(id).dir().display().to_string();
        // The leader suggests only in-sync replicas, and leadership may have moved in the meantime.
        eventually(&format!("a redirect to broker {id}"), TIMEOUT, || {
            let leader = fixture.leader(-1)?;
            let request =
                FetchRequest { rack_id: rack.clone().into(), ..request::fetch((TOPIC, 0), 0, 1 << 20) };
            let response = fixture.cluster.node(leader).send(12, &request).ok()?;
            let data = response.responses[0].partitions.first().filter(|data| data.error_code == 0)?;
            let has_records = data.records.as_ref().is_some_and(|records| !records.is_empty());
            assert_eq!(has_records, data.preferred_read_replica == -1);
            (data.preferred_read_replica == if id == leader { -1 } else { id }).then_some(())
        });
        eventually("the records at the replica", TIMEOUT, || {
            (fixture.read_all(id).ok()?.len() >= 5).then_some(())
        });
    }
}

/// Apache Kafka and Milena replicate from each other with either as leader, and vote in the same quorum.
#[test]
fn replicas_on_milena_and_apache_kafka_form_one_partition() {
    let mut fixture = Fixture::new(&[OURS, (Role::Combined, Flavor::Kafka), OURS]);
    fixture.await_isr(3);
    let mut led = BTreeSet::new();
    for _ in 0..12 {
        fixture.produce_many(20, -1);
        let leader = eventually("a leader", TIMEOUT, || fixture.leader(-1));
        led.insert(fixture.cluster.node(leader).flavor());
        fixture.cluster.kill(leader);
        fixture.produce_many(20, leader);
        fixture.cluster.restart(leader).unwrap();
        fixture.produce_many(5, -1);
        fixture.assert_replicated();
        if led.len() == 2 {
            return;
        }
    }
    panic!("only {led:?} led");
}
