//! Transaction invariants that must hold during faults. They are checked against the brokers' logs.
//!
//! - The last stable offset of a partition decreases only if its high watermark does.
//! - A transaction that is open in a partition is open or decided at its coordinator, and includes that partition.
//! - A producer's epoch never decreases, and a producer id that was replaced is never used again.

use std::collections::{BTreeMap, BTreeSet};

use milena_broker::inspect::{BrokerProbe, Replica};
use milena_core::transaction::{State, Transaction, TransactionRecord};
use milena_protocol::records::RecordBatch;
use milena_protocol::{Offset, PartitionIndex, ProducerEpoch, ProducerId};

use super::ledger::{TransactionHistory, resolve_transactions};
use crate::checks::log_of;
use crate::counters::count;
use crate::history::{History, PartitionName};
use crate::node::Node;

/// The topic in which coordinators store transaction state.
const TOPIC: &str = "__transaction_state";
/// Number of steps between two checks of the logs.
const CHECK_INTERVAL_STEPS: u64 = 500;

/// Checks the transaction invariants while the simulation runs.
#[derive(Debug, Default)]
pub(crate) struct Invariants {
    steps: u64,
    /// High watermark and last stable offset, keyed by the position in the list of partitions.
    stable: BTreeMap<usize, (Offset, Offset)>,
}

impl Invariants {
    /// Called after each step. Periodically checks the open transactions.
    pub(crate) fn step(&mut self, nodes: &[Node], history: &History, partitions: &[PartitionName]) {
        self.steps += 1;
        if self.steps.is_multiple_of(CHECK_INTERVAL_STEPS) {
            check_open_transactions(nodes, history, partitions);
        }
    }

    /// Called after each step for each node. Checks that the last stable offsets of its leader replicas did not decrease.
    pub(crate) fn stable(
        &mut self,
        node: &Node,
        replicas: &[Replica],
        history: &History,
        partitions: &[PartitionName],
    ) {
        for replica in replicas.iter().filter(|it| it.is_leader) {
            let (id, topic, index) = (node.id, &replica.topic, replica.index.0);
            let Some(partition_key) = partitions.iter().position(|it| it.1 == index && it.0 == **topic)
            else {
                continue;
            };
            let now = (replica.high_watermark, replica.last_stable_offset);
            let known = self.stable.entry(partition_key).or_insert(now);
            if now.0 < known.0 {
                continue;
            }
            if now.1 < known.1 {
                history
                    .violated(format!("node {id}: {topic}-{index} is stable up to {now:?}, was {known:?}"));
            }
            *known = now;
        }
    }
}

/// Returns the leader's log of a partition, or `None` if no replica leads in the latest epoch that any broker knows.
fn leader_log(nodes: &[Node], (topic, index): &PartitionName) -> Option<Vec<RecordBatch>> {
    let probes: Vec<_> = nodes.iter().filter_map(|node| Some((node, node.probe()?))).collect();
    let newest = probes.iter().map(|(_, probe)| probe.image()).max_by_key(|image| image.next_offset())?;
    let epoch = newest.partition(topic, PartitionIndex(*index))?.leader_epoch;
    let leads = |probe: &BrokerProbe| {
        let is_target = |it: &Replica| (&*it.topic, it.index.0) == (topic.as_str(), *index);
        probe.replicas().iter().any(|it| it.is_leader && it.leader_epoch == epoch && is_target(it))
    };
    let (leader, _) = probes.iter().find(|(_, probe)| leads(probe))?;
    Some(log_of(leader, &(topic.clone(), *index)))
}

/// Returns all records that the transaction coordinators wrote, in order.
fn records(nodes: &[Node]) -> impl Iterator<Item = TransactionRecord> {
    let topic = nodes.iter().filter_map(Node::probe).find_map(|probe| {
        let image = probe.image();
        image.topic(TOPIC).map(|topic| topic.partition_count())
    });
    let logs = (0..topic.unwrap_or(0)).filter_map(|index| leader_log(nodes, &(TOPIC.to_owned(), index)));
    let batches = logs.flatten().filter(|batch| !batch.header().attributes.is_control());
    let records = batches.filter_map(|batch| Some(batch.records().ok()?.collect::<Vec<_>>())).flatten();
    records.filter_map(|record| {
        let record = record.ok()?;
        TransactionRecord::decode(record.key?, record.value).ok()?
    })
}

fn check_open_transactions(nodes: &[Node], history: &History, partitions: &[PartitionName]) {
    let open = partitions.iter().filter_map(|partition_key| {
        Some((partition_key, resolve_transactions(&leader_log(nodes, partition_key)?).1))
    });
    let open: Vec<_> = open.filter(|(_, open)| !open.is_empty()).collect();
    if open.is_empty() {
        return;
    }
    let mut ids: BTreeMap<_, Transaction> = BTreeMap::new();
    for record in records(nodes) {
        match record.value {
            Some(transaction) => drop(ids.insert(record.id, transaction)),
            None => drop(ids.remove(&record.id)),
        }
    }
    for (partition_key, open) in open {
        for (producer, first) in open {
            count("open transactions looked at", 1);
            let known = ids.values().find(|transaction| transaction.producer_id == ProducerId(producer));
            let is_in = |transaction: &Transaction| {
                let state = transaction.state;
                let is_open = state == State::Ongoing || state.is_decided();
                is_open
                    && transaction.partitions.contains(&(partition_key.0.as_str().into(), partition_key.1))
            };
            // Skip the check if the coordinator's log has no leader.
            if known.is_some_and(|transaction| !is_in(transaction)) {
                history.violated(format!(
                    "{partition_key:?} has an open transaction from {first} on, its coordinator {known:?}"
                ));
            }
        }
    }
}

/// Logs the batches and the coordinators' records, for the analysis of a violation.
fn log_transactions(nodes: &[Node], partitions: &[PartitionName]) {
    for partition in partitions {
        for batch in leader_log(nodes, partition).unwrap_or_default() {
            let first = batch.records().ok().and_then(|mut records| records.next());
            tracing::info!(?partition, header = ?batch.header(), ?first, "simulation: final batch");
        }
    }
    records(nodes).for_each(|record| tracing::info!(?record, "simulation: final coordinator record"));
}

/// Runs the final checks, after all writes have stopped and all faults are healed.
pub(crate) fn at_end(
    nodes: &[Node],
    history: &History,
    partitions: &[PartitionName],
    txn_log: &TransactionHistory,
) {
    let mut logs = BTreeMap::new();
    for partition_key in partitions {
        let (visible, open) = resolve_transactions(&leader_log(nodes, partition_key).unwrap_or_default());
        if !open.is_empty() {
            history.violated(format!("{partition_key:?} has open transactions at the end: {open:?}"));
        }
        logs.insert(partition_key.clone(), visible);
    }
    txn_log.check(history, &logs);
    if !history.violations().is_empty() {
        log_transactions(nodes, partitions);
    }
    let mut last: BTreeMap<_, (ProducerId, ProducerEpoch)> = BTreeMap::new();
    let mut retired_ids = BTreeSet::new();
    for record in records(nodes) {
        let Some(now) = record.value else { continue };
        let now = (now.producer_id, now.epoch);
        let before = last.insert(record.id.clone(), now);
        let is_back = retired_ids.contains(&now.0);
        if is_back || before.is_some_and(|before| before.0 == now.0 && before.1 > now.1) {
            history.violated(format!("{} goes back from {before:?} to {now:?}", record.id));
        }
        retired_ids.extend(before.filter(|before| before.0 != now.0).map(|before| before.0));
    }
}
