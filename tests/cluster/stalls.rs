//! Three nodes whose only disks can be frozen. Each disk holds the node's partitions and its metadata log.
//!
//! Every topic has three partitions, so each node leads one partition and one coordinator of each kind.

use milena_protocol::messages::OffsetFetchRequest;
use milena_protocol::messages::metadata::MetadataResponsePartition;
use milena_protocol::{ErrorCode, Request};
use milena_tests::transactional::{self, Producer};
use milena_tests::{Flavor, LoopDisk, Node, Role, TestCluster, eventually, request};

use crate::TIMEOUT;

const TOPIC: &str = "orders";
const LEDGER: &str = "ledger";
const TOPICS: [&str; 4] = [TOPIC, LEDGER, "__consumer_offsets", "__transaction_state"];
const PARTITIONS: i32 = 3;
/// Group ids and transactional ids, one for each coordinator partition.
const IDS: [&str; 3] = ["a", "b", "c"];
/// Key types of FindCoordinator.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
const SETTINGS: [(&str, &str); 7] = [
    ("log.dir.stall.timeout.ms", "1000"),
    // Only stall detection can remove a replica from the ISR before the test times out.
    ("replica.lag.time.max.ms", "600000"),
    ("broker.session.timeout.ms", "600000"),
    ("min.insync.replicas", "2"),
    ("log.retention.ms", "-1"),
    ("offsets.topic.num.partitions", "3"),
    ("transaction.state.log.num.partitions", "3"),
];

struct Fixture {
    disks: Vec<LoopDisk>,
    cluster: TestCluster,
    /// The partition, offset and value of each acknowledged record of [`TOPIC`].
    acknowledged: Vec<(i32, i64, String)>,
}

impl Fixture {
    /// Starts the cluster, appends records, commits offset 1 for each group and leaves a transaction open for each id.
    fn start() -> (Self, [Producer; 3]) {
        let cluster = TestCluster::prepare(&[(Role::Combined, Flavor::Milena); 3], &SETTINGS).unwrap();
        let mount = |node: &Node| LoopDisk::mount(&node.dir().join("data"), 512 << 20);
        let disks = cluster.nodes().iter().map(mount).collect();
        let mut fixture = Self { disks, cluster, acknowledged: Vec::new() };
        fixture.cluster.start_all().unwrap();
        let topics = [TOPIC, LEDGER].map(|name| request::topic(name, PARTITIONS, 3, &[]));
        let request = request::create_topics(topics, 60_000);
        let response = fixture.cluster.node(1).send(7, &request).unwrap();
        assert!(response.topics.iter().all(|topic| topic.error_code == 0), "{response:?}");
        fixture.append("before");
        fixture.commit_offsets(1);
        let producers = IDS.map(|id| fixture.begin_transaction(id));
        fixture.await_full_isr();
        (fixture, producers)
    }

    fn append(&mut self, value: &str) {
        for index in 0..PARTITIONS {
            let offset = self.cluster.append((TOPIC, index), &[value.to_owned()]);
            self.acknowledged.push((index, offset, value.to_owned()));
        }
    }

    /// Sends a request to the coordinator of `id` until `error_code` finds no error in the response.
    fn call_coordinator<R: Request>(
        &self,
        (key_type, id): (i8, &str),
        version: i16,
        request: &R,
        error_code: impl Fn(&R::Response) -> i16,
    ) -> R::Response {
        let find = request::find_coordinator(key_type, id);
        eventually(&format!("{} of {id}", std::any::type_name::<R>()), TIMEOUT, || {
            let found = Some(self.cluster.node(1).send(3, &find).unwrap()).filter(|it| it.error_code == 0)?;
            let response = self.cluster.node(found.node_id).send(version, request).unwrap();
            (error_code(&response) == 0).then_some(response)
        })
    }

    fn commit_offsets(&self, committed_offset: i64) {
        for id in IDS {
            let request = request::commit(id, (TOPIC, 0), committed_offset, "");
            self.call_coordinator((GROUP, id), 8, &request, |it| it.topics[0].partitions[0].error_code);
        }
    }

    fn assert_offsets(&self, expected: i64) {
        for id in IDS {
            let request = OffsetFetchRequest { group_id: id.into(), topics: None, ..Default::default() };
            let response = self.call_coordinator((GROUP, id), 7, &request, |it| it.error_code);
            assert_eq!(response.topics[0].partitions[0].committed_offset, expected, "group {id}");
        }
    }

    fn begin_transaction(&self, id: &'static str) -> Producer {
        let init = transactional::init(id, 600_000);
        let response = self.call_coordinator((TRANSACTION, id), 4, &init, |it| it.error_code);
        let producer: Producer = (response.producer_id.into(), response.producer_epoch.into());
        let request = transactional::produce(id, LEDGER, producer, 0);
        eventually("a record in the transaction", TIMEOUT, || {
            let response = self.cluster.leader((LEDGER, 0))?.send(12, &request).unwrap();
            (response.responses[0].partition_responses[0].error_code == 0).then_some(())
        });
        producer
    }

    fn commit_transactions(&self, producers: [Producer; 3]) {
        for (id, producer) in IDS.into_iter().zip(producers) {
            let end = transactional::end(id, producer, true);
            self.call_coordinator((TRANSACTION, id), 5, &end, |it| it.error_code);
        }
        eventually("the records of all transactions", TIMEOUT, || {
            (self.cluster.read_committed((LEDGER, 0)).ok()?.len() == IDS.len()).then_some(())
        });
    }

    /// Waits until every partition satisfies `condition` in the Metadata response of every node.
    fn await_metadata(&self, description: &str, condition: impl Fn(&MetadataResponsePartition) -> bool) {
        for node in self.cluster.nodes() {
            eventually(&format!("{description} at node {}", node.id()), TIMEOUT, || {
                let topics = node.metadata(&TOPICS).unwrap().topics;
                topics
                    .iter()
                    .all(|it| it.error_code == 0 && it.partitions.iter().all(&condition))
                    .then_some(())
            });
        }
    }

    fn await_full_isr(&self) {
        self.await_metadata("full ISRs", |partition| partition.isr_nodes.len() == 3);
    }

    /// Checks that all replicas return, and that each acknowledged record is at its offset.
    fn assert_recovered(&mut self) {
        self.cluster.nodes().iter().for_each(|node| await_stalled(node, false));
        self.append("after");
        self.await_full_isr();
        for (index, offset, value) in &self.acknowledged {
            let partition = (TOPIC, *index);
            let record = eventually(&format!("offset {offset} of {partition:?}"), TIMEOUT, || {
                let records = self.cluster.leader(partition)?.read(partition).unwrap().ok()?;
                records.into_iter().find(|record| record.offset == *offset)
            });
            assert_eq!(record.value.as_ref(), Some(value), "{partition:?}");
            for node in self.cluster.nodes() {
                eventually("the record on every replica", TIMEOUT, || {
                    node.log_end(partition).unwrap().ok().filter(|end| end > offset)
                });
            }
        }
    }
}

fn await_stalled(node: &Node, is_stalled: bool) {
    let (dir, value) = (node.dir().join("data"), u8::from(is_stalled));
    let sample = format!(r#"milena_log_directory_stalled{{directory="{}"}} {value}"#, dir.display());
    eventually(&sample, TIMEOUT, || {
        node.page("/metrics").unwrap().1.lines().any(|line| line == sample).then_some(())
    });
    assert_eq!(node.page("/livez").unwrap().0, 200);
}

fn check_one_frozen_disk(is_active_controller: bool) {
    let (mut fixture, producers) = Fixture::start();
    let controller = fixture.cluster.controller(&[]);
    let id = if is_active_controller { controller } else { controller % 3 + 1 };
    let frozen = fixture.disks[id as usize - 1].freeze();
    fixture.append("during");
    await_stalled(fixture.cluster.node(id), true);
    fixture.await_metadata("other leaders", |it| {
        ![-1, id].contains(&it.leader_id) && !it.isr_nodes.contains(&id)
    });
    fixture.assert_offsets(1);
    fixture.commit_offsets(2);
    fixture.commit_transactions(producers);

    drop(frozen);
    fixture.assert_recovered();
    fixture.assert_offsets(2);
}

#[test]
fn broker_with_a_frozen_disk_gives_up_leadership_and_returns() {
    check_one_frozen_disk(false);
}

#[test]
fn active_controller_with_a_frozen_disk_gives_up_leadership_and_returns() {
    check_one_frozen_disk(true);
}

#[test]
fn stall_of_all_disks_loses_no_data() {
    let (mut fixture, producers) = Fixture::start();
    let frozen: Vec<_> = fixture.disks.iter().map(LoopDisk::freeze).collect();
    for index in 0..PARTITIONS {
        let leader = fixture.cluster.leader((TOPIC, index)).unwrap();
        let result = leader.append((TOPIC, index), &["rejected".to_owned()]).unwrap();
        assert_eq!(result, Err(ErrorCode::KafkaStorageError));
        await_stalled(leader, true);
    }

    drop(frozen);
    fixture.assert_recovered();
    fixture.assert_offsets(1);
    fixture.commit_transactions(producers);
}
