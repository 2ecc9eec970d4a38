//! What must hold of transactions while everything goes wrong, read from the brokers' logs.
//!
//! - The last stable offset of a partition goes back with its high watermark only.
//! - A transaction that is open in a partition is open or decided at its coordinator, and the partition is in it.
//! - The epoch of a producer never falls, and one that an id gave up never comes back.

use std::collections::{BTreeMap, BTreeSet};

use milena_broker::inspect::{Replica, Sight};
use milena_core::transaction::{State, Transaction, TransactionRecord};
use milena_protocol::records::RecordBatch;
use milena_protocol::{Offset, PartitionIndex, ProducerEpoch, ProducerId};

use super::ledger::{Ledger, settle};
use crate::checks::log_of;
use crate::counters::count;
use crate::history::{History, Place};
use crate::node::Node;

/// Where coordinators keep transactional ids.
const TOPIC: &str = "__transaction_state";
/// Steps between two looks at the logs.
const LOOK: u64 = 500;

/// See the file.
#[derive(Debug, Default)]
pub(crate) struct Invariants {
    steps: u64,
    /// High watermark and last stable offset, by the number of the place.
    stable: BTreeMap<usize, (Offset, Offset)>,
}

impl Invariants {
    /// After a step.
    pub(crate) fn step(&mut self, nodes: &[Node], history: &History, places: &[Place]) {
        self.steps += 1;
        if self.steps.is_multiple_of(LOOK) {
            open(nodes, history, places);
        }
    }

    /// After a step, for the replicas of each node.
    pub(crate) fn stable(&mut self, node: &Node, replicas: &[Replica], history: &History, places: &[Place]) {
        for replica in replicas.iter().filter(|it| it.is_leader) {
            let (id, topic, index) = (node.id, &replica.topic, replica.index.0);
            let Some(place) = places.iter().position(|it| it.1 == index && it.0 == **topic) else { continue };
            let now = (replica.high_watermark, replica.last_stable_offset);
            let known = self.stable.entry(place).or_insert(now);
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

/// The log of a partition as its leader has it; `None` while nobody leads in the newest epoch that a broker was told of.
fn led(nodes: &[Node], (topic, index): &Place) -> Option<Vec<RecordBatch>> {
    let sights: Vec<_> = nodes.iter().filter_map(|node| Some((node, node.sight()?))).collect();
    let newest = sights.iter().map(|(_, sight)| sight.image()).max_by_key(|image| image.next_offset())?;
    let epoch = newest.partition(topic, PartitionIndex(*index))?.leader_epoch;
    let leads = |sight: &Sight| {
        let is_meant = |it: &Replica| (&*it.topic, it.index.0) == (topic.as_str(), *index);
        sight.replicas().iter().any(|it| it.is_leader && it.leader_epoch == epoch && is_meant(it))
    };
    let (leader, _) = sights.iter().find(|(_, sight)| leads(sight))?;
    Some(log_of(leader, &(topic.clone(), *index)))
}

/// Everything that coordinators wrote of their ids, in order.
fn records(nodes: &[Node]) -> impl Iterator<Item = TransactionRecord> {
    let topic = nodes.iter().filter_map(Node::sight).find_map(|sight| {
        let image = sight.image();
        image.topic(TOPIC).map(|topic| topic.partition_count())
    });
    let logs = (0..topic.unwrap_or(0)).filter_map(|index| led(nodes, &(TOPIC.to_owned(), index)));
    let batches = logs.flatten().filter(|batch| !batch.header().attributes.is_control());
    let records = batches.filter_map(|batch| Some(batch.records().ok()?.collect::<Vec<_>>())).flatten();
    records.filter_map(|record| {
        let record = record.ok()?;
        TransactionRecord::decode(record.key?, record.value).ok()?
    })
}

fn open(nodes: &[Node], history: &History, places: &[Place]) {
    let open = places.iter().filter_map(|place| Some((place, settle(&led(nodes, place)?).1)));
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
    for (place, open) in open {
        for (producer, first) in open {
            count("open transactions looked at", 1);
            let known = ids.values().find(|transaction| transaction.producer_id == ProducerId(producer));
            let is_in = |transaction: &Transaction| {
                let state = transaction.state;
                let is_open = state == State::Ongoing || state.is_decided();
                is_open && transaction.partitions.contains(&(place.0.as_str().into(), place.1))
            };
            // Without a leader of the coordinator's log there is nothing to compare with.
            if known.is_some_and(|transaction| !is_in(transaction)) {
                history.violated(format!(
                    "{place:?} has an open transaction from {first} on, its coordinator {known:?}"
                ));
            }
        }
    }
}

/// When nothing is written any more and everything is healed.
pub(crate) fn at_end(nodes: &[Node], history: &History, places: &[Place], ledger: &Ledger) {
    let mut logs = BTreeMap::new();
    for place in places {
        let (visible, open) = settle(&led(nodes, place).unwrap_or_default());
        if !open.is_empty() {
            history.violated(format!("{place:?} has open transactions at the end: {open:?}"));
        }
        logs.insert(place.clone(), visible);
    }
    ledger.check(history, &logs);
    let mut last: BTreeMap<_, (ProducerId, ProducerEpoch)> = BTreeMap::new();
    let mut given_up = BTreeSet::new();
    for record in records(nodes) {
        let Some(now) = record.value else { continue };
        let now = (now.producer_id, now.epoch);
        let before = last.insert(record.id.clone(), now);
        let is_back = given_up.contains(&now.0);
        if is_back || before.is_some_and(|before| before.0 == now.0 && before.1 > now.1) {
            history.violated(format!("{} goes back from {before:?} to {now:?}", record.id));
        }
        given_up.extend(before.filter(|before| before.0 != now.0).map(|before| before.0));
    }
}
