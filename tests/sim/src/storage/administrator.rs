//! Changes storage topics during the faults: DeleteRecords, a lower retention, moves between log directories, reassignments, and
//! deletion followed by creation. The start of a slow log recovery triggers one of the last two at once.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_client::Admin;
use milena_client::admin::{ConfigChange, ConfigResource};
use milena_protocol::messages::alter_replica_log_dirs::{AlterReplicaLogDir, AlterReplicaLogDirTopic};
use milena_protocol::messages::delete_records::{DeleteRecordsPartition, DeleteRecordsTopic};
use milena_protocol::messages::{AlterReplicaLogDirsRequest, DeleteRecordsRequest};
use milena_protocol::{NodeId, PartitionIndex};
use milena_sim_runtime::Random;
use tokio::time::sleep;

use super::Workload;
use super::topic::{Location, Topic};
use crate::clients::Client;
use crate::disk::{DATA, SECOND};
use crate::features::{Feature, occur};

pub(super) struct Administrator {
    client: Client,
    admin: Admin,
    workload: Workload,
    nodes: usize,
    random: Random,
}

impl Administrator {
    pub(super) fn new(client: &Client, workload: Workload, nodes: usize, random: Random) -> Self {
        Self { client: client.clone(), admin: client.admin("storage-admin"), workload, nodes, random }
    }

    /// Creates the topics, then changes them until the client is stopped.
    pub(super) async fn run(mut self) {
        for topic in &self.workload.topics {
            topic.create(&self.admin).await;
        }
        while !self.client.stop.is_cancelled() {
            let pause = Duration::from_millis(self.random.between(50, 500));
            let is_recovering =
                tokio::time::timeout(pause, self.workload.background.next_recovery()).await.is_ok();
            let Some(topic) = self.random.pick(&self.workload.topics).cloned() else { return };
            match topic.locate(&self.admin).await {
                Some(location) => drop(self.change(&topic, &location, is_recovering).await),
                None => drop(topic.create(&self.admin).await),
            }
        }
    }

    async fn change(&mut self, topic: &Topic, location: &Location, is_recovering: bool) -> Option<()> {
        let features = self.workload.features;
        match self.random.below(20) {
            0..=13 if is_recovering && features.has(Feature::Recreation) => self.recreate(topic).await,
            _ if is_recovering => self.reassign(topic).await,
            0 if features.has(Feature::Recreation) => self.recreate(topic).await,
            1 => self.reassign(topic).await,
            2..=5 if features.has(Feature::DeleteRecords) && topic.deletes => {
                self.delete_records(topic, location).await
            }
            6..=15 if features.has(Feature::Moves) => self.move_replica(topic, location).await,
            16 | 17 => self.lower_retention(topic).await,
            _ => None,
        }
    }

    /// Raises `retention.bytes` and lowers it again, which makes the brokers delete records inside a segment.
    async fn lower_retention(&self, topic: &Topic) -> Option<()> {
        let limit = topic.retention_bytes?;
        for bytes in [limit + 1, limit] {
            let change = [("retention.bytes".to_owned(), ConfigChange::Set(bytes.to_string()))];
            let changes = [(ConfigResource::topic(&topic.name), change.into())];
            self.admin.incremental_alter_configs(&changes, false).await.ok()?;
        }
        Some(())
    }

    async fn recreate(&mut self, topic: &Topic) -> Option<()> {
        let results = self.admin.delete_topics(std::slice::from_ref(&topic.name)).await.ok()?;
        self.confirmed(results.values().all(Result::is_ok))?;
        if self.random.one_in(4) {
            sleep(Duration::from_millis(self.random.below(500))).await;
        }
        self.confirmed(topic.create(&self.admin).await)
    }

    async fn reassign(&mut self, topic: &Topic) -> Option<()> {
        let mut candidates: Vec<NodeId> = (1..=self.nodes as i32).map(NodeId).collect();
        let replicas = (0..3).map(|_| candidates.remove(self.random.below(candidates.len() as u64) as usize));
        let assignment = BTreeMap::from([((topic.name.clone(), PartitionIndex(0)), replicas.collect())]);
        let results = self.admin.alter_reassignments(&assignment).await.ok()?;
        self.confirmed(results.values().all(Result::is_ok))
    }

    /// Counts a metadata change that succeeded during a log recovery.
    fn confirmed(&self, is_confirmed: bool) -> Option<()> {
        if is_confirmed && self.workload.background.is_recovering() {
            occur(Feature::RecoveryChanges, "metadata changes during log recovery");
        }
        is_confirmed.then_some(())
    }

    async fn delete_records(&mut self, topic: &Topic, location: &Location) -> Option<()> {
        let model = &self.workload.model;
        let (start, end) = model.bounds(location.id);
        // Half of the requests delete little, so that retention has work left.
        let highest = if self.random.one_in(2) { end } else { end.min(start + 10) };
        let offset = self.random.between(start as u64, highest as u64).cast_signed();
        let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset }];
        let topics = vec![DeleteRecordsTopic { name: topic.name.as_str().into(), partitions }];
        let leader = self.admin.broker(location.leader?).await.ok()?;
        let request = model.delete_requested(&topic.name, offset);
        leader.send(&DeleteRecordsRequest { topics, timeout_ms: 300 }).await.ok()?;
        model.delete_responded(request);
        Some(())
    }

    pub(super) async fn move_replica(&mut self, topic: &Topic, location: &Location) -> Option<()> {
        let topics = vec![AlterReplicaLogDirTopic { name: topic.name.as_str().into(), partitions: vec![0] }];
        let dir = AlterReplicaLogDir { path: (*self.random.pick(&[DATA, SECOND])?).into(), topics };
        let broker = self.admin.broker(*self.random.pick(&location.replicas)?).await.ok()?;
        broker.send(&AlterReplicaLogDirsRequest { dirs: vec![dir] }).await.ok().map(drop)
    }
}
