//! Topics whose leaders are assigned to the nodes in turn, so that a load generator needs no Metadata requests.

use std::ops::Range;

use milena_protocol::messages::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};

use super::{Cluster, NODES, wait_for};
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
        cluster.request_topic(topic)?;
        self.restore(cluster)
    }

    /// Waits for all replicas to be in sync, elects the preferred leaders if needed, and waits until they serve requests.
    pub(crate) fn restore(&self, cluster: &Cluster) -> anyhow::Result<()> {
        cluster.await_in_sync(&self.name)?;
        cluster.elect(&self.name, self.indexes().collect(), |index| self.leader(index))?;
        self.await_served(cluster)
    }

    /// Waits until a running node serves each partition as its leader.
    pub(crate) fn await_served(&self, cluster: &Cluster) -> anyhow::Result<()> {
        wait_for("leaders that serve requests", || {
            let running = cluster.nodes().iter().filter(|node| node.process().is_some());
            let served = running.map(|node| leaders(&node.bootstrap(), &self.name, self.numbers.len()).ok());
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
