//! Damages a file of the log. Until the repair, a read fails or is correct, and no background work loses a record.

use std::ops::Range;
use std::path::Path;

use futures::FutureExt as _;
use milena_protocol::Offset;
use milena_protocol::records::RecordBatch;
use milena_storage::disk::FileDamage;
use milena_storage::{Disk as _, dir};

use super::Run;
use crate::repair::plan::{Source, Sources};
use crate::repair::rewrite::{Attempt, Worker};
use crate::replica::partition::tests::host::READS_INLINE;
use crate::replica::partition::{Copied, Isolation};
use crate::replica::registry::tests::model::node::OTHER;
use crate::replica::registry::tests::model::read::consume;
use crate::replica::registry::tests::model::steps::{Damage, Operation, Stop};

const ATTEMPTS_MAX: usize = 5;
/// The files of the log directory, and the first value of [`Damage::file`] for them. `LoseCheckpoint` removes the start offsets.
const CHECKPOINTS: [&str; 3] = [dir::RECOVERY_POINTS, dir::HIGH_WATERMARKS, dir::CLEANER_OFFSETS];
const CHECKPOINTS_FROM: usize = 97;

/// The batches of an intact replica.
#[derive(Clone)]
pub(super) struct Peer(Vec<RecordBatch>);

impl Sources for Peer {
    fn all(&self) -> Vec<Source> {
        vec![Source::Replica(OTHER)]
    }

    async fn read(&self, _: Source, offsets: Range<Offset>) -> anyhow::Result<Copied> {
        let first = self.0.iter().find(|it| offsets.contains(&it.header().last_offset()));
        let (batches, end) = first
            .map_or((Default::default(), offsets.end), |it| (it.bytes().clone(), it.header().next_offset()));
        Ok(Copied { batches: Some(batches), end, is_intact: true, cleaned_to: Some(Offset::NONE) })
    }

    fn is_in_sync(&self) -> bool {
        true
    }
}

impl Run {
    pub(super) fn damage(&self, damage: Damage) {
        // The other replica is a copy of this one, so it lacks the deleted records that a lost checkpoint has brought back.
        if self.partition().future_dir().is_some()
            || self.partition().log_start_offset().0 < self.rewritten_start.get()
            // After a failed sync of a whole file system, no shutdown is clean.
            || damage.stop == Some(Stop::Clean)
                && self.node.borrow().partitions().0.disk_sync_error.get().is_some()
        {
            return;
        }
        // These steps seal the segments, and store the offsets.
        self.operate(&Operation::Flush);
        self.operate(&Operation::Maintain);
        self.scrub().unwrap();
        // Otherwise a power loss could destroy a second file.
        self.node.borrow().memory.sync_all(&self.log_dir.borrow()).unwrap();
        let found = self.partition().log().damage();
        let is_padding = |reason: &str| self.has_padded_index.get() && reason.contains("the wrong size");
        assert!(found.iter().all(|it| is_padding(&it.reason)), "an intact log has no damage: {found:?}");
        let (dir, active) =
            (self.partition().log().dir().to_owned(), self.partition().log().active_base_offset().0);
        let segments = self.node.borrow().segments(&self.log_dir.borrow());
        let (first, start) = (segments[0].base, self.partition().log_start_offset().0);
        let batches = match damage.has_all_records && self.topic.mirror_gap.is_none() {
            true => self.expected.borrow().batches.iter().map(|it| it.bytes.clone()).collect(),
            false => segments.into_iter().flat_map(|it| it.batches).collect(),
        };
        self.rewritten_start.update(|it| it.max(start));
        self.peer.replace(Some(Peer(batches)));
        if !found.is_empty() {
            return;
        }
        if let Some(stop) = damage.stop {
            assert!(stop != Stop::Clean || self.node.borrow_mut().stop());
            self.crash(stop);
        }
        self.damage_file(damage, &dir, [first, start, active]);
        for batch in self.expected.borrow_mut().batches.iter_mut().filter(|it| it.end() <= start) {
            // A rewrite leaves out deleted records, which a lost checkpoint would bring back.
            batch.records.iter_mut().for_each(|it| it.may_be_gone = true);
        }
        self.expected.borrow_mut().has_rebuilt_producers = true;
        self.await_replica();
        self.read_damaged();
        self.allow_cleaning();
        self.node.borrow().partitions().compact_dirtiest(1, &Default::default());
        self.await_replica();
        self.read_damaged();
    }

    fn damage_file(&self, damage: Damage, dir: &Path, [first, start, active]: [i64; 3]) {
        let memory = self.node.borrow().memory.clone();
        if let Some(name) = CHECKPOINTS.get(damage.file.wrapping_sub(CHECKPOINTS_FROM)) {
            self.lacks_stored_state.set(true);
            memory.damage(&dir.with_file_name(name), damage.kind, damage.position);
            return;
        }
        let mut names: Vec<_> =
            memory.list(dir).unwrap().into_iter().filter(|it| it.size_bytes > 0).map(|it| it.name).collect();
        names
            .retain(|it| it.starts_with('0') && !it.ends_with(".deleted") || it == "leader-epoch-checkpoint");
        names.extend(names.clone().into_iter().filter(|it| it.ends_with(".log")));
        names.sort();
        let Some(name) = names.get(damage.file % names.len().max(1)) else { return };
        let reads_all = self.lacks_stored_state.get()
            || self.topic.mirror_gap.is_some()
            || !names.contains(&format!("{active:020}.snapshot"));
        if *name == format!("{active:020}.log") || reads_all && name.ends_with(".log") {
            if start != first {
                // The model has no log that ends inside a batch, or in its remote part.
                return;
            }
            // Recovery truncates the damage that it must read, and the replica then fetches the rest.
            self.allow_end(0);
            self.may_report_loss.set(true);
        }
        self.lacks_stored_state.update(|it| it || !name.ends_with("index") && !name.ends_with(".log"));
        let is_active_index = name.starts_with(&format!("{active:020}")) && name.ends_with("index");
        self.has_padded_index.update(|it| it || is_active_index && matches!(damage.kind, FileDamage::Padded));
        println!("damage to {name}");
        memory.damage(&dir.join(name), damage.kind, damage.position);
    }

    fn read_damaged(&self) {
        let partition = self.partition();
        if partition.log_end_offset().0 < self.expected.borrow().end() {
            return;
        }
        for consumed in
            [Isolation::Committed, Isolation::Uncommitted].into_iter().flat_map(|it| consume(&partition, it))
        {
            consumed.compare(&self.expected.borrow(), partition.high_watermark().0);
        }
    }

    fn scrub(&self) -> anyhow::Result<()> {
        let partition = self.partition();
        let segments = partition.log().segments();
        for segment in segments {
            partition.read_log(|log| {
                let mut inspection = log.inspect(segment.base_offset, true)?;
                while !inspection.step(log)?.1 {}
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Returns the number of rewrites.
    pub(super) fn repair(&self) -> anyhow::Result<usize> {
        let Some(peer) = self.peer.borrow().clone() else { return Ok(0) };
        // A disturbance is for the repair, which has fewer disk calls.
        crate::replica::registry::tests::disk::without_hook(|| self.scrub())?;
        let (partitions, worker) = (
            self.node.borrow().partitions(),
            Worker { partition: self.partition(), tasks: Default::default() },
        );
        let mut attempt = Attempt::new(&partitions, &worker, peer, &[]);
        let was_inline = READS_INLINE.replace(true);
        let result = attempt.run(false).now_or_never().unwrap();
        READS_INLINE.set(was_inline);
        assert_eq!(attempt.lost, [], "the other replica has all offsets");
        result.map(|()| attempt.repaired.len())
    }

    pub(super) fn finish_repair(&self) {
        let mut results = Vec::new();
        while self.peer.borrow().is_some() && !matches!(results.last(), Some(Ok(0))) {
            assert!(results.len() < ATTEMPTS_MAX, "the damage remains: {results:?}");
            if self.partition().future_dir().is_some() {
                // A restart has resumed a move, and the repair waits for its end.
                self.await_copy();
                self.node.borrow().partitions().advance_moves();
                self.await_replica();
            }
            self.partition().dir().checkpoints().mark_stale();
            self.operate(&Operation::Maintain);
            results.push(self.repair());
            self.await_replica();
        }
        self.peer.replace(None);
    }
}
