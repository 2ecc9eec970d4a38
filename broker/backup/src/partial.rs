//! For `restore.partial`: finds chunks with newer records than the usable journals have, and extends the cuts to include them.

use milena_core::config::Properties;
use milena_core::fetcher::Key;
use milena_core::metadata::MetadataImage;
use milena_core::metadata::topic_name::TRANSACTION_STATE;
use milena_core::mirror::TopicState;
use milena_core::remote::{
    Catalog, Chunk, CompactedCopy, History, JournalName, OpenTransaction, PartitionCut, Plan, Point,
};
use milena_protocol::{NodeId, Offset, Timestamp};
use milena_storage::pack::ChunkFooter;

use super::source::{check_footer, list_chunks};
use super::{Backup, BackupError, EARLIEST, REQUESTS_MAX, concurrently, damaged};

/// The value of `journal` in a cut that does not come from a journal.
const NO_JOURNAL: JournalName = JournalName { node: NodeId::NONE, time: EARLIEST, run: 0, sequence: 0 };

/// Adds missing partitions to `point`, for a timeline whose import is unfinished. `origin` is the plan of that import. The cuts
/// come from `origin`, because this timeline may still lack some of their chunks. Skips downloaded and deleted partitions.
pub(super) fn inherit(point: &mut Point, image: &MetadataImage, origin: &Plan) {
    for (key, restored) in &origin.point.partitions {
        if restored.is_downloaded || image.topic_by_id(key.topic_id).is_none() {
            continue;
        }
        let History { epochs, end } = restored.history(origin.epoch);
        point.partitions.entry(*key).or_insert(PartitionCut {
            epoch: origin.epoch,
            end,
            epochs,
            chunked: end,
            journal: NO_JOURNAL,
            journaled_from: Timestamp::NONE,
            reverted: Vec::new(),
            added: Vec::new(),
            ..*restored
        });
    }
}

/// Extends each partition of `point` to the end of its chunks, and adds the partitions that have chunks but no usable journal
/// entry. Ignores the chunks that were written after `limit`.
pub(super) async fn extend(
    backup: &Backup,
    point: &mut Point,
    image: &MetadataImage,
    limit: Timestamp,
) -> Result<(), BackupError> {
    let mut calls = Vec::new();
    for topic in image.topics().filter(|topic| &*topic.name != TRANSACTION_STATE) {
        for (partition, _) in topic.partitions() {
            let key = Key { topic_id: topic.id, partition };
            calls.push(cut_from_chunks(backup, key, point.partitions.get(&key), limit));
        }
    }
    let cuts = concurrently(REQUESTS_MAX, calls.into_iter()).await?;
    for (key, mut cut) in cuts.into_iter().flatten() {
        let Some(topic) = image.topic_by_id(key.topic_id) else { continue };
        let config = image.topic_config(NodeId::NONE, &topic.name, &Properties::default());
        let is_mirrored = config.mirror.is_some_and(|mirror| mirror.state != TopicState::Promoted);
        cut.is_downloaded |=
            config.cleanup_compact || topic.is_internal() || is_mirrored || cut.compacted_copy.is_some();
        if is_mirrored {
            cut.added.clear();
        }
        point.partitions.insert(key, cut);
    }
    Ok(())
}

/// Returns whether `point` lacks records that were restored when the timeline began. `origin` is the plan of that restore.
pub(super) fn lacks_restored_records(point: &Point, image: &MetadataImage, origin: &Plan) -> bool {
    origin.point.partitions.iter().any(|(key, restored)| {
        let is_short = point.partitions.get(key).map_or(restored.end > Offset::ZERO, |cut| {
            // A shorter cut is no loss if it comes from a journal and is not empty. Then an unclean election truncated the log.
            cut.end < restored.end && (cut.end == Offset::ZERO || cut.journal == NO_JOURNAL)
        });
        is_short && image.topic_by_id(key.topic_id).is_some()
    })
}

async fn cut_from_chunks(
    backup: &Backup,
    key: Key,
    claimed: Option<&PartitionCut>,
    limit: Timestamp,
) -> Result<Option<(Key, PartitionCut)>, BackupError> {
    let mut prefix = backup.timeline.partition_prefix(key);
    let mut chunks = list_chunks(&backup.bucket, &prefix).await?;
    chunks.retain(|chunk| chunk.written <= limit);
    let compacted_copy = newest_compacted_copy(backup, key, limit).await?;
    let mut last = newest(&chunks);
    if let Some(compacted_copy) = compacted_copy {
        let compacted_copy_prefix = backup.timeline.compacted_copy_prefix(key, compacted_copy.id);
        let cleaned = list_chunks(&backup.bucket, &compacted_copy_prefix).await?;
        // Ignore the chunks that the compacted copy supersedes. They could fill a gap in the copy, and so hide that loss.
        let base = cleaned.iter().map(|chunk| chunk.base).min().unwrap_or(Offset::ZERO);
        chunks.retain(|chunk| chunk.base < base || chunk.end > compacted_copy.end);
        chunks.extend(&cleaned);
        last = newest(&chunks);
        if last.is_some_and(|last| cleaned.contains(&last)) {
            prefix = compacted_copy_prefix;
        }
    }
    let Some(last) = last.filter(|last| claimed.is_none_or(|cut| continues(last, cut))) else {
        return Ok(None);
    };
    let name = format!("{prefix}{}", last.name());
    let tail = backup.tail(&name, last.size_bytes).await?;
    let footer = ChunkFooter::decode(&tail, last.size_bytes).map_err(|error| damaged(&name, error))?;
    check_footer(&footer, key, last).map_err(|error| damaged(&name, error))?;
    let mut cut = cut_at(last, &footer);
    cut.is_downloaded = claimed.is_some_and(|claimed| claimed.is_downloaded);
    cut.log_start = cut.log_start.max(claimed.map_or(Offset::ZERO, |claimed| claimed.log_start));
    let catalog = Catalog::new(chunks, &History { epochs: cut.epochs.clone(), end: cut.end });
    let start = catalog
        .spans()
        .iter()
        .rev()
        .fold(cut.end, |start, span| if span.end == start { span.base } else { start });
    // A log cannot have a gap, so it must start at `start`, after the last gap in the chunks. That would lose the records that
    // the journals' cut (`claimed`) has before the gap. So prefer `claimed` if it has any records.
    if start > cut.log_start && claimed.is_some_and(|claimed| claimed.end > cut.log_start) {
        return Ok(None);
    }
    cut.log_start = cut.log_start.max(start);
    cut.compacted_copy = compacted_copy.filter(|compacted_copy| compacted_copy.end > cut.log_start);
    Ok(Some((key, cut)))
}

fn newest(chunks: &[Chunk]) -> Option<Chunk> {
    chunks.iter().copied().max_by_key(|chunk| (chunk.epoch, chunk.end))
}

/// Returns whether `chunk` extends `cut`. If the chunk's epoch is older than the cut's last epoch, it does not: an unclean
/// election has discarded its further records.
fn continues(chunk: &Chunk, cut: &PartitionCut) -> bool {
    chunk.end > cut.end && cut.epochs.last().is_none_or(|(epoch, _)| *epoch <= chunk.epoch)
}

async fn newest_compacted_copy(
    backup: &Backup,
    key: Key,
    limit: Timestamp,
) -> Result<Option<CompactedCopy>, BackupError> {
    let objects = backup.list(&backup.timeline.partition_compacted_copies_prefix(key)).await?;
    let complete = objects.iter().filter_map(|object| {
        let (id, end) = object.name.split_once("/end-")?;
        Some(CompactedCopy { id: Timestamp(id.parse().ok()?), end: Offset(end.parse().ok()?) })
    });
    Ok(complete.filter(|compacted_copy| compacted_copy.id <= limit).max())
}

/// Returns the cut at the end of the chunk `last`. Transactions can be open there, but their outcome is known, because a chunk
/// never passes the last stable offset. The footer lists the aborted ones, so the others were committed.
fn cut_at(last: Chunk, footer: &ChunkFooter) -> PartitionCut {
    let aborted = footer.aborted_in(last.base..last.end);
    let open = footer.info.producers.iter().filter(|producer| producer.transaction_start >= Offset::ZERO);
    let added = open.map(|it| {
        let (producer, first) = (it.producer_id, it.transaction_start);
        (OpenTransaction { producer, epoch: it.epoch, first }, !aborted.contains(&(producer, first)))
    });
    PartitionCut {
        epoch: last.epoch,
        log_start: footer.info.log_start,
        floor: None,
        end: last.end,
        epochs: footer.info.epochs.iter().map(|it| (it.epoch, it.start_offset)).collect(),
        compacted_copy: None,
        chunked: last.end,
        journal: NO_JOURNAL,
        journaled_from: Timestamp::NONE,
        is_downloaded: false,
        reverted: Vec::new(),
        added: added.collect(),
    }
}
