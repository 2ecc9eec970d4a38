//! The operations of a backup. The broker's job and journal cursor write to a bucket in memory.
//!
//! Each point keeps a copy of the model. Until the horizon passes it, the bucket must return the records of that copy.

use std::cell::RefMut;
use std::collections::BTreeSet;
use std::sync::Arc;

use futures::TryStreamExt as _;
use milena_backup::source::fixture::open;
use milena_bucket::{Bucket as _, MemoryBucket};
use milena_core::remote::{Chunk, Plan, Point, Window};
use milena_protocol::LeaderEpoch;
use tokio::runtime::Builder;

use super::Run;
use crate::object_storage::RemoteStorage;
use crate::object_storage::backup::journal::tests::driver::JournalDriver;
use crate::object_storage::tests::driver::JobDriver;
use crate::replica::partition::tests::host::READS_INLINE;
use crate::replica::registry::tests::model::expected::Expected;
use crate::replica::registry::tests::model::node::THIS;
use crate::replica::registry::tests::model::read::consume_restored;
use crate::replica::registry::tests::model::steps::{Kind, Operation, Step};
use crate::runtime::clock::CLOCK_OFFSET_MS;

pub(super) struct Backup {
    bucket: MemoryBucket,
    process: Option<Process>,
    runs: u64,
    points: Vec<(Point, Expected)>,
    /// Each chunk that the bucket has held, also as part of a compacted copy.
    uploaded: BTreeSet<Chunk>,
    /// The bucket can have the records below this offset.
    copied_end: i64,
    clock_offset_ms_max: i64,
}

/// The state that a restart loses.
struct Process {
    job: JobDriver,
    journals: JournalDriver,
    window: Window,
}

impl Backup {
    fn new() -> Self {
        READS_INLINE.set(true);
        Self {
            bucket: MemoryBucket::new(0),
            process: None,
            runs: 0,
            points: Vec::new(),
            uploaded: BTreeSet::new(),
            copied_end: 0,
            clock_offset_ms_max: 0,
        }
    }

    fn process(&mut self) -> &mut Process {
        self.process.get_or_insert_with(|| {
            self.runs += 1;
            let job = block_on(JobDriver::new(&self.bucket));
            let journals = JournalDriver::new(job.remote.clone(), THIS, self.runs);
            Process { job, journals, window: Window::default() }
        })
    }

    /// Removes the oldest points, after comparing each with its model.
    fn compare_points(&mut self, count: usize) {
        let remote = self.process().job.remote.clone();
        for (point, expected) in self.points.drain(..count) {
            block_on(compare_point(&remote, point, expected));
        }
    }
}

impl Drop for Backup {
    fn drop(&mut self) {
        READS_INLINE.set(false);
        CLOCK_OFFSET_MS.set(0);
    }
}

impl Run {
    fn backup(&self) -> RefMut<'_, Backup> {
        RefMut::map(self.backup.borrow_mut(), |backup| backup.get_or_insert_with(Backup::new))
    }

    pub(super) fn back_up(&self, rounds: u16, is_overdue: bool) {
        let (partition, mut backup) = (self.partition(), self.backup());
        backup.copied_end = partition.log_end_offset().0;
        for _ in 0..rounds {
            // The job applies retention when it raises the retention limit.
            if partition.retention_limit().reached().is_some() {
                self.allow_retention();
            }
            let has_more = self.succeeded(block_on(backup.process().job.run(&partition, is_overdue)));
            let keys = backup.bucket.keys();
            backup.uploaded.extend(keys.iter().filter_map(|key| Chunk::parse(key.rsplit_once('/')?.1, 0)));
            if has_more != Some(true) || self.has_failed.get() {
                break;
            }
        }
        self.expected.borrow_mut().has_rebuilt_producers |= self.was_full.get();
    }

    pub(super) fn journal(&self, ticks: u8) {
        for _ in (0..ticks).take_while(|_| !self.has_failed.get()) {
            self.tick();
            self.step_clock(JournalDriver::INTERVAL_MS);
        }
    }

    /// Returns the point of the tick, if it is one.
    fn tick(&self) -> Option<Point> {
        let (partition, mut backup) = (self.partition(), self.backup());
        let (journal, object) = backup.process().journals.tick(&partition)?;
        let (name, timeline) = (journal.name, backup.process().job.remote.timeline().unwrap());
        block_on(backup.bucket.put(&timeline.journal_key(name), object)).unwrap();
        backup.copied_end = partition.log_end_offset().0;
        backup.process().window.insert(Arc::new(journal));
        let point = backup.process().window.cut(name.time, &self.node.borrow().image).ok()?;
        let (cut, expected) = (&point.partitions[&partition.key()], self.expected.borrow().clone());
        assert_eq!(
            (cut.log_start, cut.end.0),
            (partition.log_start_offset(), expected.end()),
            "offsets of a point"
        );
        backup.points.push((point.clone(), expected));
        Some(point)
    }

    pub(super) fn advance_horizon(&self) {
        let mut backup = self.backup();
        let count = backup.points.len() / 2;
        backup.compare_points(count);
        let Some(point) = backup.points.first().map(|(point, _)| point.clone()) else { return };
        backup.process().job.set_horizon(point);
    }

    pub(super) fn step_clock(&self, ms: i64) {
        let (mut backup, offset_ms) = (self.backup(), CLOCK_OFFSET_MS.get() + ms);
        CLOCK_OFFSET_MS.set(offset_ms);
        backup.clock_offset_ms_max = backup.clock_offset_ms_max.max(offset_ms);
    }

    pub(super) fn lose_disk(&self) {
        let count = self.backup().points.len();
        self.backup().compare_points(count);
        self.operate(&Operation::Recreate);
    }

    /// Checks that the backup catches up once the faults have ended, and compares all points.
    pub(super) fn complete_backup(&self) {
        let behind_ms = self.backup().clock_offset_ms_max - CLOCK_OFFSET_MS.get();
        self.step_clock(behind_ms);
        let job = Operation::BackUp { rounds: 1_000, is_overdue: false };
        for operation in [Operation::Journal(1), job, Operation::Journal(2)] {
            self.step(&Step { operation, disturbance: None });
        }
        // An open transaction can delay a required compacted copy.
        let may_wait = self.topic.compact
            && self.partition().progress().last_stable_offset.0 < self.expected.borrow().end();
        assert!(self.tick().is_some() || may_wait, "the backup does not catch up");
        self.lose_disk();
    }

    /// Checks that `work` deletes and cleans only uploaded records, unless the disk is full.
    pub(super) fn with_limit_check<T>(&self, work: impl FnOnce() -> T) {
        let partition = self.partition();
        let (start, cleanings) = (partition.log_start_offset(), partition.retention_limit().cleanings());
        let was_full = partition.dir().health.is_full();
        work();
        if !self.topic.is_backed_up || was_full || self.was_full.get() {
            return;
        }
        let cleaned_end =
            Some(partition.retention_limit().cleanings().end).filter(|end| *end > cleanings.end);
        let changed = start..partition.log_start_offset().max(cleaned_end.unwrap_or(start));
        let (backup, expected) = (self.backup(), self.expected.borrow());
        for batch in &expected.batches {
            let last = batch.bytes.header().last_offset();
            // A cleaned log can lack epochs, and its follower relies on the last chunk.
            let has_batch = |chunk: &Chunk| {
                last < chunk.end && (self.topic.compact || (chunk.base <= last && chunk.epoch == batch.epoch))
            };
            assert!(
                !changed.contains(&last) || backup.uploaded.iter().any(has_batch),
                "offset {last} was above the retention limit"
            );
        }
    }

    /// Begins a new leader epoch if the log lost records that the bucket can have. The controller does so after any crash.
    pub(super) fn end_backed_up_epoch(&self) {
        let (mut backup, end) = (self.backup.borrow_mut(), self.expected.borrow().end());
        let Some(backup) = backup.as_mut().filter(|backup| end < backup.copied_end) else { return };
        backup.copied_end = end;
        let leader = self.node.borrow().assigned().leader;
        self.node.borrow_mut().elect(leader);
    }

    pub(super) fn end_backup_job(&self) {
        if let Some(Backup { process: Some(process), .. }) = self.backup.borrow_mut().as_mut() {
            process.job.end_job();
        }
    }

    pub(super) fn end_backup_process(&self) {
        if let Some(backup) = self.backup.borrow_mut().as_mut() {
            backup.process = None;
        }
    }
}

async fn compare_point(remote: &RemoteStorage, point: Point, mut expected: Expected) {
    let (key, cut) = point.partitions.clone().pop_first().unwrap();
    let deadline = point.time.plus_ms(-2 * point.margin_ms);
    for reverted in &cut.reverted {
        let batch = expected.batches.iter_mut().find(|batch| batch.base == reverted.marker.0).unwrap();
        let Kind::Marker { producer, commits: true } = batch.kind else {
            panic!("{reverted:?} is no commit")
        };
        assert!(batch.bytes.header().max_timestamp > deadline, "{reverted:?} was decided in time");
        batch.kind = Kind::Marker { producer, commits: false };
    }
    let (source, epoch) = (remote.timeline().unwrap(), LeaderEpoch(cut.epoch.0 + 1));
    let plan = Plan { url: None, source, point, is_partial: false, epoch, next_producer_id: 0 };
    let read = open(&remote.bucket, &plan).await.read(vec![key]).map_ok(|(_, batches)| batches);
    let batches = read.try_concat().await.unwrap_or_else(|error| panic!("{error}: {cut:?}"));
    let (consumed, has_open_transaction) = consume_restored(&batches, cut.log_start.0..cut.end.0);
    assert!(!has_open_transaction || expected.has_lost_cleaned_marker, "a transaction stays open: {cut:?}");
    consumed.compare(&expected, cut.end.0);
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    Builder::new_current_thread().enable_time().build().unwrap().block_on(future)
}
