//! Tracks the partitions that this broker leads, and collects their journal entries for each tick.
//!
//! A full tick visits all these partitions. Other ticks visit only those that have changed or are still `Pending`. If a tick
//! fails to copy a visited partition up to its high watermark, its last journal claims the partition as `Pending`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use milena_core::fetcher::Key;
use milena_core::metadata::{MetadataDelta, MetadataImage};
use milena_core::remote::{Claim, Entry};
use milena_protocol::{LeaderEpoch, NodeId, Offset, Timestamp};
use milena_sync::Mutex;

use super::blocking;
use super::commits::Responded;
use super::cursor::{Chunks, Copied, Cursor, Target, Tick, claim_only};
use crate::coordinator::TRANSACTIONS_TOPIC;
use crate::replica::log_dir::LogDir;
use crate::replica::partition::ChangedPartitions;
use crate::replica::registry::Partitions;
use crate::runtime::turn::with_yields;

/// The time between two warnings about a partition that stays `Pending`.
const WARNING_INTERVAL_MS: i64 = 30_000;

/// The entries and batches of one journal.
pub(super) struct Contents {
    pub(super) entries: Vec<Entry>,
    pub(super) parts: Vec<Bytes>,
    /// True if the tick needs another journal.
    pub(super) is_partial: bool,
    /// True if this is the tick's last journal, and no partition is `Pending`.
    pub(super) is_covered: bool,
    /// The first tick that saw a record that is still uncommitted. No journal has it, although `acks=1` has acknowledged it.
    pub(super) uncommitted_since: Option<Timestamp>,
}

/// The state of the partitions that this broker leads, during one run.
pub(super) struct Leaders {
    /// Only blocking threads lock it, one at a time.
    table: Arc<Mutex<Table>>,
    jobs: Vec<DirJob>,
}

struct Table {
    node: NodeId,
    partitions: Partitions,
    chunks: Arc<dyn Chunks>,
    changed: Arc<ChangedPartitions>,
    image: Arc<MetadataImage>,
    /// The partitions that this broker leads in `image`.
    led: BTreeMap<Key, LeaderEpoch>,
    /// A [`DirJob`] takes a cursor out while it reads. If a stalled log directory never returns it, a new cursor is created.
    cursors: BTreeMap<Key, Cursor>,
    responded: Responded,
    /// The partitions that this broker leads, and that still need an entry with the claim `Covered`.
    pending: BTreeSet<Key>,
    /// One partition that is `Pending` or has old uncommitted records, and since when. A warning names it if it stays so.
    delayed: Option<(Key, Timestamp)>,
    /// For each partition with uncommitted records: a log end above the high watermark, and the tick that saw it.
    uncommitted: BTreeMap<Key, (Offset, Timestamp)>,
    /// The entries of the next journal.
    copied: BTreeMap<Key, Copied>,
}

/// Reads one tick's batches from one log directory. It uses only one reader thread, so that the others stay free for fetches.
struct DirJob {
    dir: Arc<LogDir>,
    waiting: VecDeque<(Cursor, Target)>,
    done: Vec<(Key, Cursor)>,
    copied: Vec<Copied>,
}

impl Leaders {
    pub(super) fn new(node: NodeId, partitions: Partitions, chunks: Arc<dyn Chunks>) -> Self {
        let table = Table {
            node,
            partitions,
            chunks,
            changed: Arc::default(),
            image: Arc::default(),
            led: BTreeMap::new(),
            cursors: BTreeMap::new(),
            responded: Responded::new(),
            pending: BTreeSet::new(),
            delayed: None,
            uncommitted: BTreeMap::new(),
            copied: BTreeMap::new(),
        };
        Self { table: Arc::new(Mutex::new(table)), jobs: Vec::new() }
    }

    /// Begins a tick: reads the high watermarks, and then reads and returns the metadata image.
    pub(super) async fn begin(
        &mut self,
        tick: Tick,
        responded: Responded,
        image: impl Fn() -> Arc<MetadataImage> + Send + 'static,
    ) -> anyhow::Result<Arc<MetadataImage>> {
        let begun = self.with_table(move |table| {
            table.warn_if_delayed(tick.time);
            // `follow` runs twice. The first call lets `targets` include new partitions, which would otherwise be `Pending` for
            // one tick. The second call is for restores: they need an image that was read after the high watermarks.
            table.follow(image());
            let targets = table.targets(tick, &responded);
            table.track_uncommitted(&targets, tick.time);
            table.follow(image());
            table.cover_coordinators(responded);
            (table.jobs(targets), table.image.clone())
        });
        let (jobs, image) = begun.await?;
        self.jobs = jobs;
        Ok(image)
    }

    /// Reads the batches for the tick's next journal, up to about `bytes_max`.
    pub(super) async fn copy(&mut self, bytes_max: usize) -> anyhow::Result<Contents> {
        let (share_bytes, mut reads) = (bytes_max.div_ceil(self.jobs.len().max(1)), Vec::new());
        for job in take(&mut self.jobs) {
            let dir = job.dir.clone();
            reads.push(dir.io.read(move || job.run(share_bytes)));
        }
        let mut jobs: Vec<DirJob> = join_all(reads).await.into_iter().flatten().collect();
        let (contents, jobs) = self.with_table(move |table| (table.contents(&mut jobs), jobs)).await?;
        self.jobs = jobs;
        Ok(contents)
    }

    async fn with_table<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Table) -> T + Send + 'static,
    ) -> anyhow::Result<T> {
        let table = self.table.clone();
        blocking(move || work(&mut table.lock())).await
    }
}

impl Table {
    fn warn_if_delayed(&mut self, time: Timestamp) {
        let old =
            self.uncommitted.iter().filter(|(_, (_, since))| time.ms_since(*since) >= WARNING_INTERVAL_MS);
        let mut waiting = self.pending.iter().chain(old.map(|(key, _)| key));
        let continued = self.delayed.filter(|(key, _)| waiting.clone().any(|it| it == key));
        self.delayed = continued.or_else(|| waiting.next().map(|key| (*key, time)));
        if let Some((key, _)) =
            self.delayed.take_if(|(_, since)| time.ms_since(*since) >= WARNING_INTERVAL_MS)
            && let Some(topic) = self.image.topic_by_id(key.topic_id)
        {
            tracing::warn!(
                topic = %topic.name,
                partition = key.partition.0,
                pending_partitions = self.pending.len(),
                "the backup waits for a partition; it may be below min.insync.replicas, or still uploading"
            );
        }
    }

    fn follow(&mut self, image: Arc<MetadataImage>) {
        let delta = MetadataDelta::between(&self.image, &image);
        for topic in &delta.deleted_topics {
            topic.partitions().for_each(|(partition, _)| self.release(Key { topic_id: topic.id, partition }));
        }
        for (topic, partition, state) in with_yields(delta.changed_partitions()) {
            let key = Key { topic_id: topic.id, partition };
            if state.leader != self.node {
                self.release(key);
            } else if self.led.insert(key, state.leader_epoch) != Some(state.leader_epoch) {
                self.cursors.remove(&key);
                self.pending.insert(key);
            }
        }
        self.image = image;
    }

    fn release(&mut self, key: Key) {
        if let Some(epoch) = self.led.remove(&key) {
            self.cursors.remove(&key);
            self.pending.remove(&key);
            self.uncommitted.remove(&key);
            self.add(claim_only(key, epoch, Claim::Released).into());
        }
    }

    fn add(&mut self, copied: Copied) {
        if copied.entry.claim == Claim::Covered {
            self.pending.remove(&copied.entry.key);
        }
        self.copied.insert(copied.entry.key, copied);
    }

    fn targets(&mut self, tick: Tick, responded: &Responded) -> Vec<Target> {
        let missed = take(&mut self.pending);
        let mut due = self.changed.take();
        due.extend(&missed);
        due.extend(self.responded.keys().filter(|key| self.responded.get(*key) != responded.get(*key)));
        due.retain(|key| self.led.contains_key(key));
        self.pending = if tick.is_full { self.led.keys().copied().collect() } else { due };
        let target = |key: &Key| {
            let partition = self.partitions.by_id(key.topic_id, key.partition).ok();
            let partition = partition.filter(|partition| &**partition.topic() != TRANSACTIONS_TOPIC)?;
            let tick = Tick { is_late: tick.is_late || missed.contains(key), ..tick };
            Target::take(partition, tick, &self.chunks, &self.changed)
        };
        with_yields(self.pending.iter()).filter_map(target).collect()
    }

    fn track_uncommitted(&mut self, targets: &[Target], time: Timestamp) {
        for target in with_yields(targets.iter()) {
            let (key, end) = (target.partition.key(), target.partition.progress().log_end);
            let seen = self.uncommitted.remove(&key).into_iter().chain([(end, time)]);
            // An earlier end is above the present one if this replica was a follower between two ticks.
            let oldest =
                seen.map(|(it, time)| (it.min(end), time)).find(|(it, _)| *it > target.high_watermark);
            self.uncommitted.extend(oldest.map(|oldest| (key, oldest)));
        }
    }

    fn cover_coordinators(&mut self, responded: Responded) {
        for (&key, &(epoch, since)) in &responded {
            if self.pending.contains(&key) && self.led.get(&key) == Some(&epoch) {
                self.add(Entry { since, ..claim_only(key, epoch, Claim::Covered) }.into());
            }
        }
        self.responded = responded;
    }

    fn jobs(&mut self, targets: Vec<Target>) -> Vec<DirJob> {
        let mut jobs: Vec<DirJob> = Vec::new();
        for target in with_yields(targets.into_iter()) {
            let (key, dir) = (target.partition.key(), target.partition.dir());
            if self.led.get(&key) != Some(&target.epoch) {
                continue;
            }
            let copy = (self.cursors.remove(&key).unwrap_or_default(), target);
            match jobs.iter_mut().find(|job| Arc::ptr_eq(&job.dir, &dir)) {
                Some(job) => job.waiting.push_back(copy),
                None => {
                    jobs.push(DirJob { dir, waiting: [copy].into(), done: Vec::new(), copied: Vec::new() })
                }
            }
        }
        jobs
    }

    /// Builds the contents of a journal from the batches that `jobs` have read, and removes the jobs that are complete.
    fn contents(&mut self, jobs: &mut Vec<DirJob>) -> Contents {
        for job in jobs.iter_mut() {
            self.cursors.extend(with_yields(job.done.drain(..)));
            with_yields(job.copied.drain(..)).for_each(|copied| self.add(copied));
        }
        jobs.retain(|job| !job.waiting.is_empty());
        let is_partial = !jobs.is_empty();
        if !is_partial {
            for (&key, &epoch) in self.pending.iter().filter_map(|key| self.led.get_key_value(key)) {
                self.copied.insert(key, claim_only(key, epoch, Claim::Pending).into());
            }
        }
        let (mut entries, mut parts, mut position) = (Vec::new(), Vec::new(), 0);
        for mut copied in take(&mut self.copied).into_values() {
            copied.entry.position = position;
            position += u64::from(copied.entry.size_bytes);
            entries.push(copied.entry);
            parts.extend(copied.parts);
        }
        let uncommitted_since = self.uncommitted.values().map(|(_, time)| *time).min();
        Contents { entries, parts, is_partial, is_covered: self.pending.is_empty(), uncommitted_since }
    }
}

impl DirJob {
    /// Copies the batches of the waiting partitions until `bytes_left` is used up. Blocks.
    fn run(mut self, mut bytes_left: usize) -> Self {
        for _ in with_yields(0..self.waiting.len()) {
            let Some((mut cursor, mut target)) = self.waiting.pop_front() else { break };
            let copied = cursor.copy(&mut target, &mut bytes_left);
            if copied.as_ref().is_some_and(|copied| copied.entry.claim == Claim::Pending) {
                self.waiting.push_front((cursor, target));
            } else {
                self.done.push((target.partition.key(), cursor));
            }
            self.copied.extend(copied);
            if bytes_left == 0 {
                break;
            }
        }
        self
    }
}
