//! The operations on a tiered topic. A list of chunks replaces the bucket.

use milena_core::remote::{Catalog, History};
use milena_protocol::Offset;
use milena_protocol::records::{RecordBatch, batches};
use milena_storage::pack::ChunkFooter;
use milena_storage::{Disk as _, dir};

use super::Run;
use crate::object_storage::chunk::{BuiltChunk, ChunkKind, build_chunk};
use crate::replica::partition::{RemotePart, TierState};
use crate::replica::registry::tests::TOPIC;
use crate::replica::registry::tests::model::expected::{Expected, Outcome};
use crate::replica::registry::tests::model::steps::Stop;

impl Run {
    pub(super) fn upload(&self) {
        let (partition, Some(catalog)) = (self.partition(), self.list_and_confirm()) else { return };
        let epoch = partition.progress().leader_epoch;
        let (mut from, mut seed) = (catalog.covered_end(partition.local_start_offset()), None);
        // About half of the uploads end in the active segment, as those of a backup do.
        let kind = if partition.log_end_offset().0 % 2 == 0 { ChunkKind::Full } else { ChunkKind::Short };
        while let Some(built) =
            self.succeeded(build_chunk(&partition, from, epoch, kind, seed.as_ref())).flatten()
        {
            assert!(
                built.chunk.base == from && built.chunk.end > from,
                "{:?} does not continue at {from}",
                built.chunk
            );
            compare_aborts(&built, &self.expected.borrow());
            (from, seed) = (built.chunk.end, Some(built.producers.clone()));
            self.expected.borrow_mut().chunks.push(built);
        }
    }

    pub(super) fn offload(&self) {
        let (partition, Some(catalog)) = (self.partition(), self.list_and_confirm()) else { return };
        let (start, covered) =
            (partition.log_start_offset(), catalog.covered_end(partition.local_start_offset()));
        if let Some(due) = self.succeeded(RemotePart(&partition).plan_offload()).flatten()
            && self
                .succeeded(
                    RemotePart(&partition).offload(due.min(covered), partition.progress().leader_epoch),
                )
                .is_some()
        {
            assert!(
                due > covered || partition.local_start_offset() == due,
                "segments below {due} stay on the disk"
            );
        }
        assert_eq!(partition.log_start_offset(), start, "local retention moves the log start");
        self.expected.borrow_mut().has_rebuilt_producers |= self.was_full.get();
    }

    pub(super) fn collect(&self) {
        let (partition, Some(catalog)) = (self.partition(), self.list_and_confirm()) else { return };
        let garbage = catalog.garbage(Some(partition.log_start_offset()), partition.progress().leader_epoch);
        self.expected.borrow_mut().chunks.retain(|built| !garbage.contains(&built.chunk));
    }

    pub(super) fn lose_checkpoint(&self, loses_remote_file: bool) {
        let (memory, log_dir) = (self.node.borrow().memory.clone(), self.log_dir.borrow().clone());
        // Neither file has to exist.
        memory.remove_file(&log_dir.join(dir::START_OFFSETS)).ok();
        if loses_remote_file {
            memory.remove_file(&log_dir.join(format!("{TOPIC}-0/.milena_remote"))).ok();
        }
        self.expected.borrow_mut().start_min = 0;
        self.retained_start.set(0);
        self.restart(Stop::Kill, None);
    }

    /// Returns the replica's catalog, unless its log start stays unconfirmed.
    fn list_and_confirm(&self) -> Option<Catalog> {
        let partition = self.partition();
        let catalog = catalog_of(&self.expected.borrow(), &partition.history());
        let start = catalog.confirmed_start(TierState::of(&partition).remote);
        self.succeeded(RemotePart(&partition).confirm_start(start, partition.progress().leader_epoch))?
            .then_some(catalog)
    }

    /// Begins a new leader epoch if the log lost uploaded records of the current one. The controller does so after any crash.
    pub(super) fn end_shortened_epoch(&self) {
        let (mut node, expected) = (self.node.borrow_mut(), self.expected.borrow());
        let (leader, epoch) = (node.assigned().leader, node.assigned().leader_epoch);
        if expected
            .chunks
            .iter()
            .any(|built| built.chunk.epoch == epoch && built.chunk.end.0 > expected.end())
        {
            node.elect(leader);
        }
    }
}

/// Checks that the chunks hold each batch below `local_start` that must be kept.
pub(super) fn compare_remote_part(expected: &Expected, local_start: i64) {
    let mut epochs: Vec<_> = expected.batches.iter().map(|batch| (batch.epoch, Offset(batch.base))).collect();
    epochs.dedup_by_key(|(epoch, _)| *epoch);
    let catalog = catalog_of(expected, &History { epochs, end: Offset(expected.end()) });
    let contents = |batch: &RecordBatch| -> Vec<_> {
        batch.records().unwrap().map(Result::unwrap).map(|it| (it.offset, it.key, it.value)).collect()
    };
    for batch in
        expected.batches.iter().filter(|it| (expected.start_max..local_start).contains(&(it.end() - 1)))
    {
        let span = catalog.span_at(Offset(batch.end() - 1));
        let span = span.unwrap_or_else(|| panic!("offset {} is neither local nor in a chunk", batch.base));
        let built = expected.chunks.iter().find(|built| built.chunk == span.chunk).unwrap();
        let found = batches(built.parts[0].clone())
            .map(Result::unwrap)
            .find(|it| it.header().base_offset.0 == batch.base);
        assert_eq!(found.as_ref().map(contents), Some(contents(&batch.bytes)), "batch in {:?}", span.chunk);
    }
}

/// Checks that the footer alone identifies the aborted batches of a new chunk.
fn compare_aborts(built: &BuiltChunk, expected: &Expected) {
    let info = ChunkFooter::decode(&built.parts.concat(), built.chunk.size_bytes).unwrap().info;
    for (index, batch) in expected.batches.iter().enumerate() {
        let header = batch.bytes.header();
        // A repair leaves out deleted records.
        let is_gone = batch.records.iter().all(|it| it.may_be_gone)
            && !batches(built.parts[0].clone()).any(|it| it.unwrap().header().crc == header.crc);
        if (info.base..info.end).contains(&header.last_offset()) && !is_gone {
            let is_listed = info.aborted.iter().any(|it| {
                it.producer_id == header.producer_id
                    && (it.first_offset..it.last_offset).contains(&header.base_offset)
            });
            let outcome = expected.outcome(index, expected.end());
            assert_ne!(outcome, Outcome::Open, "a chunk has offset {}", batch.base);
            assert_eq!(is_listed, outcome == Outcome::Aborted, "abort of offset {}", batch.base);
        }
    }
}

fn catalog_of(expected: &Expected, history: &History) -> Catalog {
    Catalog::new(expected.chunks.iter().map(|built| built.chunk).collect(), history)
}
