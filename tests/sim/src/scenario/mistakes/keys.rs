//! A compacted topic whose tombstones and markers expire within seconds. Each key is written once, and may be deleted once.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use milena_client::Admin;
use milena_client::admin::NewTopic;
use milena_protocol::messages::produce::{PartitionProduceData, TopicProduceData};
use milena_protocol::messages::{EndTxnRequest, InitProducerIdRequest, ProduceRequest};
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{ErrorCode, NodeId, ProducerEpoch, ProducerId, Records};
use milena_sim_runtime::Random;
use tokio::time::sleep;

use super::clients::fetch;
use super::cluster::Cluster;
use crate::clients::{Client, connection_to_leader};
use crate::clock;
use crate::counters::count;
use crate::transactions::{TRANSACTION, find_coordinator};

pub(super) const TOPIC: &str = "keyed";
const CONFIGS: [(&str, &str); 4] = [
    ("cleanup.policy", "compact"),
    ("delete.retention.ms", "500"),
    ("segment.ms", "400"),
    ("min.cleanable.dirty.ratio", "0"),
];
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Live,
    Deleted,
    Aborted,
    /// A request got no response.
    Unknown,
}

/// The state that the writer shares with the administrator.
#[derive(Debug, Default)]
pub(super) struct Keys {
    states: RefCell<BTreeMap<u32, State>>,
    /// The offset after the last acknowledged record.
    end: Cell<i64>,
    pub(super) is_paused: Cell<bool>,
    is_idle: Cell<bool>,
}

/// One producer id with its epoch. Without a transactional id, it is only idempotent.
struct Session<'a> {
    admin: &'a Admin,
    keys: &'a Keys,
    transactional_id: Option<&'static str>,
    producer: (i64, i16),
    sequence: i32,
}

/// Creates the topic, and then writes and deletes keys forever.
pub(super) async fn write(client: Client, keys: Rc<Keys>) {
    let (admin, mut random) = (client.admin("writer"), Random::new(client.seed ^ 0x6e75));
    let min_isr = ("min.insync.replicas", if random.one_in(2) { "1" } else { "2" });
    let configs =
        CONFIGS.iter().chain([&min_isr]).map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
    let topic = [NewTopic {
        name: TOPIC.to_owned(),
        partitions: Some(1),
        replication_factor: Some(3),
        configs: configs.collect(),
    }];
    while connection_to_leader(&admin, &(TOPIC.to_owned(), 0)).await.is_none() {
        admin.create_topics(&topic, false).await.ok();
        sleep(PAUSE).await;
    }
    loop {
        let mut session = Session::begin(&admin, &keys, random.one_in(2).then_some("writer")).await;
        for _ in 0..random.between(1, 12) {
            while keys.is_paused.get() {
                keys.is_idle.set(true);
                sleep(PAUSE).await;
            }
            keys.is_idle.set(false);
            if session.change(&mut random).await.is_none() {
                // This ends an open transaction.
                Session::begin(&admin, &keys, session.transactional_id).await;
                break;
            }
            sleep(PAUSE).await;
        }
    }
}

impl<'a> Session<'a> {
    async fn begin(admin: &'a Admin, keys: &'a Keys, transactional_id: Option<&'static str>) -> Self {
        let request = InitProducerIdRequest {
            transactional_id: transactional_id.map(Into::into),
            transaction_timeout_ms: 60_000,
            ..Default::default()
        };
        loop {
            if let Some(coordinator) = find_coordinator(admin, TRANSACTION, "writer").await
                && let Ok(response) = coordinator.send_up_to(5, &request).await
                && response.error_code == 0
            {
                let producer = (response.producer_id, response.producer_epoch);
                return Self { admin, keys, transactional_id, producer, sequence: 0 };
            }
            sleep(PAUSE).await;
        }
    }

    /// Writes a new key or deletes one. Returns `None` if the session has failed.
    async fn change(&mut self, random: &mut Random) -> Option<()> {
        let (live, new) = {
            let states = self.keys.states.borrow();
            (
                Vec::from_iter(states.iter().filter(|it| *it.1 == State::Live).map(|it| *it.0)),
                states.len() as u32,
            )
        };
        let deleted = random.pick(&live).copied().filter(|_| random.below(5) < 2);
        let (key, commits) = (deleted.unwrap_or(new), self.transactional_id.is_none() || !random.one_in(3));
        let state = match (deleted.is_some(), commits) {
            (true, true) => State::Deleted,
            (false, false) => State::Aborted,
            _ => State::Live,
        };
        self.keys.states.borrow_mut().insert(key, if commits { State::Unknown } else { state });
        self.produce(key, deleted.is_none()).await?;
        self.end(commits).await?;
        self.keys.states.borrow_mut().insert(key, state);
        Some(())
    }

    async fn produce(&mut self, key: u32, has_value: bool) -> Option<()> {
        let batch = BatchBuilder::default().producer(
            ProducerId(self.producer.0),
            ProducerEpoch(self.producer.1),
            self.sequence,
        );
        let (mut batch, key) =
            (if self.transactional_id.is_some() { batch.transactional() } else { batch }, key.to_be_bytes());
        batch.push(NewRecord {
            timestamp: clock::now(),
            key: Some(&key),
            value: has_value.then_some(b"v"),
            ..NewRecord::default()
        });
        let partition_data = vec![PartitionProduceData {
            index: 0,
            records: Some(Records::Bytes(batch.build().into_bytes())),
        }];
        let topic_data = vec![TopicProduceData { name: TOPIC.into(), partition_data, ..Default::default() }];
        let transactional_id = self.transactional_id.map(Into::into);
        let request = ProduceRequest { transactional_id, acks: -1, timeout_ms: 2_000, topic_data };
        let offset = retry(async || {
            let (_, connection) = connection_to_leader(self.admin, &(TOPIC.to_owned(), 0)).await?;
            let response = connection.send_at(12, &request).await.ok()?;
            response.responses.first()?.partition_responses.first().map(|it| (it.error_code, it.base_offset))
        });
        self.keys.end.set(offset.await? + 1);
        self.sequence += 1;
        Some(())
    }

    async fn end(&mut self, committed: bool) -> Option<()> {
        let Some(id) = self.transactional_id else { return Some(()) };
        let (producer_id, producer_epoch) = self.producer;
        let request = EndTxnRequest { transactional_id: id.into(), producer_id, producer_epoch, committed };
        let next = retry(async || {
            let response =
                find_coordinator(self.admin, TRANSACTION, id).await?.send_at(5, &request).await.ok()?;
            Some((response.error_code, (response.producer_id, response.producer_epoch)))
        });
        (self.producer, self.sequence) = (next.await?, 0);
        Some(())
    }
}

/// Repeats a request until it succeeds, or its error code is not retriable.
async fn retry<T>(send: impl AsyncFn() -> Option<(i16, T)>) -> Option<T> {
    loop {
        match send().await.map(|(code, value)| (ErrorCode::from(code), value)) {
            Some((ErrorCode::None, value)) => return Some(value),
            Some((code, _)) if !code.retriable() && code != ErrorCode::ConcurrentTransactions => return None,
            _ => sleep(PAUSE).await,
        }
    }
}

impl Cluster {
    /// Stops the writer between two transactions.
    pub(super) async fn pause_keys(&mut self, keys: &Keys) -> Result<(), String> {
        keys.is_paused.set(true);
        let is_idle = self.wait_for(45_000, |_| keys.is_idle.get()).await;
        if is_idle { Ok(()) } else { Err(self.problem("the compacted topic accepts no writes")) }
    }

    /// Reads every replica as a `read_committed` consumer.
    pub(super) async fn audit_keys(&mut self, keys: &Keys) -> Result<(), String> {
        self.pause_keys(keys).await?;
        let image = self.image().ok_or("the cluster has lost its controller")?;
        let topic = image.topic(TOPIC).ok_or("the compacted topic does not exist")?.id;
        for id in self.ids() {
            let (admin, end) = (self.client.admin("auditor"), keys.end.get());
            let read = async move {
                let (mut found, mut next) = (BTreeSet::new(), 0);
                while next < end {
                    let batches =
                        fetch(&admin, topic, NodeId(id as i32), next, true).await.unwrap_or_default();
                    let Some((last, _)) = batches.last() else {
                        sleep(PAUSE).await;
                        continue;
                    };
                    next = last.header().next_offset().0;
                    let delivered =
                        batches.iter().filter(|it| it.1 && !it.0.header().attributes.is_control());
                    for record in delivered.flat_map(|it| it.0.records().into_iter().flatten().flatten()) {
                        let key = record.key.and_then(|it| it[..].try_into().ok()).map(u32::from_be_bytes);
                        _ = if record.value.is_some() { found.insert(key) } else { found.remove(&key) };
                    }
                }
                found
            };
            let found = self
                .call(read)
                .await
                .ok_or_else(|| self.problem(&format!("{TOPIC} on node {id} is unreadable")))?;
            for (key, state) in keys.states.borrow().iter().filter(|it| *it.1 != State::Unknown) {
                if found.contains(&Some(*key)) != (*state == State::Live) {
                    let problem = if *state == State::Live { "is lost" } else { "has returned" };
                    return Err(format!("{TOPIC} on node {id}: key {key} ({state:?}) {problem}"));
                }
                count("keys compared", 1);
            }
        }
        keys.is_paused.set(false);
        Ok(())
    }
}
