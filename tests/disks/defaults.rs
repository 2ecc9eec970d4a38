//! With default settings, a power loss or a replaced disk loses no record that Kafka's producer saw acknowledged.

use std::collections::BTreeSet;
use std::fs;

use milena_protocol::{ErrorCode, Uuid};
use milena_tests::{LoopDisk, Process, TestCluster, eventually, java, request};
use tempfile::TempDir;

use crate::TIMEOUT;

const PARTITION: (&str, i32) = ("orders", 0);
const DISK_BYTES: u64 = 256 << 20;

/// A cluster whose files name only ids, addresses and directories, and whose nodes each have a disk.
struct Defaults {
    /// Kafka's VerifiableProducer, which uses `acks=all` and prints each acknowledged value.
    producer: Process,
    cluster: TestCluster,
    disks: Vec<LoopDisk>,
}

impl Defaults {
    fn start(count: usize) -> Self {
        let directory = TempDir::with_prefix("milena-defaults-").unwrap();
        let mut cluster = TestCluster::prepare_default(directory, count, None).unwrap();
        let disks = cluster.nodes().iter().map(|node| LoopDisk::mount(&node.dir().join("data"), DISK_BYTES));
        let disks = disks.collect();
        cluster.start_all().unwrap();
        let create = request::create_topics([request::topic(PARTITION.0, -1, -1, &[])], 30_000);
        assert_eq!(cluster.node(1).send(7, &create).unwrap().topics[0].error_code, 0);
        let mut command = java::java();
        command.args(["org.apache.kafka.tools.VerifiableProducer", "--topic", PARTITION.0]);
        command.args(["--throughput", "500", "--bootstrap-server", &cluster.bootstrap()]);
        let defaults = Self { producer: Process::start(command).unwrap(), cluster, disks };
        defaults.await_more_records();
        defaults
    }

    fn acknowledged(&self) -> BTreeSet<String> {
        let events = self.producer.lines().into_iter();
        let events = events.filter_map(|line| serde_json::from_str::<serde_json::Value>(&line).ok());
        let sent = events.filter(|event| event["name"] == "producer_send_success");
        sent.map(|event| event["value"].as_str().unwrap().to_owned()).collect()
    }

    fn await_more_records(&self) {
        let wanted = self.acknowledged().len() + 100;
        eventually("acknowledged records", TIMEOUT, || (self.acknowledged().len() >= wanted).then_some(()));
    }

    fn leader(&self) -> i32 {
        eventually("a leader", TIMEOUT, || Some(self.cluster.leader(PARTITION)?.id()))
    }

    fn cut_power(&mut self, id: i32) {
        self.cluster.kill(id);
        self.disks[id as usize - 1].cut_power();
        self.cluster.restart(id).unwrap();
    }

    fn replace_disk(&mut self, id: i32) {
        self.cluster.kill(id);
        for entry in fs::read_dir(self.cluster.node(id).dir().join("data")).unwrap() {
            let path = entry.unwrap().path();
            fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path)).unwrap();
        }
        self.cluster.restart(id).unwrap();
    }

    fn assert_nothing_is_lost(&self) {
        let acknowledged = self.acknowledged();
        let read =
            eventually("the records", TIMEOUT, || self.cluster.leader(PARTITION)?.read(PARTITION).ok()?.ok());
        let read: BTreeSet<String> = read.into_iter().filter_map(|record| record.value).collect();
        assert_eq!(acknowledged.difference(&read).count(), 0, "lost records of {}", acknowledged.len());
        self.await_more_records();
    }
}

#[test]
fn single_broker_keeps_records_and_offsets_through_a_power_loss() {
    let mut defaults = Defaults::start(1);
    defaults.cut_power(1);
    defaults.assert_nothing_is_lost();

    let node = defaults.cluster.node(1);
    eventually("the commit", TIMEOUT, || {
        node.send(4, &request::find_coordinator(0, "readers")).ok()?;
        let response = node.send(8, &request::commit("readers", PARTITION, 77, "")).ok()?;
        ErrorCode::from(response.topics[0].partitions[0].error_code).is_none().then_some(())
    });
    defaults.cut_power(1);
    let fetch = request::fetch_offset("readers", PARTITION.0, Uuid::nil());
    let committed = eventually("the coordinator", TIMEOUT, || {
        let response = defaults.cluster.node(1).send(7, &fetch).ok().filter(|it| it.error_code == 0)?;
        Some(response.topics[0].partitions[0].committed_offset)
    });
    assert_eq!(committed, 77);
}

#[test]
fn three_nodes_keep_records_through_a_replaced_disk_and_a_power_loss() {
    let mut defaults = Defaults::start(3);
    for fail in [Defaults::replace_disk, Defaults::cut_power] {
        let leader = defaults.leader();
        fail(&mut defaults, leader);
        defaults.assert_nothing_is_lost();
        let is_whole =
            || defaults.cluster.node(leader).reports_all(PARTITION.0, |it| it.isr_nodes.len() == 3);
        eventually("three in-sync replicas", TIMEOUT, || is_whole().then_some(()));
    }
}
