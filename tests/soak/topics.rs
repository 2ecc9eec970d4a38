//! The test's topics, each with a different configuration, and their expected content after a start.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use milena_protocol::Uuid;
use milena_sync::Mutex;
use milena_tests::{Random, eventually};

use crate::TIMEOUT;
use crate::client::{Client, PartitionRef};
use crate::ledger::{Ledger, LogPolicy};

/// A topic definition. Segments are small, so that logs roll often and for every possible reason.
#[derive(Debug)]
pub(crate) struct Kind {
    pub(crate) name: &'static str,
    partitions: i32,
    configs: &'static [(&'static str, &'static str)],
    /// True if the test deletes and recreates the topic.
    pub(crate) is_recreated: bool,
}

/// The topics of the external producers. They are never recreated and never get more partitions.
const EXTERNAL_TOPICS: [&str; 3] = ["plain", "compacted", "sized"];
const GROUPS: [&str; 2] = ["readers", "watchers"];
const PARTITIONS_MAX: usize = 6;

const KINDS: &[Kind] = &[
    Kind {
        name: "plain",
        partitions: 3,
        configs: &[("internal.segment.bytes", "200000")],
        is_recreated: false,
    },
    Kind {
        name: "compacted",
        partitions: 2,
        configs: &[
            ("cleanup.policy", "compact"),
            ("segment.ms", "20000"),
            ("internal.segment.bytes", "100000"),
            ("min.cleanable.dirty.ratio", "0.2"),
            ("delete.retention.ms", "3000"),
        ],
        is_recreated: false,
    },
    Kind {
        name: "sized",
        partitions: 2,
        configs: &[
            ("retention.bytes", "400000"),
            ("internal.segment.bytes", "100000"),
            ("file.delete.delay.ms", "500"),
        ],
        is_recreated: false,
    },
    Kind {
        name: "aged",
        partitions: 2,
        configs: &[("retention.ms", "60000"), ("segment.ms", "15000"), ("file.delete.delay.ms", "0")],
        is_recreated: false,
    },
    Kind {
        name: "both",
        partitions: 1,
        configs: &[
            ("cleanup.policy", "compact,delete"),
            ("retention.ms", "80000"),
            ("internal.segment.bytes", "60000"),
            ("min.cleanable.dirty.ratio", "0.1"),
        ],
        is_recreated: false,
    },
    Kind {
        name: "flushed",
        partitions: 1,
        configs: &[
            ("flush.messages", "40"),
            ("index.interval.bytes", "300"),
            ("internal.segment.bytes", "150000"),
        ],
        is_recreated: false,
    },
    Kind {
        name: "stamped",
        partitions: 1,
        configs: &[
            ("message.timestamp.type", "LogAppendTime"),
            ("compression.type", "zstd"),
            ("index.interval.bytes", "500"),
            ("segment.index.bytes", "240"),
        ],
        is_recreated: false,
    },
    Kind {
        name: "mortal",
        partitions: 1,
        configs: &[("internal.segment.bytes", "60000")],
        is_recreated: true,
    },
    Kind {
        name: "mortal.compacted",
        partitions: 2,
        configs: &[
            ("cleanup.policy", "compact"),
            ("internal.segment.bytes", "60000"),
            ("min.cleanable.dirty.ratio", "0.1"),
            ("compression.type", "lz4"),
        ],
        is_recreated: true,
    },
];

/// The config changes that the test applies. None of them allows a new reason for removing records.
const CHANGES: &[(&str, &str, &[&str])] = &[
    ("plain", "compression.type", &["producer", "gzip", "snappy", "lz4", "zstd", "uncompressed"]),
    ("plain", "internal.segment.bytes", &["200000", "500000"]),
    ("compacted", "max.compaction.lag.ms", &["1000", "9223372036854775807"]),
    ("compacted", "min.compaction.lag.ms", &["0", "500"]),
    ("compacted", "min.cleanable.dirty.ratio", &["0.01", "0.5"]),
    ("sized", "retention.bytes", &["200000", "400000", "800000"]),
    ("sized", "file.delete.delay.ms", &["0", "500", "3000"]),
    ("aged", "segment.jitter.ms", &["0", "5000"]),
    ("flushed", "flush.messages", &["1", "40", "9223372036854775807"]),
    ("flushed", "flush.ms", &["100", "9223372036854775807"]),
];

impl Kind {
    fn config(&self, name: &str) -> Option<&'static str> {
        self.configs.iter().find(|(key, _)| *key == name).map(|(_, value)| *value)
    }

    pub(crate) fn policy(&self) -> LogPolicy {
        let number = |name| self.config(name).and_then(|value| value.parse::<i64>().ok());
        LogPolicy {
            compacts: self.config("cleanup.policy").is_some_and(|policy| policy.contains("compact")),
            bounds_bytes: self.config("retention.bytes").is_some(),
            age_ms_max: number("retention.ms"),
            stamps: self.config("message.timestamp.type").is_some(),
            segment_bytes: number("internal.segment.bytes").map_or(usize::MAX, |bytes| bytes as usize),
        }
    }

    /// Returns true if the topic is only compacted, so that clients cannot delete its records.
    pub(crate) fn is_compacted_only(&self) -> bool {
        self.config("cleanup.policy") == Some("compact")
    }

    fn is_external(&self) -> bool {
        EXTERNAL_TOPICS.contains(&self.name)
    }
}

/// Returns true if the topic's logs can have gaps in their offsets.
pub(crate) fn has_holes(topic: &str) -> bool {
    let kind = KINDS.iter().find(|kind| kind.name == topic);
    kind.map_or(topic.starts_with("__consumer"), |kind| kind.policy().compacts)
}

/// The current incarnation of a topic.
#[derive(Debug)]
struct Topic {
    kind: &'static Kind,
    id: Uuid,
    ledgers: Vec<Arc<Ledger>>,
}

/// The last acknowledged and the last requested commit, by group, topic and partition.
type Commits = BTreeMap<(&'static str, &'static str, i32), (i64, i64)>;

/// The expected state of the cluster: its topics and the committed offsets of its groups.
#[derive(Debug, Default)]
pub(crate) struct Model {
    topics: Mutex<Vec<Topic>>,
    commits: Mutex<Commits>,
}

impl Model {
    /// Updates the model from the broker after a start, because a change without a response may or may not have been applied.
    /// Creates missing topics.
    pub(crate) fn sync_with_broker(&self, client: &mut Client) {
        let mut topics = self.topics.lock();
        for kind in KINDS {
            let position = topics.iter().position(|topic| topic.kind.name == kind.name);
            let known = position.map(|position| &topics[position]);
            let found = client.describe(kind.name).unwrap();
            let is_same = known.is_some_and(|known| found.is_some_and(|(id, _)| id == known.id));
            assert!(is_same || known.is_none() || kind.is_recreated, "{} is gone", kind.name);
            if !is_same {
                let topic = ensure_topic(kind, client);
                match position {
                    Some(position) => topics[position] = topic,
                    None => topics.push(topic),
                }
            }
            let topic = topics.iter_mut().find(|topic| topic.kind.name == kind.name).unwrap();
            let (_, count) = client.describe(kind.name).unwrap().unwrap();
            assert!(count >= topic.ledgers.len(), "{} has lost partitions", kind.name);
            topic.extend_to(count);
        }
    }

    /// Returns a random partition of a topic that matches `filter`.
    pub(crate) fn any(
        &self,
        random: &mut Random,
        filter: impl Fn(&Kind) -> bool,
    ) -> (PartitionRef, Arc<Ledger>) {
        let topics = self.topics.lock();
        let fitting: Vec<_> = topics.iter().filter(|topic| filter(topic.kind)).collect();
        let topic = fitting[random.below(fitting.len())];
        let index = random.below(topic.ledgers.len());
        (topic.partition_ref(index), topic.ledgers[index].clone())
    }

    /// Returns all partitions.
    pub(crate) fn all(&self) -> Vec<(PartitionRef, Arc<Ledger>)> {
        let topics = self.topics.lock();
        let partitions = topics.iter().flat_map(|topic| {
            topic
                .ledgers
                .iter()
                .enumerate()
                .map(|(index, ledger)| (topic.partition_ref(index), ledger.clone()))
        });
        partitions.collect()
    }

    pub(crate) fn ledger(&self, topic: &str, index: usize) -> Arc<Ledger> {
        let topics = self.topics.lock();
        topics.iter().find(|known| known.kind.name == topic).unwrap().ledgers[index].clone()
    }

    /// Returns the topic arguments for the external producers.
    pub(crate) fn external_targets(&self) -> Vec<String> {
        let topics = self.topics.lock();
        let targets = topics.iter().filter(|topic| topic.kind.is_external()).map(|topic| {
            let keyed = if topic.kind.policy().compacts { ":keyed" } else { "" };
            format!("{}:{}{keyed}", topic.kind.name, topic.kind.partitions)
        });
        targets.collect()
    }

    /// Returns true if a client may delete records of the topic.
    pub(crate) fn allows_delete_records(&self, partition: PartitionRef) -> bool {
        self.topics.lock().iter().any(|topic| topic.id == partition.id && !topic.kind.is_compacted_only())
    }

    /// Returns true if the partition's topic still exists.
    pub(crate) fn exists(&self, partition: PartitionRef) -> bool {
        self.topics.lock().iter().any(|topic| topic.id == partition.id)
    }

    /// Deletes a topic and creates it again.
    pub(crate) fn recreate(&self, random: &mut Random, client: &mut Client) -> io::Result<bool> {
        let (partition, _) = self.any(random, |kind| kind.is_recreated);
        client.delete_topic(partition.topic)?;
        let kind = KINDS.iter().find(|kind| kind.name == partition.topic).unwrap();
        let Some(id) = client.create_topic(kind.name, kind.partitions, kind.configs)? else {
            return Ok(false);
        };
        let mut topics = self.topics.lock();
        let topic = topics.iter_mut().find(|topic| topic.kind.name == kind.name).unwrap();
        *topic = Topic::new(kind, id, kind.partitions as usize);
        Ok(true)
    }

    /// Adds a partition to a topic. Returns false if the topic already has the maximum number.
    pub(crate) fn add_partition(&self, random: &mut Random, client: &mut Client) -> io::Result<bool> {
        let (partition, _) = self.any(random, |kind| !kind.is_external());
        let count = self.all().iter().filter(|(known, _)| known.id == partition.id).count() + 1;
        if count > PARTITIONS_MAX {
            return Ok(false);
        }
        client.add_partitions(partition.topic, count as i32)?;
        self.topics
            .lock()
            .iter_mut()
            .filter(|topic| topic.id == partition.id)
            .for_each(|topic| topic.extend_to(count));
        Ok(true)
    }

    /// Changes a topic's configuration.
    pub(crate) fn reconfigure(random: &mut Random, client: &mut Client) -> io::Result<bool> {
        let (topic, name, values) = random.choose(CHANGES);
        client.configure(topic, name, random.choose(values))?;
        Ok(true)
    }

    /// Commits an offset that is greater than the previous one. Returns false if the coordinator was not available.
    pub(crate) fn commit(&self, random: &mut Random, client: &mut Client) -> io::Result<bool> {
        let (partition, _) = self.any(random, |kind| !kind.is_recreated);
        let key = (random.choose(&GROUPS), partition.topic, partition.index);
        let next = self.commits.lock().get(&key).map_or(1, |(_, requested)| requested + 1);
        self.commits.lock().entry(key).or_insert((-1, next)).1 = next;
        let is_done = client.commit(key.0, partition, next)?;
        if is_done {
            self.commits.lock().entry(key).and_modify(|(acknowledged, _)| *acknowledged = next);
        }
        Ok(is_done)
    }

    /// Compares all served records and committed offsets with the model. Waits for senders' reports that are still outstanding.
    pub(crate) fn assert_served(&self, client: &mut Client) {
        for (partition_ref, ledger) in self.all() {
            let contents = client.read(partition_ref, &mut ledger.decoded.lock());
            let mut unknown = String::new();
            let outcome = eventually_known(&mut unknown, || ledger.compare(&contents));
            assert!(outcome, "{partition_ref:?}: {unknown}");
            ledger.settle_doubts();
        }
        for group in GROUPS {
            let committed = client.committed(group);
            for ((_, topic, index), (acknowledged, requested)) in
                self.commits.lock().range((group, "", 0)..).take_while(|(key, _)| key.0 == group)
            {
                let found = committed.iter().find(|(name, partition, _)| name == topic && partition == index);
                let found = found.map_or(-1, |(_, _, offset)| *offset);
                assert!(
                    (*acknowledged..=*requested).contains(&found),
                    "{group} at {found} of {topic}-{index}, not {acknowledged} to {requested}"
                );
            }
        }
    }
}

/// Retries `compare` until the sender of every record is known. On failure, stores the last error in `unknown`.
fn eventually_known(unknown: &mut String, mut compare: impl FnMut() -> Result<(), String>) -> bool {
    let mut attempts = 0;
    eventually("the reports of the senders", TIMEOUT, || {
        attempts += 1;
        match compare() {
            Ok(()) => Some(true),
            Err(_) if attempts < COMPARE_ATTEMPTS_MAX => None,
            Err(error) => {
                *unknown = error;
                Some(false)
            }
        }
    })
}

/// Maximum number of attempts to find the sender of a record, one every 20 ms.
const COMPARE_ATTEMPTS_MAX: u32 = 1000;

impl Topic {
    fn new(kind: &'static Kind, id: Uuid, count: usize) -> Self {
        let mut topic = Self { kind, id, ledgers: Vec::new() };
        topic.extend_to(count);
        topic
    }

    fn partition_ref(&self, index: usize) -> PartitionRef {
        PartitionRef { topic: self.kind.name, id: self.id, index: index as i32 }
    }

    fn extend_to(&mut self, count: usize) {
        while self.ledgers.len() < count {
            self.ledgers.push(Arc::new(Ledger::new(self.kind.policy())));
        }
    }
}

/// Creates the topic, or uses the existing one if an earlier request created it without a response.
fn ensure_topic(kind: &'static Kind, client: &mut Client) -> Topic {
    let created = client.create_topic(kind.name, kind.partitions, kind.configs).unwrap();
    let id = created.or_else(|| client.describe(kind.name).unwrap().map(|(id, _)| id));
    Topic::new(kind, id.unwrap(), kind.partitions as usize)
}
