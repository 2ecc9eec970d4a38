//! One attempt to repair a replica: inspects its suspect segments, and rewrites the damaged ones.

use std::ops::Range;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use milena_core::clamp;
use milena_protocol::Offset;
use milena_storage::log::{DamagedSegment, Inspection, Rewrite};
use milena_storage::{Log, StorageError};
use milena_sync::Mutex;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use super::plan::{LogKind, Origin, Piece, Sources, intact_replica, plan};
use super::sources::epoch_ends;
use crate::replica::partition::{LogRewrite, Partition};
use crate::replica::registry::Partitions;
use crate::runtime::clock::now;
use crate::runtime::task;

/// Runs the disk calls for one replica. A shutdown waits for the running call.
pub(crate) struct Worker {
    pub(crate) partition: Arc<Partition>,
    pub(crate) tasks: TaskTracker,
}

/// An inspection and the log that it reads, which a move can replace.
pub(super) struct Progress(Arc<Log>, pub(super) Inspection);

impl Worker {
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Arc<Partition>) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        #[cfg(test)]
        if crate::replica::partition::tests::host::READS_INLINE.get() {
            return work(&self.partition);
        }
        let (partition, token) = (self.partition.clone(), self.tasks.token());
        task::spawn_blocking(move || (work(&partition), token).0).await?
    }

    /// Runs one step of an inspection of the segment with `offset`. Returns the bytes that it read, and whether it has ended.
    pub(super) async fn inspect(
        &self,
        offset: Offset,
        is_uncached: bool,
        progress: Option<Progress>,
    ) -> anyhow::Result<(Progress, u32, bool)> {
        self.partition.dir().health.check_read()?;
        self.blocking(move |partition| {
            let log = progress.as_ref().map_or_else(|| Arc::clone(&partition.log()), |it| it.0.clone());
            let stepped = progress
                .map_or_else(|| log.inspect(offset, is_uncached), |it| Ok(it.1))
                .and_then(|mut it| Ok((it.step(&log)?, it)));
            partition.damage().forward_report();
            let ((bytes, has_ended), inspection) = stepped.inspect_err(|error| {
                if !error.is_transient() {
                    partition.handle(&log, error);
                }
            })?;
            Ok((Progress(log, inspection), bytes, has_ended))
        })
        .await
    }
}

pub(crate) struct Attempt<'a, S> {
    partitions: &'a Partitions,
    worker: &'a Worker,
    sources: S,
    accepted: &'a [Range<Offset>],
    /// The reason and the accepted loss of each rewrite.
    pub(crate) repaired: Vec<(String, Vec<Range<Offset>>)>,
    /// The offsets without a usable copy, although every source has responded.
    pub(crate) lost: Vec<Range<Offset>>,
}

type Output = Arc<Mutex<LogRewrite>>;

impl<'a, S: Sources> Attempt<'a, S> {
    pub(crate) fn new(
        partitions: &'a Partitions,
        worker: &'a Worker,
        sources: S,
        accepted: &'a [Range<Offset>],
    ) -> Self {
        Self { partitions, worker, sources, accepted, repaired: Vec::new(), lost: Vec::new() }
    }

    /// A failure in one segment does not stop the others. Returns the first error.
    pub(crate) async fn run(&mut self, inspects_known_damage: bool) -> anyhow::Result<()> {
        let suspects = self.worker.partition.log().suspects(inspects_known_damage);
        for offset in suspects {
            let mut progress = None;
            while let (next, _, false) = self.worker.inspect(offset, false, progress).await? {
                progress = Some(next);
            }
        }
        let (mut result, mut next) = (Ok(()), Offset::ZERO);
        while let Some(damage) = self.damage_from(next) {
            next = damage.offsets.end.max(damage.offsets.start + 1);
            result = result.and(self.repair(damage).await);
        }
        result
    }

    fn damage_from(&self, offset: Offset) -> Option<DamagedSegment> {
        self.worker.partition.log().damage().into_iter().find(|it| it.offsets.start >= offset)
    }

    async fn repair(&mut self, damage: DamagedSegment) -> anyhow::Result<()> {
        let partition = &self.worker.partition;
        partition.dir().health.check_write().context("the log directory is full or offline")?;
        self.worker.blocking(move |it| Ok(it.damage().roll_for_repair(damage.offsets.end)?)).await?;
        // The active segment may have grown.
        let Some(damage) = self.damage_from(damage.offsets.start) else { return Ok(()) };
        if damage.offsets.is_empty() {
            return self.worker.blocking(|it| Ok(it.damage().drop_empty_segments()?)).await;
        }
        let is_compacted = partition.cleaner().is_or_was_enabled();
        let mut plan = plan(&self.sources, &damage, self.kind(&damage).await?).await;
        let committed = partition.local_start_offset()..damage.offsets.end.max(partition.high_watermark());
        if is_compacted
            && !plan.lost.is_empty()
            && let Some(source) = intact_replica(&self.sources, &committed).await?
        {
            // The source may have removed records because of later ones.
            ensure!(self.sources.is_in_sync(), "a compacted log must be in sync before it is copied");
            self.worker.blocking(|it| Ok(it.damage().roll_for_repair(it.log_end_offset())?)).await?;
            let offsets = partition.local_start_offset()..partition.log().active_base_offset();
            (plan.pieces, plan.lost) = (vec![Piece { offsets, origin: Origin::Whole(source) }], Vec::new());
        } else if let Some(error) = plan.error {
            return Err(error);
        } else if !plan
            .lost
            .iter()
            .all(|lost| self.accepted.iter().any(|it| it.start <= lost.start && lost.end <= it.end))
        {
            self.lost.extend(plan.lost);
            return Ok(());
        }
        self.rewrite(&plan.pieces).await?;
        self.repaired.push((damage.reason, plan.lost));
        Ok(())
    }

    async fn kind(&self, damage: &DamagedSegment) -> anyhow::Result<LogKind> {
        let partition = &self.worker.partition;
        let Some(end) =
            damage.holes.last().map(|it| it.offsets.end).filter(|_| partition.cleaner().is_or_was_enabled())
        else {
            return Ok(if partition.config().mirror.is_some() { LogKind::Mirrored } else { LogKind::Plain });
        };
        let is_complete =
            self.worker.blocking(move |it| Ok(it.read_log(|log| log.is_complete_from(end))?)).await?;
        Ok(LogKind::Compacted { complete_from: if is_complete { end } else { Offset(i64::MAX) } })
    }

    async fn rewrite(&self, pieces: &[Piece]) -> anyhow::Result<()> {
        let offsets = pieces[0].offsets.start..pieces[pieces.len() - 1].offsets.end;
        let output =
            Arc::new(Mutex::new(self.worker.blocking(|it| LogRewrite::begin(it.clone(), offsets)).await?));
        let filled = async {
            let mut cleaned_to = None;
            for piece in pieces {
                cleaned_to = self.copy(piece, &output).await?;
            }
            self.write(&output, Rewrite::finish).await?;
            if cleaned_to.is_none() {
                let output = output.clone();
                self.worker.blocking(move |_| output.lock().keep_producers(None)).await?;
            }
            let (partitions, is_foreign) =
                (self.partitions.clone(), pieces.iter().any(|it| it.origin != Origin::Local));
            self.worker.blocking(move |it| Ok(partitions.store_before_swap(it, is_foreign)?)).await?;
            Ok(cleaned_to)
        };
        let filled = filled.await;
        let rewrite = Arc::into_inner(output).context("a write is still running")?.into_inner();
        self.worker
            .blocking(move |_| match filled {
                Ok(cleaned_to) => rewrite.swap(cleaned_to),
                Err(error) => rewrite.discard().and(Err(error)),
            })
            .await
    }

    /// For the copy of a whole log, returns the offset up to which its source was compacted.
    async fn copy(&self, piece: &Piece, output: &Output) -> anyhow::Result<Option<Offset>> {
        let (mut rest, mut total, mut first, mut cleaned_to) = (piece.offsets.clone(), 0, None, None);
        let (begun, tombstone_age_min) =
            (Instant::now(), clamp::millis(self.worker.partition.config().delete_retention_ms));
        while !rest.is_empty() {
            let offsets = rest.clone();
            let copied = match piece.origin {
                Origin::Lost => {
                    return self.write(output, |it, log| it.skip(log, offsets)).await.map(|()| None);
                }
                Origin::Local => {
                    self.worker
                        .blocking(move |it| {
                            Ok(it
                                .damage()
                                .copy_for_repair(offsets.clone(), &epoch_ends(it, offsets.start))?)
                        })
                        .await?
                }
                Origin::Copy(source, _) | Origin::Whole(source) => self.sources.read(source, offsets).await?,
            };
            let batches = copied
                .batches
                .with_context(|| format!("the source of the repair lacks offset {}", rest.start))?;
            if let Origin::Whole(_) = piece.origin {
                // As for a consumer, a cleaning is harmless unless it can remove the tombstone of a value that was read.
                let is_unchanged = *first.get_or_insert(copied.cleaned_to) == copied.cleaned_to
                    && copied.cleaned_to.is_some();
                ensure!(
                    is_unchanged || begun.elapsed() < tombstone_age_min,
                    "the source of the repair was compacted meanwhile"
                );
                cleaned_to = Some(copied.cleaned_to.unwrap_or(rest.end).min(rest.end));
            }
            (rest.start, total) = (copied.end, total + batches.len() as u64);
            let horizon = now().plus_ms(self.worker.partition.config().delete_retention_ms);
            self.write(output, move |it, log| match cleaned_to {
                Some(_) => it.append_compacted(log, batches, horizon),
                None => it.append(log, batches),
            })
            .await?;
        }
        ensure!(
            !matches!(piece.origin, Origin::Copy(_, bytes) if bytes != total),
            "the source of the repair has changed"
        );
        Ok(cleaned_to)
    }

    async fn write(
        &self,
        output: &Output,
        step: impl FnOnce(&mut Rewrite, &Log) -> Result<(), StorageError> + Send + 'static,
    ) -> anyhow::Result<()> {
        let output = output.clone();
        self.worker.blocking(move |_| output.lock().write(step)).await
    }
}
