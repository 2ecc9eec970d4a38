//! Topics whose leaders are assigned to the nodes in turn, so that a load generator needs no Metadata requests.

use std::ops::Range;

use anyhow::ensure;
use milena_protocol::messages::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use milena_protocol::messages::elect_leaders::TopicPartitions;
use milena_protocol::messages::{CreateTopicsRequest, ElectLeadersRequest};

use super::{Cluster, NODES, PREFERRED, TIMEOUT_MS, wait_for};
use crate::server::leaders;

/// A topic with a replica of each partition on every node.
#[derive(Debug)]
pub(crate) struct SpreadTopic {
    pub(crate) name: String,
    /// One number for each partition. The preferred leader of number `n` is node `n % NODES + 1`.
    pub(crate) numbers: Range<usize>,
}

impl SpreadTopic {
    /// Creates the topic and waits until its leaders serve requests.
    pub(crate) fn create(&self, cluster: &Cluster, configs: &[(&str, &str)]) -> anyhow::Result<()> {
        let assignments = self.indexes().map(|partition_index| CreatableReplicaAssignment {
            partition_index,
            broker_ids: (0..NODES).map(|step| self.leader(partition_index + step)).collect(),
        });
        let configs = configs
            .iter()
            .map(|&(name, value)| CreatableTopicConfig { name: name.into(), value: Some(value.into()) });
        let topic = CreatableTopic {
            name: self.name.as_str().into(),
            num_partitions: -1,
            replication_factor: -1,
            assignments: assignments.collect(),
            configs: configs.collect(),
        };
        let request =
            CreateTopicsRequest { topics: vec![topic], timeout_ms: TIMEOUT_MS, validate_only: false };
        let response = cluster.node(1).request(7, &request)?;
        ensure!(
            response.topics.iter().all(|topic| topic.error_code == 0),
            "topic {} was rejected: {response:?}",
            self.name
        );
        self.restore(cluster)
    }

    /// Waits for all replicas to be in sync, elects the preferred leaders if needed, and waits until they serve requests.
    pub(crate) fn restore(&self, cluster: &Cluster) -> anyhow::Result<()> {
        cluster.await_in_sync(&self.name)?;
        let elected =
            TopicPartitions { topic: self.name.as_str().into(), partitions: self.indexes().collect() };
        let request = ElectLeadersRequest {
            election_type: PREFERRED,
            topic_partitions: Some(vec![elected]),
            timeout_ms: TIMEOUT_MS,
        };
        wait_for("the preferred leaders", || {
            let is_led =
                cluster.nodes.iter().all(|node| node.reports_leaders(&self.name, |index| self.leader(index)));
            if !is_led {
                cluster.node(1).request(2, &request).ok()?;
            }
            is_led.then_some(())
        })?;
        self.await_served(cluster)
    }

    /// Waits until a running node serves each partition as its leader.
    pub(crate) fn await_served(&self, cluster: &Cluster) -> anyhow::Result<()> {
        wait_for("leaders that serve requests", || {
            let running = cluster.nodes.iter().filter(|node| node.process.is_some());
            let served = running.map(|node| leaders(&node.address, &self.name, self.numbers.len()).ok());
            (served.sum::<Option<usize>>()? == self.numbers.len()).then_some(())
        })
    }

    pub(crate) fn indexes(&self) -> Range<i32> {
        0..self.numbers.len() as i32
    }

    pub(crate) fn leader(&self, index: i32) -> i32 {
        (self.numbers.start as i32 + index) % NODES + 1
    }
}
