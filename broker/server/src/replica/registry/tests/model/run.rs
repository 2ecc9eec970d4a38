//! Runs the steps of a case on the replica and on the model, and compares the two after each step.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_core::metadata::directory::{INCOMPLETE, is_reserved};
use milena_protocol::NodeId;
use milena_storage::{Disk as _, Open, Survival, dir};
use rustix::io::Errno;

use super::disk::{Call, Layer, SEGMENT_BYTES, with_hook};
use super::expected::Expected;
use super::node::{Node, OTHER, THIS};
use super::read::consume;
use super::steps::{Disturbance, Operation, Recreate, Step, Stop, Topic};
use crate::replica::partition::{Following, Isolation, Partition, ReadRequest, TierState};

mod backup;
mod copy;
mod damage;
mod mirror;
mod operations;
mod tier;

/// Maximum number of rounds of the periodic tasks before a replica on a healthy disk must serve again.
const ROUNDS_MAX: usize = 40;
/// A step of a move copies at least one batch, and no log has this many.
const MOVE_STEPS_MAX: usize = 10_000;

/// Recovery makes several lookups in a segment, and each reads all of such a small one.
const PASSES_MAX: usize = 8;
/// The empty batches that a mirror can add before a batch.
const PADDING_BYTES_MAX: usize = 250;

/// Clones share the state, so that a hook can run an operation inside another one.
#[derive(Clone)]
pub(super) struct Run(Rc<State>);

pub(super) struct State {
    topic: Topic,
    node: RefCell<Node>,
    expected: RefCell<Expected>,
    /// Exists from the first operation of the backup until the topic is deleted.
    backup: RefCell<Option<backup::Backup>>,
    /// The other replica, while this one is damaged.
    peer: RefCell<Option<damage::Peer>>,
    /// The log directory of the replica before the current step.
    log_dir: RefCell<PathBuf>,
    /// After the step, the log may end anywhere between this offset and the end of the model.
    end_min: Cell<Option<i64>>,
    /// Retention has deleted the records below this offset. Only a power loss can restore them.
    retained_start: Cell<i64>,
    /// The high watermark in the checkpoint before a start.
    stored_high_watermark: Cell<i64>,
    /// True if a disk call of the current step has failed.
    has_failed: Cell<bool>,
    /// Recovery cannot know that damaged bytes after the last batch had no records.
    may_report_loss: Cell<bool>,
    /// True once a producer snapshot or the leader epochs may be damaged.
    lacks_stored_state: Cell<bool>,
    /// While an index has buffered entries, a scrub takes its padding for a running write, and finds it only later.
    has_padded_index: Cell<bool>,
    /// A rewrite may have left out the batches below this offset, with their epochs.
    rewritten_start: Cell<i64>,
    /// True if a disk call of the current step has failed with ENOSPC.
    was_full: Cell<bool>,
    /// True while an operation runs inside another one, which may hold the locks that a sync needs.
    is_nested: Cell<bool>,
    /// Number of disturbances that occurred.
    disturbances: Cell<usize>,
}

impl std::ops::Deref for Run {
    type Target = State;

    fn deref(&self) -> &State {
        &self.0
    }
}

impl Run {
    pub(super) fn new(topic: Topic) -> Self {
        Self(Rc::new(State {
            topic,
            node: RefCell::new(Node::new(topic)),
            expected: RefCell::new(Expected::new(topic)),
            backup: RefCell::default(),
            peer: RefCell::default(),
            log_dir: RefCell::default(),
            end_min: Cell::default(),
            retained_start: Cell::default(),
            stored_high_watermark: Cell::default(),
            has_failed: Cell::default(),
            may_report_loss: Cell::default(),
            lacks_stored_state: Cell::default(),
            has_padded_index: Cell::default(),
            rewritten_start: Cell::default(),
            was_full: Cell::default(),
            is_nested: Cell::default(),
            disturbances: Cell::default(),
        }))
    }

    /// Runs the steps and a final kill. Returns the number of disturbances that took place.
    pub(super) fn all(&self, steps: &[Step]) -> usize {
        let operation = Operation::Restart { stop: Stop::Kill, recreate: None };
        steps.iter().chain([&Step { operation, disturbance: None }]).for_each(|step| self.step(step));
        if self.topic.is_backed_up {
            self.complete_backup();
        }
        self.disturbances.get()
    }

    /// Checks that a retry is a duplicate, even where the model lets a replica forget the producer.
    pub(super) fn assert_knows_producer(&self, producer: u8) {
        self.expected.borrow_mut().has_rebuilt_producers = false;
        self.step(&Step { operation: Operation::Retry(producer), disturbance: None });
    }

    /// Runs `step`, and checks that every log directory can still get a clean shutdown marker.
    pub(super) fn assert_leaves_no_stale_copy(&self, step: &Step) {
        self.step(step);
        let partitions = self.node.borrow().partitions();
        assert!(partitions.dirs().iter().all(|dir| !dir.has_stale_copy.load(Ordering::Relaxed)));
    }

    pub(super) fn has_lost_replacement(&self) -> bool {
        self.expected.borrow().batches.iter().flat_map(|it| &it.records).any(|it| it.has_lost_replacement)
    }

    fn partition(&self) -> Arc<Partition> {
        self.node.borrow().partition().expect("the replica is open")
    }

    fn is_open(&self) -> bool {
        self.node
            .borrow()
            .partition()
            .is_some_and(|it| it.failures().close_cause().is_none() && it.dir().is_online())
    }

    fn step(&self, Step { operation, disturbance }: &Step) {
        let concurrent = match disturbance {
            Some(Disturbance::Concurrent { operation: other, .. }) => Some(&**other),
            _ => None,
        };
        // Nothing confirms the base offset of the last batch until it is committed, so the replica leads before such a damage.
        let commits = matches!(operation, Operation::Damage(_))
            && self.partition().high_watermark() < self.partition().log_end_offset();
        if let Some(leader) =
            leader_for(operation).or(commits.then_some(THIS)).or(concurrent.and_then(leader_for))
        {
            // No leader has local batches below the mirror end, so a short log is completed before a fetch too.
            let is_short = self.expected.borrow().end() < self.expected.borrow().mirror_end;
            if self.is_promoted()
                && self.node.borrow().assigned().leader != THIS
                && (leader == THIS || is_short)
            {
                self.lead_promoted();
            }
            let mut node = self.node.borrow_mut();
            if node.assigned().leader != leader || matches!(operation, Operation::Truncate(_)) {
                node.elect(leader);
            }
        }
        self.complete_flush();
        self.log_dir.replace(self.partition().dir().path.clone());
        if let Operation::Damage(damage) = operation {
            self.damage(*damage);
        }
        match disturbance.clone() {
            None => self.operate(operation),
            Some(Disturbance::Fail { call, errno }) => self.failing(operation, call..call + 1, errno),
            Some(Disturbance::FailFrom { call, errno }) => self.failing(operation, call..u32::MAX, errno),
            Some(Disturbance::Crash { call, stop }) => {
                self.failing(operation, call..u32::MAX, Errno::IO);
                self.crash(stop);
            }
            Some(Disturbance::Concurrent { call, operation: other }) => {
                self.run_concurrently(operation, call, *other)
            }
        }
        let has_restarted = matches!(operation, Operation::Restart { .. } | Operation::LoseCheckpoint { .. })
            || matches!(disturbance, Some(Disturbance::Crash { .. }));
        assert!(
            has_restarted || self.has_failed.get() || self.peer.borrow().is_some() || self.is_open(),
            "the log is closed on a healthy disk"
        );
        if matches!(operation, Operation::Truncate(_)) && self.has_failed.get() {
            // Otherwise a later power loss could undo the truncation, which the leader would then require again.
            self.node.borrow().memory.sync_all(&self.log_dir.borrow()).unwrap();
        }
        self.await_replica();
        self.finish_repair();
        self.complete_flush();
        self.compare();
        self.end_shortened_epoch();
        self.end_backed_up_epoch();
    }

    /// Runs the background flush for which a leader waits. A power loss must keep all records that it has then committed.
    fn complete_flush(&self) {
        let progress = self.partition().progress();
        if self.topic.commits_appends
            && progress.is_leader
            && progress.high_watermark < self.partition().log_end_offset()
        {
            self.commit();
        }
    }

    fn failing(&self, operation: &Operation, calls: std::ops::Range<u32>, errno: Errno) {
        let (run, mut count) = (self.clone(), 0);
        let hook = move |call: Call| {
            if !call.can_fail_with(errno) {
                return Ok(());
            }
            count += 1;
            if !calls.contains(&(count - 1)) {
                return Ok(());
            }
            run.has_failed.set(true);
            run.was_full.set(errno == Errno::NOSPC);
            run.disturbances.update(|count| count + 1);
            Err(errno)
        };
        with_hook(hook, || self.operate(operation));
    }

    /// Runs `other` during a disk call of `operation`. A read can run inside background work, and background work inside a read.
    /// An append can run inside both.
    fn run_concurrently(&self, operation: &Operation, first_call: u32, other: Operation) {
        let is_background = |operation: &Operation| {
            use Operation::{Commit, Compact, DeleteRecords, Flush, Maintain, Move, Retention, Trim};
            matches!(operation, Commit | Compact | DeleteRecords(_) | Flush | Maintain | Move | Retention)
                || matches!(operation, Trim | Operation::Upload | Operation::Offload)
        };
        if !(matches!(operation, Operation::Read) || is_background(operation) && !is_background(&other)) {
            return self.operate(operation);
        }
        let (run, mut count, mut other) = (self.clone(), 0, Some(other));
        let is_retention = matches!(operation, Operation::Retention);
        let is_trim = matches!(operation, Operation::Trim);
        let hook = move |call: Call| {
            count += u32::from(call.layer == Layer::Upper);
            let is_due = call.layer == Layer::Upper && count > first_call;
            let is_free =
                |other: &mut Operation| matches!(other, Operation::Read) || !run.partition().is_locked();
            if let Some(other) = other.take_if(|other| is_due && is_free(other)) {
                run.disturbances.update(|count| count + 1);
                run.is_nested.set(true);
                run.operate(&other);
                run.is_nested.set(false);
                if is_retention {
                    run.allow_retention();
                } else if is_trim {
                    run.allow_trim();
                }
            }
            Ok(())
        };
        with_hook(hook, || self.operate(operation));
    }

    fn restart(&self, stop: Stop, recreate: Option<Recreate>) {
        self.end_backup_process();
        let budget = self.open_budget(stop);
        if matches!(stop, Stop::Clean | Stop::Copied { is_clean: true, .. }) && self.node.borrow_mut().stop()
        {
            let mut expected = self.expected.borrow_mut();
            expected.durable_end = expected.end();
        }
        self.crash(stop);
        if recreate == Some(Recreate::WhileDown) {
            self.node.borrow_mut().recreate_topic();
        }
        SEGMENT_BYTES.take();
        self.node.borrow_mut().start(recreate == Some(Recreate::DuringRecovery));
        let used = SEGMENT_BYTES.take();
        assert!(
            self.has_failed.get() || used.0 <= budget.0 && used.1 <= budget.1,
            "opening reads and writes {used:?} bytes, not {budget:?}"
        );
        // On a full disk, recovery cannot replace the snapshots that a power loss destroyed.
        self.expected.borrow_mut().has_rebuilt_producers |=
            self.was_full.get() && matches!(stop, Stop::PowerLoss(_));
        if recreate.is_some() {
            self.reset_model();
        }
    }

    /// Returns the bytes of batches that the next start may read, and the bytes of segments and indexes that it may write.
    fn open_budget(&self, stop: Stop) -> (usize, usize) {
        let (partition, expected) = (self.partition(), self.expected.borrow());
        let size: usize = expected.batches.iter().map(|it| it.bytes.size_bytes() + PADDING_BYTES_MAX).sum();
        // A power loss can bring back the bytes of a failed append.
        let size = size + PADDING_BYTES_MAX;
        // Other logs must find their uncommitted markers, their first epoch or the end of their copy.
        let is_simple = partition.high_watermark() == partition.log_end_offset()
            && partition.log().epoch_of(partition.local_start_offset()).is_some()
            && partition.future_dir().is_none()
            && self.topic.mirror_gap.is_none()
            && !self.lacks_stored_state.get();
        // No clean shutdown marker is written beside the copy of a failed move, or after a failed sync of a whole file system.
        let is_clean = stop == Stop::Clean
            && !partition.dir().has_stale_copy.load(Ordering::Relaxed)
            && self.node.borrow().partitions().0.disk_sync_error.get().is_none();
        // A copy is also checked, and its aborted index is rebuilt.
        let passes = if matches!(stop, Stop::Copied { .. }) { 2 * PASSES_MAX } else { PASSES_MAX };
        if is_clean && is_simple { (0, 0) } else { (passes * size, size) }
    }

    fn reset_model(&self) {
        let next_value = self.expected.borrow().next_value;
        self.expected.replace(Expected { next_value, ..Expected::new(self.topic) });
        self.backup.replace(None);
        self.rewritten_start.set(0);
        self.end_min.set(None);
        self.retained_start.set(0);
        self.stored_high_watermark.set(0);
    }

    /// Stops the process and applies the effect of `stop` to the disk.
    fn crash(&self, stop: Stop) {
        let (mut node, log_dir) = (self.node.borrow_mut(), self.log_dir.borrow());
        let is_in_place =
            node.partition().is_some_and(|it| it.dir().path == *log_dir && it.future_dir().is_none());
        let is_same_topic = self.expected.borrow().end() > 0;
        self.end_backup_process();
        node.partitions = None;
        if self.is_promoted() && matches!(stop, Stop::PowerLoss(_) | Stop::Damage(_)) {
            // The model must see where the log ends before a leader extends it to the mirror end.
            node.elect(OTHER);
        }
        if is_in_place && is_same_topic {
            self.stored_high_watermark.set(node.checkpoint(&log_dir, dir::HIGH_WATERMARKS));
        }
        match stop {
            Stop::Clean | Stop::Kill => {}
            Stop::Copied { has_attributes, .. } => {
                copy::all_files(&node.memory, has_attributes);
                self.lacks_stored_state.set(true);
            }
            Stop::PowerLoss(seed) => {
                node.memory =
                    node.memory.crash(if seed % 4 == 0 { Survival::None } else { Survival::Some(seed) });
                self.allow_end(self.expected.borrow().durable_end);
                self.retained_start.set(0);
                self.lacks_stored_state.set(true);
            }
            Stop::Damage(from_end) => {
                let recovery_point = node.checkpoint(&log_dir, dir::RECOVERY_POINTS);
                let mut positions = Vec::new();
                let mut end_before = 0;
                for segment in node.segments(&log_dir) {
                    let mut position = 0;
                    end_before = if positions.is_empty() { segment.base } else { end_before };
                    for batch in &segment.batches {
                        position += batch.size_bytes() as u64;
                        positions.push((segment.path.clone(), position - 1, end_before));
                        end_before = batch.header().next_offset().0;
                    }
                }
                let location =
                    positions.iter().rev().nth(from_end).filter(|(.., end)| *end >= recovery_point);
                if let Some((path, position, end)) = location.filter(|_| is_in_place) {
                    let file = node.memory.open(path, Open::Existing).unwrap();
                    file.write_all_at(&[&[0xff]], *position).unwrap();
                    file.sync().unwrap();
                    self.allow_end(*end);
                }
            }
        }
    }

    fn allow_end(&self, end: i64) {
        self.end_min.update(|min| Some(min.unwrap_or(end).min(end)));
    }

    /// Waits until the replica serves again on the now healthy disk. Restarts the broker if a log directory has failed.
    fn await_replica(&self) {
        let mut node = self.node.borrow_mut();
        for _ in 0..ROUNDS_MAX {
            let has_failed_dir = |node: &Node| node.partitions().dirs().iter().any(|dir| !dir.is_online());
            if node.partitions.is_none() || has_failed_dir(&node) {
                self.end_backup_process();
                assert!(node.start(false), "the broker does not start");
            }
            node.partitions().report_failures();
            node.partitions().reopen_logs();
            node.run_controller();
            if node.partition().is_some() && !is_reserved(node.assigned().directories[0]) {
                return;
            }
        }
        panic!("the replica stays offline");
    }

    fn await_copy(&self) {
        let partitions = self.node.borrow().partitions();
        assert!((0..MOVE_STEPS_MAX).any(|_| !partitions.advance_moves()), "the copy does not catch up");
    }

    fn compare(&self) {
        let (partition, mut expected) = (self.partition(), self.expected.borrow_mut());
        let (start, end) = (partition.log_start_offset().0, partition.log_end_offset().0);
        let expected_end = expected.end();
        if start == end {
            expected.fill_gap_before(start);
        }
        // The cleaner syncs the log first, so only damage can truncate a replacement. A power loss cannot.
        let lost_keys = if self.may_report_loss.get() { expected.cleaned_keys_from(end) } else { Vec::new() };
        expected.end_at(end, self.end_min.take().unwrap_or(expected_end)..=expected_end);
        self.has_failed.set(false);
        let (tier, is_tiered) = (TierState::of(&partition), self.topic.local_retention_bytes.is_some());
        let local_start = tier.remote.end.0;
        assert!(is_tiered || local_start == start, "a log that is not tiered has a remote part");
        if self.was_full.take() && is_tiered {
            // A full disk removes `.milena_remote`, so a restart can lower the log start to the checkpoint.
            self.retained_start.set(0);
        }
        let reported = std::mem::take(&mut self.node.borrow_mut().reported);
        let is_reported = reported.contains(&INCOMPLETE);
        assert!(
            is_reported || end >= self.stored_high_watermark.take(),
            "the loss of committed records is not reported"
        );
        assert!(
            self.may_report_loss.take() || !is_reported || end < expected_end,
            "a loss is reported, but the log is complete"
        );
        self.stored_high_watermark.set(0);
        let starts = expected.start_min.max(self.retained_start.get())..=expected.start_max;
        assert!(starts.contains(&start), "the log starts at {start}, not in {starts:?}");
        let progress = partition.progress();
        let (high_watermark, stable_end) = (progress.high_watermark.0, progress.last_stable_offset.0);
        assert!((start..=end).contains(&high_watermark), "high watermark {high_watermark} of {start}..{end}");
        assert!(!progress.is_leader || high_watermark == end, "the only replica in sync commits everything");
        // The replica may no longer track a transaction whose records are all deleted, compacted or remote.
        let removed = expected.batches.iter().rfind(|it| it.records.iter().any(|it| it.may_be_gone));
        let tracked_from = removed.map_or(0, |it| it.end()).max(local_start);
        let stable_ends = [0, tracked_from].map(|from| expected.stable_end(from, high_watermark).max(start));
        let stable_ends = stable_ends[0]..=stable_ends[1].max(expected.cleaned_end.min(high_watermark));
        assert!(stable_ends.contains(&stable_end), "last stable offset {stable_end}, not in {stable_ends:?}");
        if Following::of(&partition).awaits_replica() {
            let request = ReadRequest { leader_only: false, ..ReadRequest::new(tier.remote.end, 1) };
            assert!(partition.read(&request).is_err(), "a mixed copy serves consumers");
            // The other replica has no log that could replace this one.
            Following::of(&partition).confirm_unless(|_| false);
        }
        let consumed = consume(&partition, Isolation::LogEnd).unwrap();
        expected.lose_replacements(&lost_keys, |offset| consumed.contains(offset));
        consume(&partition, Isolation::Committed).unwrap().compare(&expected, high_watermark);
        consumed.compare(&expected, high_watermark);
        consumed.compare_search_by_time(&partition);
        let epochs_from = if tier.is_confirmed { start } else { local_start };
        compare_epochs(&partition, &expected, epochs_from.max(self.rewritten_start.get()));
        if is_tiered {
            tier::compare_remote_part(&expected, local_start);
        }
    }
}

fn leader_for(operation: &Operation) -> Option<NodeId> {
    match operation {
        Operation::Produce(_)
        | Operation::Retry(_)
        | Operation::Upload
        | Operation::Journal(_)
        | Operation::DeleteRecords(_)
        | Operation::Miss { .. }
        | Operation::Promote { .. } => Some(THIS),
        Operation::Fetch { .. } | Operation::Truncate(_) => Some(OTHER),
        _ => None,
    }
}

/// Checks that each leader epoch with a batch from `start` on ends where the next epoch begins.
fn compare_epochs(partition: &Partition, expected: &Expected, start: i64) {
    let batches = &expected.batches[expected.batches.partition_point(|batch| batch.base < start)..];
    for pair in batches.windows(2).filter(|pair| pair[0].epoch < pair[1].epoch) {
        let (epoch, end) = partition.end_of_epoch(pair[0].epoch);
        assert_eq!((epoch, end.0), (pair[0].epoch, pair[1].base), "end of a leader epoch");
    }
    if let Some(last) = batches.last() {
        assert_eq!(partition.position().unwrap().last_epoch, last.epoch, "last leader epoch");
    }
}
