//! The dead-letter topic of the share group (KIP-1191).
//!
//! - Every record below the start offset has at least one dead letter, unless a member has tried to accept it.
//! - A record has a dead letter only if a member has tried to reject it, or if it has reached the delivery limit.
//! - A dead letter is in the partition that its source partition selects. It has the record's value if the group copies records.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use bytes::Bytes;
use milena_client::admin::NewTopic;
use milena_protocol::PartitionIndex;
use milena_protocol::records::Record;
use milena_sim_runtime::Random;

use super::{Finished, GROUP, RecordKey};
use crate::checks::log_of;
use crate::clients::Client;
use crate::counters::count;
use crate::history::PartitionName;
use crate::node::Node;

const TOPIC: &str = "dlq.shared";
/// Fewer than the source has, so that two leaders write to one partition.
const PARTITIONS: i32 = 2;
/// The value of `group.share.delivery.count.limit`.
const DELIVERIES_MAX: i16 = 10;

/// The contents of the group's dead letters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Contents {
    Headers,
    Copies,
}

impl Contents {
    /// Returns `None` if the group has no dead-letter topic in this run.
    pub(super) fn select(seed: u64) -> Option<Self> {
        match Random::new(seed ^ 0x1191).below(5) {
            0 => None,
            1 => Some(Self::Headers),
            _ => Some(Self::Copies),
        }
    }

    pub(super) fn group_configs(self) -> [(&'static str, &'static str); 2] {
        [
            ("errors.deadletterqueue.topic.name", TOPIC),
            (
                "errors.deadletterqueue.copy.record.enable",
                if self == Self::Copies { "true" } else { "false" },
            ),
        ]
    }
}

/// The acknowledgements that members have sent, with or without a response, and the start offsets that they have seen last.
#[derive(Debug, Default)]
pub(super) struct Observed {
    pub(super) accepted: BTreeSet<RecordKey>,
    pub(super) rejected: BTreeSet<RecordKey>,
    pub(super) starts: BTreeMap<PartitionIndex, i64>,
}

pub(super) fn topic() -> NewTopic {
    NewTopic {
        name: TOPIC.to_owned(),
        partitions: Some(PARTITIONS),
        replication_factor: Some(3),
        configs: [("errors.deadletterqueue.group.enable".to_owned(), "true".to_owned())].into(),
    }
}

/// Checks the dead letters after all members have stopped and all replicas have caught up.
pub(crate) fn at_end(nodes: &[Node], client: &Client, finished: &Finished, sources: &[PartitionName]) {
    let (Some(contents), observed) = (Contents::select(client.seed), finished.observed()) else { return };
    let mut values = BTreeMap::new();
    for source in sources {
        for record in records_of(nodes, source) {
            let value = record.value.filter(|_| contents == Contents::Copies);
            values.insert((PartitionIndex(source.1), record.offset.0), value);
        }
    }
    let expected = Expected { source: &sources[0].0, values, observed: &observed };
    if let Err(violation) = expected.check(nodes) {
        client.history.violated(violation);
    }
}

struct Expected<'a> {
    source: &'a str,
    /// The value that a dead letter of each record must have.
    values: BTreeMap<RecordKey, Option<Bytes>>,
    observed: &'a Observed,
}

impl Expected<'_> {
    fn check(&self, nodes: &[Node]) -> Result<(), String> {
        let mut written = BTreeSet::new();
        for index in 0..PARTITIONS {
            for letter in records_of(nodes, &(TOPIC.to_owned(), index)) {
                let record = self.check_letter(index, &letter);
                if !written.insert(record.map_err(|error| format!("a dead letter {error}: {letter:?}"))?) {
                    count("dead letters written again", 1);
                }
            }
        }
        let Observed { accepted, starts, .. } = self.observed;
        let mut finished = starts.iter().flat_map(|(&index, &start)| (0..start).map(move |at| (index, at)));
        let lost = finished.find(|record| !accepted.contains(record) && !written.contains(record));
        lost.map_or(Ok(()), |record| Err(format!("the record {record:?} was archived without a dead letter")))
    }

    /// Returns the source record of a dead letter in partition `index`.
    fn check_letter(&self, index: i32, letter: &Record) -> Result<RecordKey, String> {
        let record: RecordKey = (PartitionIndex(header(letter, "partition")?), header(letter, "offset")?);
        if header::<String>(letter, "topic")? != self.source || header::<String>(letter, "group")? != GROUP {
            return Err("names another topic or group".to_owned());
        }
        if record.0.0 % PARTITIONS != index {
            return Err(format!("is in partition {index}"));
        }
        if self.values.get(&record) != Some(&letter.value) {
            return Err(format!("lacks the value {:?}", self.values.get(&record)));
        }
        let is_exhausted = header::<i16>(letter, "delivery.count")? >= DELIVERIES_MAX;
        let event = match header::<String>(letter, "message")?.as_str() {
            "Offset rejected by client." if self.observed.rejected.contains(&record) => {
                "dead letters of rejected records"
            }
            "Offset delivery count exceeded the threshold." if is_exhausted => {
                "dead letters of exhausted records"
            }
            _ => return Err("names a cause that did not occur".to_owned()),
        };
        count(event, 1);
        Ok(record)
    }
}

fn header<T: FromStr>(letter: &Record, name: &str) -> Result<T, String> {
    let found = letter.headers.iter().find(|header| header.key.strip_prefix("__dlq.errors.") == Some(name));
    let parsed = found.and_then(|header| std::str::from_utf8(header.value.as_deref()?).ok()?.parse().ok());
    parsed.ok_or_else(|| format!("has no valid header {name}"))
}

/// Returns the records on the disk of the leader, or none if the partition does not exist.
fn records_of(nodes: &[Node], place: &PartitionName) -> Vec<Record> {
    let image = nodes.iter().find_map(Node::probe).map(|inspector| inspector.image());
    let leader = image
        .as_ref()
        .and_then(|image| image.partition(&place.0, PartitionIndex(place.1)))
        .map(|it| it.leader.0);
    let batches = nodes
        .iter()
        .filter(|node| i32::try_from(node.id).ok() == leader)
        .flat_map(|node| log_of(node, place));
    batches.filter_map(|batch| batch.records().ok()).flatten().filter_map(Result::ok).collect()
}
