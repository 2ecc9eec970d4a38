//! The bucket of a cluster with tiered storage, and its faults. Only the storage topic without compaction is tiered.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use milena_broker::bucket::{Bucket, Faults, MemoryBucket, Object, Reply};
use milena_protocol::{Offset, TopicId};
use milena_sim_runtime::Random;
use milena_storage::pack::{ChunkFooter, footer_bytes};
use tokio::time::{Instant, sleep_until};

use super::Workload;
use crate::counters::count;

/// Salt for the random stream of the tier, so that it does not change the seed's other decisions.
const TIERS: u64 = 0x71e2_0000_0000;

/// A chunk that a broker has tried to upload.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Upload {
    pub(crate) topic_id: TopicId,
    pub(crate) end: Offset,
    footer_bytes: u64,
}

/// All uploads of a run, by key. Clones share the state.
#[derive(Debug, Clone, Default)]
pub(super) struct Uploads(Arc<Mutex<BTreeMap<String, Upload>>>);

impl Uploads {
    /// Returns an upper bound on the footer bytes that follow `offset`. They count for `retention.bytes`.
    pub(super) fn footer_bytes_after(&self, topic_id: TopicId, offset: i64) -> u64 {
        let uploads = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Retention counts each offset once, so it uses at most one of the chunks with the same end.
        let mut largest = BTreeMap::<Offset, u64>::new();
        for upload in uploads.values().filter(|it| it.topic_id == topic_id && it.end.0 > offset + 1) {
            let bytes = largest.entry(upload.end).or_default();
            *bytes = upload.footer_bytes.max(*bytes);
        }
        largest.values().sum()
    }
}

/// A bucket in memory that records the uploads. Clones share the objects.
#[derive(Debug, Clone)]
pub(crate) struct Tier {
    /// The name of the tiered topic.
    pub(crate) topic: String,
    /// The configuration of each node.
    pub(crate) keys: Vec<(&'static str, String)>,
    bucket: MemoryBucket,
    uploads: Uploads,
    faults_seed: u64,
}

impl Tier {
    /// Makes the first topic of the workload tiered, if there is one.
    pub(crate) fn plan(seed: u64, workload: &mut Workload) -> Option<Self> {
        let mut random = Random::new(seed ^ TIERS);
        let topic = workload.topics.first_mut()?;
        topic.make_tiered(&mut random);
        let keys = vec![
            ("remote.log.storage.system.enable", "true".to_owned()),
            // The nodes get the bucket from `Config::set_bucket`, so they do not open this URL.
            ("object.storage.url", "file:///bucket".to_owned()),
            ("backup.enable", "false".to_owned()),
            ("remote.log.manager.task.interval.ms", random.between(100, 400).to_string()),
            ("remote.log.manager.task.retry.backoff.max.ms", "2000".to_owned()),
            ("remote.fetch.max.wait.ms", "200".to_owned()),
            ("follower.fetch.last.tiered.offset.enable", random.one_in(2).to_string()),
        ];
        let (bucket, uploads) =
            (MemoryBucket::new(random.draw()), workload.model.state.borrow().uploads.clone());
        Some(Self { topic: topic.name.clone(), keys, bucket, uploads, faults_seed: random.draw() })
    }

    /// Changes the faults of the bucket for the duration `length`, and then ends them. Late writes can still arrive afterwards.
    pub(crate) async fn disturb(&self, length: Duration) {
        let (mut random, until) = (Random::new(self.faults_seed), Instant::now() + length);
        while Instant::now() < until {
            let healthy = Faults { delay_ms_max: 30, ..Faults::default() };
            let (name, faults) = match random.below(8) {
                0 => ("slow buckets", Faults { delay_ms_max: 2_000, ..healthy }),
                1 => ("bucket outages", Faults { error_percent: 100, ..healthy }),
                2 => ("buckets with errors", Faults { error_percent: 30, ..healthy }),
                3 => ("buckets with late writes", Faults { late_percent: 60, ..healthy }),
                _ => ("healthy buckets", healthy),
            };
            count(name, 1);
            tracing::info!(?faults, "simulation: bucket changes");
            self.bucket.set_faults(faults);
            sleep_until(until.min(Instant::now() + Duration::from_millis(random.between(300, 3_000)))).await;
        }
        self.bucket.set_faults(Faults::default());
    }

    /// Returns the key of a stored chunk that matches.
    pub(crate) fn find_chunk(&self, matches: impl Fn(&Upload) -> bool) -> Option<String> {
        let uploads = self.uploads.0.lock().unwrap_or_else(PoisonError::into_inner);
        self.bucket.keys().into_iter().find(|key| uploads.get(key).is_some_and(&matches))
    }
}

impl Bucket for Tier {
    fn put(&self, key: &str, parts: Vec<Bytes>) -> Reply<()> {
        if key.contains("/chunks/") {
            let object: Vec<u8> = parts.concat();
            let info = ChunkFooter::decode(&object, object.len() as u64).expect("a valid chunk").info;
            let footer_bytes = footer_bytes(&object).expect("a valid trailer") as u64;
            let upload = Upload { topic_id: info.topic_id, end: info.end, footer_bytes };
            self.uploads.0.lock().unwrap_or_else(PoisonError::into_inner).insert(key.to_owned(), upload);
            count("uploads of chunks", 1);
        }
        self.bucket.put(key, parts)
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> Reply<Bytes> {
        if key.contains("/chunks/") {
            count("reads of chunks", 1);
        }
        self.bucket.get(key, range)
    }

    fn list(&self, prefix: &str, after: Option<&str>, count_max: usize) -> Reply<Vec<Object>> {
        self.bucket.list(prefix, after, count_max)
    }

    fn copy(&self, from: &str, to: &str) -> Reply<()> {
        self.bucket.copy(from, to)
    }

    fn list_prefixes(&self, prefix: &str) -> Reply<Vec<String>> {
        self.bucket.list_prefixes(prefix)
    }

    fn delete(&self, key: &str) -> Reply<()> {
        count("deletions of chunks", 1);
        self.bucket.delete(key)
    }
}
