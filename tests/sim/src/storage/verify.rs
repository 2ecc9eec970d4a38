//! The checks of storage topics after the faults have ended.
//!
//! - Each topic accepts a write.
//! - Each replica serves its whole log at both isolation levels, up to the last known offset.
//! - Each replica delivers every committed record above its log start offset. In a compacted topic it delivers either that record
//!   or a later one with the same key, so the latest committed value of each key is present.
//! - A topic accepts writes again while the disk of its former leader stays full.
//! - No broker hosts a replica of a deleted topic.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_broker::inspect::Replica;
use milena_client::Admin;
use milena_protocol::{NodeId, TopicId};
use milena_sim_runtime::Random;
use tokio::time::{Instant, sleep};

use super::fetched::{Fetch, RecordId};
use super::model::{Model, Outcome};
use super::producer::{Mode, Producer};
use super::topic::Topic;
use super::{Workload, reader};
use crate::clients::Client;
use crate::counters::count;
use crate::history::History;
use crate::node::Node;

/// Time limit for a topic to pass all checks.
const SERVING_MAX: Duration = Duration::from_secs(20);
/// After faults of the bucket, a remote read can first back off for 30 seconds.
const TIERED_SERVING_MAX: Duration = Duration::from_secs(50);
/// Time limit for the leadership to move and for the former leader to leave the ISR as a lagging follower.
const FAILOVER_MAX: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Runs the checks that use the wire protocol.
pub(crate) async fn verify(client: Client, workload: Workload) {
    for topic in &workload.topics {
        let verifier =
            Verifier { client: &client, admin: client.admin("verifier"), model: &workload.model, topic };
        let until = Instant::now() + if topic.is_tiered { TIERED_SERVING_MAX } else { SERVING_MAX };
        while let Err(reason) = verifier.attempt().await {
            if Instant::now() > until {
                return client
                    .history
                    .violated(format!("{} does not serve after the faults: {reason}", topic.name));
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Returns the node that leads a topic's partition.
pub(crate) fn leader_of<'a>(nodes: &'a [Node], topic: &Topic) -> Option<&'a Node> {
    let leads = |replica: &Replica| replica.is_leader && *replica.topic == *topic.name;
    nodes.iter().find(|node| node.probe().is_some_and(|probe| probe.replicas().iter().any(leads)))
}

/// Writes to a topic whose leader has a full disk, until a write succeeds.
pub(crate) async fn write_after_failover(client: Client, model: Model, topic: Topic) {
    let until = Instant::now() + FAILOVER_MAX;
    while !write(&client, &model, &topic).await {
        if Instant::now() > until {
            return client
                .history
                .violated(format!("{}: the leader has a full disk and keeps leading", topic.name));
        }
        sleep(RETRY_PAUSE).await;
    }
}

pub(super) async fn write(client: &Client, model: &Model, topic: &Topic) -> bool {
    Producer::new(client, model.clone(), topic.clone(), Mode::Plain, Random::new(client.seed))
        .write_once()
        .await
}

/// Checks that every replica belongs to a topic that exists.
pub(crate) fn check_hosted(nodes: &[Node], history: &History) {
    for (id, probe) in nodes.iter().filter_map(|node| Some((node.id, node.probe()?))) {
        let image = probe.image();
        for replica in probe.replicas().iter().filter(|replica| image.topic_by_id(replica.topic_id).is_none())
        {
            history
                .violated(format!("node {id} still hosts a replica of the deleted topic {}", replica.topic));
        }
    }
}

struct Verifier<'a> {
    client: &'a Client,
    admin: Admin,
    model: &'a Model,
    topic: &'a Topic,
}

impl Verifier<'_> {
    /// Reports violations to the history. Returns an error if the checks could not be completed.
    async fn attempt(&self) -> Result<(), String> {
        let Some(location) = self.topic.locate(&self.admin).await else {
            self.topic.create(&self.admin).await;
            return Err("the topic does not exist".to_owned());
        };
        for node in location.replicas {
            for is_read_committed in [false, true] {
                let scanned = self.scan(location.id, node, is_read_committed).await;
                scanned.map_err(|reason| format!("node {}: {reason}", node.0))?;
            }
        }
        if write(self.client, self.model, self.topic).await {
            Ok(())
        } else {
            Err("a write fails".to_owned())
        }
    }

    async fn scan(&self, topic_id: TopicId, node: NodeId, is_read_committed: bool) -> Result<(), String> {
        let start = reader::log_start(&self.admin, self.model, self.topic, topic_id, node).await;
        let start = start.ok_or("the start of the log cannot be read")?;
        let mut end = self.model.known_end(topic_id);
        let mut fetch = Fetch { topic_id, node, offset: start, is_read_committed, bytes_max: 1 << 20 };
        let mut delivered = BTreeMap::new();
        while fetch.offset < end {
            let fetched =
                fetch.send(&self.admin).await.map_err(|code| format!("a fetch fails with {code}"))?;
            self.model.fetched(self.topic, &fetched);
            if fetched.next_offset == fetch.offset {
                return Err(format!("a fetch from {} is empty, but the log reaches {end}", fetch.offset));
            }
            // A record that no client has seen yet can have replaced a known one.
            if !is_read_committed && self.topic.compacts {
                end = end.max(fetched.high_watermark);
            }
            fetch.offset = fetched.next_offset;
            let records = fetched.records.iter().filter(|(_, record)| record.is_delivered);
            delivered.extend(records.map(|(offset, record)| (*offset, record.id)));
        }
        if is_read_committed && let Some(offset) = self.model.first_missing(topic_id, start, &delivered) {
            self.client.history.violated(format!(
                "{} on node {}: offset {offset} is committed and missing, and no later record replaces it",
                self.topic.name, node.0
            ));
        }
        count("replicas read in full", 1);
        Ok(())
    }
}

impl Model {
    /// Returns the offset after the last known record.
    fn known_end(&self, id: TopicId) -> i64 {
        let state = self.state.borrow();
        state.logs.get(&id).and_then(|log| log.known.last_key_value()).map_or(0, |(last, _)| last + 1)
    }

    /// Returns the first committed record from `start` on that a full `read_committed` scan failed to deliver.
    fn first_missing(&self, id: TopicId, start: i64, delivered: &BTreeMap<i64, RecordId>) -> Option<i64> {
        let state = self.state.borrow();
        let log = state.logs.get(&id)?;
        let is_missing = |(offset, record): &(&i64, &RecordId)| {
            let is_replaced =
                || delivered.range(**offset..).any(|(_, later)| state.key(*later) == state.key(**record));
            let is_present = delivered.contains_key(offset) || log.topic.compacts && is_replaced();
            state.outcome(record.batch) == Outcome::Committed && !is_present
        };
        log.known.range(start..).find(is_missing).map(|(offset, _)| *offset)
    }
}
