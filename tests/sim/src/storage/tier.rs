//! The bucket of a cluster with tiered storage or a backup, and its faults. Only the storage topic without compaction is tiered.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use milena_bucket::{Bucket, BucketError, Faults, MemoryBucket, Object, Opener, Reply};
use milena_core::remote::Timeline;
use milena_protocol::{Offset, Timestamp, TopicId};
use milena_sim_runtime::Random;
use milena_storage::pack::{ChunkFooter, footer_bytes};
use tokio::time::{Instant, sleep_until};

use super::Workload;
use crate::clock;
use crate::counters::count;
use crate::features::{Feature, Features};

/// Faults often leave seconds without a point. Restores discard them unasked, because the checks concern only the point.
pub(crate) const DISCARD_MS_MAX: i64 = 60_000;
const DISCARD_KEY: &str = "restore.discard.max.ms";

/// Salt for the random stream of the tier, so that it does not change the seed's other decisions.
const TIERS: u64 = 0x71e2_0000_0000;
/// The nodes get their buckets from `Config::set_bucket` and `Config::set_opener`, so they do not open these URLs.
const URL: &str = "file:///bucket";
const CLONE_URL: &str = "file:///clone";
/// A backup must have recent points with clock errors up to this size.
pub(crate) const SMALL_SKEW_MS_MAX: u64 = 500;
/// The bounds of clock errors in runs with a backup. With the last one, two clocks can differ too much for any point.
const SKEWS_MS: [u64; 8] = [0, 10, 10, 100, 100, 250, SMALL_SKEW_MS_MAX, 6_000];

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

/// The timing of a cluster with a backup.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BackupSettings {
    pub(crate) interval_ms: u64,
    /// No clock differs more from the true time.
    pub(crate) skew_ms_max: u64,
}

/// A bucket in memory that records the uploads. Clones share the objects.
#[derive(Debug, Clone)]
pub(crate) struct Tier {
    /// The name of the tiered topic.
    pub(crate) topic: Option<String>,
    pub(crate) backup: Option<BackupSettings>,
    /// The configuration of each node.
    pub(crate) keys: BTreeMap<&'static str, String>,
    /// The value of `restore.time`, for a clone.
    pub(crate) clone_time: Option<Timestamp>,
    pub(crate) bucket: MemoryBucket,
    /// For a clone, the bucket of the first cluster.
    source: Option<MemoryBucket>,
    uploads: Uploads,
    faults_seed: u64,
}

impl Tier {
    /// Returns the bucket of the first cluster, if it needs one. With tiering, makes the first topic of the workload tiered.
    pub(crate) fn plan(seed: u64, workload: &mut Workload) -> Option<Self> {
        let (mut random, features) = (Random::new(seed ^ TIERS), workload.features);
        let topic = workload.topics.first_mut().filter(|_| features.has(Feature::Tiering)).map(|topic| {
            topic.make_tiered(&mut random);
            topic.name.clone()
        });
        let uploads = workload.model.state.borrow().uploads.clone();
        Some(Self { uploads, ..Self::new(topic, features, &mut random)? })
    }

    /// Returns `None` if there is neither a tiered topic nor a backup.
    pub(crate) fn new(topic: Option<String>, features: Features, random: &mut Random) -> Option<Self> {
        let backs_up = features.has(Feature::Backup);
        if topic.is_none() && !backs_up {
            return None;
        }
        // With a backup, each interval costs a search for the newest point.
        let interval_ms = random.between(if backs_up { 200 } else { 100 }, 400);
        let mut keys = BTreeMap::from([
            ("remote.log.storage.system.enable", topic.is_some().to_string()),
            ("object.storage.url", URL.to_owned()),
            ("backup.enable", backs_up.to_string()),
            ("remote.log.manager.task.interval.ms", interval_ms.to_string()),
            ("remote.log.manager.task.retry.backoff.max.ms", "2000".to_owned()),
            ("remote.fetch.max.wait.ms", "200".to_owned()),
            ("follower.fetch.last.tiered.offset.enable", random.one_in(2).to_string()),
        ]);
        let (bucket, faults_seed) = (MemoryBucket::new(random.draw()), random.draw());
        let skew_ms_max = *random.pick(&SKEWS_MS)?;
        let backup = backs_up.then(|| BackupSettings { interval_ms: random.between(150, 500), skew_ms_max });
        if let Some(backup) = backup {
            keys.insert(DISCARD_KEY, DISCARD_MS_MAX.to_string());
            keys.insert("backup.interval.ms", backup.interval_ms.to_string());
            keys.insert("backup.retention.ms", random.below(1_500).to_string());
        }
        let uploads = Uploads::default();
        Some(Self { topic, backup, keys, clone_time: None, bucket, source: None, uploads, faults_seed })
    }

    /// Returns an independent copy of the bucket, without faults.
    pub(crate) fn snapshot(&self) -> Self {
        Self { bucket: self.bucket.snapshot(), ..self.clone() }
    }

    /// Returns an empty bucket for a cluster that restores this one to `time`.
    pub(crate) fn for_clone(mut self, time: Timestamp) -> Self {
        self.keys.insert("object.storage.url", CLONE_URL.to_owned());
        self.source = Some(std::mem::replace(&mut self.bucket, MemoryBucket::new(self.faults_seed)));
        Self { clone_time: Some(time), ..self }
    }

    /// Changes the settings to those of a new cluster with three nodes.
    pub(crate) fn begin_restore(&mut self, seed: u64) {
        self.faults_seed = seed ^ TIERS;
        self.backup =
            self.backup.map(|it| BackupSettings { skew_ms_max: it.skew_ms_max.min(SMALL_SKEW_MS_MAX), ..it });
        self.keys.retain(|key, _| *key == DISCARD_KEY || !key.starts_with("restore."));
        self.keys.insert("restore.brokers", "1,2,3".to_owned());
        if let Some(time) = self.clone_time {
            self.keys.extend([("restore.from", URL.to_owned()), ("restore.time", clock::format(time))]);
        }
    }

    /// Deletes `timelines` from this bucket. Later clusters also cannot open the source of a clone.
    pub(crate) async fn remove_sources(&mut self, timelines: &[Timeline]) -> Result<(), BucketError> {
        self.source = None;
        for prefix in timelines.iter().map(Timeline::prefix) {
            for key in self.bucket.keys().iter().filter(|key| key.starts_with(&prefix)) {
                self.bucket.delete(key).await?;
            }
        }
        Ok(())
    }

    /// Returns the bucket for the simulation's own requests, which are not counted.
    pub(crate) fn objects(&self) -> Arc<dyn Bucket> {
        Arc::new(self.bucket.clone())
    }

    pub(crate) fn opener(&self) -> Opener {
        let source = self.source.clone().map(|bucket| Arc::new(bucket) as Arc<dyn Bucket>);
        Arc::new(move |url: &str| {
            source
                .clone()
                .filter(|_| url == URL)
                .ok_or_else(|| BucketError::Unreachable(format!("{url} does not exist")))
        })
    }

    pub(crate) fn has_pins(&self) -> bool {
        self.bucket.keys().iter().any(|key| key.contains("/pins/"))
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
        match key.split('/').nth(1) {
            Some("chunks") => count("deletions of chunks", 1),
            Some("journal") => count("deletions of journals", 1),
            Some("generations") => count("deletions in compacted copies", 1),
            _ => {}
        }
        self.bucket.delete(key)
    }
}
