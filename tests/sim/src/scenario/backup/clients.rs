//! The clients of a restored cluster: the usual producers and groups, and a reader of whole replicas.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use milena_client::Admin;
use milena_core::fetcher::Key;
use milena_protocol::messages::FetchRequest;
use milena_protocol::messages::fetch::{FetchPartition, FetchTopic, PartitionData};
use milena_protocol::{ErrorCode, NodeId, Offset, Timestamp};
use milena_sim_runtime::Random;
use tokio::time::{sleep, timeout};

use super::PAUSE;
use crate::checks::Checks;
use crate::clients::{Client, EXTRA_PREFIX, IdempotentProducer, UNCLEAN, elect};
use crate::counters::{NO_SPACE_CALLS, counted};
use crate::features::Feature;
use crate::group::Member;
use crate::history::PartitionName;
use crate::scenario::{LEDGER, TOPIC, partitions_of};
use crate::shape::Shape;
use crate::storage::{CopyClient, SMALL_SKEW_MS_MAX, Workload, delivered_batches, earliest_offset};
use crate::transactions::{self, TransactionHistory, Writer};
use crate::writes::Scan;
use crate::{clock, consumers, streams_members};

/// During faults, the reader switches to another replica after this time.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// A read starts again after this many empty responses.
const EMPTY_FETCHES_MAX: u32 = 10;

struct Partition {
    name: PartitionName,
    key: Key,
    replicas: Vec<NodeId>,
}

/// Compares a cluster with the writes in its client's history.
pub(super) struct Auditor {
    client: Client,
    workload: Workload,
    observed: Rc<RefCell<Checks>>,
    last_error: RefCell<Option<String>>,
    /// The count of [`NO_SPACE_CALLS`] before this cluster was audited.
    earlier_full_calls: u64,
    /// For a restored cluster, a time before its restore.
    created_at: Timestamp,
}

impl Auditor {
    pub(super) fn new(client: &Client, workload: &Workload, observed: &Rc<RefCell<Checks>>) -> Rc<Self> {
        let (client, workload, observed) = (client.clone(), workload.clone(), observed.clone());
        Rc::new(Self {
            client,
            workload,
            observed,
            last_error: RefCell::default(),
            earlier_full_calls: counted(NO_SPACE_CALLS),
            created_at: clock::now(),
        })
    }

    pub(super) fn problem(&self) -> String {
        format!("last failed read: {}", self.last_error.borrow().as_deref().unwrap_or("none"))
    }

    /// Returns the topics that clients write to. A storage topic can be missing at the restored point.
    pub(super) fn topics(&self) -> Vec<String> {
        let storage = self.workload.topics.iter().map(|topic| topic.name.clone());
        [TOPIC, LEDGER].map(str::to_owned).into_iter().chain(storage).collect()
    }

    /// Returns the partitions that have not acknowledged a write since the restore.
    pub(super) fn unwritten(&self) -> Vec<PartitionName> {
        let is_unwritten = |it: &Partition| self.end(it.key) == self.restored_end(it.key);
        self.partitions(&self.topics()).into_iter().filter(is_unwritten).map(|it| it.name).collect()
    }

    /// Returns the clients, which run until they are stopped.
    pub(super) fn clients(self: &Rc<Self>, shape: &Shape) -> Vec<LocalBoxFuture<'static, ()>> {
        let (client, history) = (&self.client, &self.client.history);
        let mut clients = self.workload.producers(client);
        for (Partition { name, key, .. }, lane) in self.partitions(&[TOPIC.to_owned()]).into_iter().zip(0..) {
            // The member checks the restored offset against these two bounds.
            let lowest = history.writes(|writes| writes.committed_offset(&name)).unwrap_or(0);
            history.committed(&name, i32::MIN, lowest);
            history.commits(&name, self.restored_end(key).0);
            clients.push(Box::pin(IdempotentProducer::new(client.clone(), lane, name).run_from(0, 1)));
        }
        if shape.has_group {
            clients.push(Box::pin(Member::new(client.clone(), 0, partitions_of(TOPIC)).run()));
        }
        let owners = consumers::Owners::default();
        for number in (0..consumers::MEMBERS).filter(|_| shape.has_modern_groups) {
            clients.push(Box::pin(consumers::member(
                client.clone(),
                owners.clone(),
                number,
                partitions_of(TOPIC),
            )));
        }
        if shape.has_modern_groups {
            clients.extend(streams_members::clients(client, &partitions_of(TOPIC)));
        }
        for id in 0..transactions::IDS {
            clients.push(Box::pin(self.clone().continue_writer(id)));
        }
        clients.push(Box::pin(self.clone().read_at_random()));
        clients
    }

    /// Deletes the topics without records. One with a single replica would stay offline after the loss of its disk.
    pub(super) async fn delete_extra_topics(self: Rc<Self>) {
        let admin = self.client.admin("admin");
        loop {
            let image = self.observed.borrow().newest_image();
            let names = image.iter().flat_map(|image| image.topics()).map(|topic| topic.name.to_string());
            let names: Vec<_> = names.filter(|name| name.starts_with(EXTRA_PREFIX)).collect();
            if names.is_empty() {
                return;
            }
            admin.delete_topics(&names).await.ok();
            sleep(PAUSE).await;
        }
    }

    /// Elects the only replica of each offline partition without records, which may have lost its disk.
    pub(super) async fn elect_single_replicas(&self) {
        loop {
            let image = self.observed.borrow().newest_image();
            let topics = image.iter().flat_map(|image| image.topics());
            let offline = topics
                .filter(|topic| topic.name.starts_with(EXTRA_PREFIX))
                .filter(|topic| topic.partitions().any(|(_, it)| it.replicas.len() == 1 && it.leader.0 < 0));
            let names: Vec<_> = offline.map(|topic| topic.name.to_string()).collect();
            if names.is_empty() {
                return;
            }
            self.failed(format!("{names:?} have a partition without a leader"));
            elect(&self.client.admin("admin"), UNCLEAN, Some(&names)).await;
            sleep(PAUSE).await;
        }
    }

    /// Reads each replica of `topics`. Retries on errors.
    pub(super) async fn read_all(self: Rc<Self>, topics: Vec<String>) {
        let admin = self.client.admin("auditor");
        for partition in self.partitions(&topics) {
            for node in &partition.replicas {
                while !self.read(&admin, &partition, *node).await {
                    sleep(PAUSE).await;
                }
            }
        }
    }

    /// Checks the restored offset of a writer's group, and then runs the writer.
    async fn continue_writer(self: Rc<Self>, id: u32) {
        let writer =
            Writer::new(self.client.clone(), TransactionHistory::default(), id, partitions_of(LEDGER));
        let (admin, group) = (self.client.admin("auditor"), writer.name());
        let committed = loop {
            match admin.group_offsets(&group).await {
                Ok(offsets) => break offsets.into_values().next(),
                Err(error) => self.failed(format!("the offsets of {group}: {error}")),
            }
            sleep(PAUSE).await;
        };
        let end = self.partitions(&[LEDGER.to_owned()]).first().map(|it| self.restored_end(it.key));
        if committed.as_ref().map(|it| it.offset) > end {
            self.client
                .history
                .violated(format!("{group} has {committed:?}, above the restored end {end:?}"));
        }
        let transaction = committed.as_ref().map(|it| it.metadata.as_str());
        self.client.history.check_writes(|writes| writes.check_offset_transaction(&group, transaction));
        writer.run().await;
    }

    /// Reads replicas and moves them between directories, also during the import.
    async fn read_at_random(self: Rc<Self>) {
        let (admin, mut random) = (self.client.admin("auditor"), Random::new(self.client.seed ^ 0xa0d1));
        let (partitions, mut mover) =
            (self.partitions(&self.topics()), CopyClient::new(&self.client, &self.workload));
        while !self.client.stop.is_cancelled()
            && let Some(partition) = random.pick(&partitions)
            && let Some(node) = random.pick(&partition.replicas)
        {
            timeout(READ_TIMEOUT, self.read(&admin, partition, *node)).await.ok();
            if self.workload.features.has(Feature::Moves)
                && let Some(topic) = self.workload.topics.iter().find(|it| it.name == partition.name.0)
            {
                mover.move_replica(topic).await;
            }
            sleep(PAUSE).await;
        }
    }

    /// Reports violations to the history. Returns false if the read could not be completed.
    async fn read(&self, admin: &Admin, partition: &Partition, node: NodeId) -> bool {
        let name = format!("{}-{} on node {}", partition.name.0, partition.name.1, node.0);
        let Some(start) = earliest_offset(admin, &partition.name, node).await.map(Offset) else {
            self.failed(format!("{name}: ListOffsets fails"));
            return false;
        };
        let topic = self.workload.topics.iter().find(|topic| topic.name == partition.name.0);
        let was_full = counted(NO_SPACE_CALLS) > self.earlier_full_calls;
        let retention_ms = topic.and_then(|topic| topic.retention_ms).filter(|_| was_full);
        // The clocks of the controller and of the broker can both be wrong.
        let expired_until = retention_ms
            .map(|ms| clock::now().plus_ms(SMALL_SKEW_MS_MAX.cast_signed() - ms.cast_signed()))
            .filter(|until| until.plus_ms(SMALL_SKEW_MS_MAX.cast_signed()) > self.created_at);
        let mut scan = Scan {
            name,
            key: partition.key,
            compacts: topic.is_some_and(|topic| topic.compacts),
            has_size_limit: topic.is_some_and(|topic| topic.retention_bytes.is_some()),
            expired_until,
            offsets: start..start,
            batches: Vec::new(),
        };
        if let Err(error) = self.fetch_all(admin, node, &mut scan).await {
            self.failed(format!("{}, fetch from {}: {error}", scan.name, scan.offsets.end.0));
            return false;
        }
        self.client.history.check_writes(|writes| writes.check_scan(&scan));
        true
    }

    /// Reads to the newest last stable offset, because the cleaner can use any record below it to replace an earlier one.
    async fn fetch_all(&self, admin: &Admin, node: NodeId, scan: &mut Scan) -> Result<(), String> {
        let (mut end, mut empty_fetches) = (self.end(scan.key), 0);
        while scan.offsets.end < end {
            let data = fetch(admin, node, scan.key, scan.offsets.end).await.ok_or("no response")?;
            let (code, stable, high) =
                (ErrorCode::from(data.error_code), data.last_stable_offset, data.high_watermark);
            if code != ErrorCode::None || empty_fetches == EMPTY_FETCHES_MAX {
                return Err(format!(
                    "{code:?}, last stable offset {stable}, high watermark {high}, expected {end:?}"
                ));
            }
            end = end.max(Offset(stable));
            let batches = delivered_batches(data);
            match batches
                .last()
                .map(|(last, _)| last.header().next_offset())
                .filter(|next| *next > scan.offsets.end)
            {
                Some(next) => scan.offsets.end = next,
                None => empty_fetches += 1,
            }
            scan.batches.extend(batches);
        }
        Ok(())
    }

    fn partitions(&self, topics: &[String]) -> Vec<Partition> {
        let mut partitions = Vec::new();
        let Some(image) = self.observed.borrow().newest_image() else { return partitions };
        for topic in topics.iter().filter_map(|name| image.topic(name)) {
            partitions.extend(topic.partitions().map(|(index, partition)| Partition {
                name: (topic.name.to_string(), index.0),
                key: Key { topic_id: topic.id, partition: index },
                replicas: partition.replicas.to_vec(),
            }));
        }
        partitions
    }

    fn end(&self, key: Key) -> Offset {
        self.client.history.writes(|writes| writes.end(key)).unwrap_or(Offset::ZERO)
    }

    fn restored_end(&self, key: Key) -> Offset {
        self.client.history.writes(|writes| writes.restored_end(key)).unwrap_or(Offset::ZERO)
    }

    fn failed(&self, error: String) {
        self.last_error.replace(Some(format!("{} {error}", clock::format(clock::now()))));
    }
}

async fn fetch(admin: &Admin, node: NodeId, key: Key, offset: Offset) -> Option<PartitionData> {
    let partition = FetchPartition {
        partition: key.partition.0,
        current_leader_epoch: -1,
        fetch_offset: offset.0,
        // Some fetches must begin inside a chunk and inside a transaction.
        partition_max_bytes: if offset.0 % 2 == 0 { 2_000 } else { 1 << 20 },
        ..Default::default()
    };
    let topics =
        vec![FetchTopic { topic_id: key.topic_id.0, partitions: vec![partition], ..Default::default() }];
    let request =
        FetchRequest { max_wait_ms: 200, min_bytes: 1, isolation_level: 1, topics, ..Default::default() };
    let response = admin.broker(node).await.ok()?.send(&request).await.ok()?;
    response.responses.into_iter().next()?.partitions.into_iter().next()
}
