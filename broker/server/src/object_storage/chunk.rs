//! Builds the chunks that a leader uploads, from its local log. It never calls the bucket.
//!
//! A chunk is *due* once it can be filled with stable records, which are those below the last stable offset. It is full at
//! `Budget::chunk`, or at the end of its segment or leader epoch. Without a backup, `remote.copy.lag.*` can delay it.
//!
//! A chunk has only one leader epoch. Its key is therefore enough to compare it with a replica's history. A chunk has only stable
//! records, so its list of aborted transactions is final.

use std::fmt::Display;
use std::sync::Arc;

use bytes::Bytes;
use milena_core::remote::{CHUNK_BYTES, Chunk, CompactedCopy};
use milena_protocol::records::batches;
use milena_protocol::{ErrorCode, LeaderEpoch, Offset};
use milena_storage::disk::page_cache;
use milena_storage::log::ProducersAt;
use milena_storage::pack::{ChunkFooter, ChunkInfo};
use milena_storage::{EpochStart, Log, ReadLimits, StorageError};

use super::backup::coverage::is_backed_up;
use crate::replica::partition::{Partition, TierState};
use crate::runtime::clock::now;

/// A chunk that is ready for its upload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BuiltChunk {
    pub(crate) chunk: Chunk,
    /// The object: the batches, then the footer with its trailer.
    pub(crate) parts: Vec<Bytes>,
    /// The producer state at the chunk's end.
    pub(crate) producers: ProducersAt,
}

/// Selects where a chunk may end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChunkKind {
    /// The chunk ends at its size limit, or at the end of its segment or leader epoch.
    Full,
    /// Like `Full`, but the chunk can also end at the last stable offset.
    Short,
    /// Like `Short`, but the chunk has no batch that begins at or above this offset.
    Until(Offset),
    /// Like `Until` the end of this chunk, but across segments, because another replica may have built it.
    Like(Chunk),
    /// A chunk of this compacted copy, without producer state. Like `Full`, but it can also end where the copy ends. It uses the
    /// copy's id as its `written` time, so a retry produces the same key.
    Of(CompactedCopy),
}

/// Builds the chunk that begins at `from`. Returns `None` if the chunk is not due. Also returns `None` if its records are deleted
/// or moved to another log directory during the call. Fails unless this replica leads in `epoch`. Blocks.
///
/// `seed` is the producer state at the end of the previous chunk, which must be from `epoch` too. Without `seed`, the whole
/// segment may have to be replayed to compute the footer's producer state.
pub(crate) fn build_chunk(
    partition: &Partition,
    from: Offset,
    epoch: LeaderEpoch,
    kind: ChunkKind,
    seed: Option<&ProducersAt>,
) -> Result<Option<BuiltChunk>, ErrorCode> {
    check_upload(partition, epoch)?;
    let log = Arc::clone(&partition.log());
    let Some(limit) = upload_limit(partition, &log, kind).filter(|limit| from < *limit) else {
        return Ok(None);
    };
    let built = read_chunk(partition, &log, from, limit, kind, seed);
    // The log was read without a lock. A leader never truncates, so the read is valid if this replica still leads in `epoch`.
    check_upload(partition, epoch)?;
    if !Arc::ptr_eq(&log, &partition.log()) || from < log.local_start_offset() {
        return Ok(None);
    }
    if built.as_ref().is_err_and(StorageError::is_damage) {
        partition.retention_limit().set_unreadable(Some(from));
    }
    built.map_err(|error| partition.handle(&log, &error).into())
}

/// Fails unless the replica leads in `epoch` and can be read.
pub(super) fn check_upload(partition: &Partition, epoch: LeaderEpoch) -> Result<(), ErrorCode> {
    partition.check_leader(epoch)?;
    partition.dir().health.check_read()?;
    if partition.progress().has_failed { Err(ErrorCode::KafkaStorageError) } else { Ok(()) }
}

/// Returns the offset below which records may be uploaded.
pub(super) fn upload_limit(partition: &Partition, log: &Log, kind: ChunkKind) -> Option<Offset> {
    let progress = partition.progress();
    if !progress.is_leader || !log.is_start_confirmed() {
        return None;
    }
    if let ChunkKind::Of(compacted_copy) = kind {
        return Some(compacted_copy.end.min(progress.last_stable_offset));
    }
    // A backup needs all segments, even the last one of a mirrored log. But a tiered log could offload that segment once it is
    // uploaded (see below). So a tiered log uploads it only when retention or the cleaner waits at the retention limit.
    let needs_all = is_backed_up(partition)
        && (!TierState::of(partition).copies || partition.retention_limit().reached().is_some());
    if needs_all || !partition.is_read_only() {
        return Some(progress.last_stable_offset);
    }
    // A mirrored log must keep its last batch on disk, to compare it with the source. So do not upload the last segment, and no
    // replica can offload it.
    let last = log.segments().into_iter().rfind(|segment| segment.size_bytes > 0)?;
    Some(progress.last_stable_offset.min(last.base_offset))
}

/// Returns true if `remote.copy.lag.*` delays the upload of the segment with `offset`. The delay ends when an inactive segment is
/// `remote.copy.lag.ms` old, or is followed by `remote.copy.lag.bytes` of newer segments. A negative limit is never reached.
fn is_copy_delayed(partition: &Partition, log: &Log, offset: Offset) -> Result<bool, StorageError> {
    let config = partition.config();
    let (lag_ms, lag_bytes) = (config.remote_copy_lag_ms, config.remote_copy_lag_bytes);
    if lag_ms == 0 || lag_bytes == 0 || is_backed_up(partition) {
        return Ok(false);
    }
    let segments = log.segments();
    let (begun, later) = segments.split_at(segments.partition_point(|it| it.base_offset <= offset));
    let Some(segment) = begun.last() else { return Ok(false) };
    let later_bytes: u64 = later.iter().map(|it| it.size_bytes).sum();
    if u64::try_from(lag_bytes).is_ok_and(|lag_bytes| later_bytes >= lag_bytes) {
        return Ok(false);
    }
    if later.is_empty() || lag_ms < 0 {
        return Ok(true);
    }
    // A timestamp in the future does not delay the upload.
    let (times, now) = (log.segment_times(segment.base_offset)?, now());
    Ok(times.is_some_and(|times| times.largest <= now && now.ms_since(times.largest) < lag_ms))
}

fn read_chunk(
    partition: &Partition,
    log: &Log,
    base: Offset,
    limit: Offset,
    kind: ChunkKind,
    seed: Option<&ProducersAt>,
) -> Result<Option<BuiltChunk>, StorageError> {
    let limit = match kind {
        ChunkKind::Full if is_copy_delayed(partition, log, base)? => return Ok(None),
        ChunkKind::Until(end) if end < limit => batch_boundary(log, end, limit)?,
        ChunkKind::Like(chunk) => limit.min(chunk.end),
        _ => limit,
    };
    // Call `epochs` first and `start_offset` second. Old epochs are removed when the log start rises, so in the other order `all`
    // could lack the epoch of `log_start`.
    let all = log.epochs();
    let log_start = log.start_offset();
    // Offsets below the start of the first epoch count as part of that epoch.
    let index = all.partition_point(|start| start.start_offset <= base).saturating_sub(1);
    let epoch_end = all.get(index + 1).map(|next| next.start_offset);
    let end_max = epoch_end.into_iter().chain((kind != ChunkKind::Full).then_some(limit)).min();
    let budget =
        partition.dir().io.backlog.budget.get().copied().filter(|_| !matches!(kind, ChunkKind::Like(_)));
    let bytes_max = budget.map_or(CHUNK_BYTES, |it| it.chunk());
    let Some((mut bytes, mut end)) = read_if_due(log, base, limit, end_max, bytes_max)? else {
        return Ok(None);
    };
    while matches!(kind, ChunkKind::Like(_)) && Some(end) < end_max && bytes.len() < CHUNK_BYTES {
        let Some((more, next)) = read_if_due(log, end, limit, end_max, bytes_max)? else { return Ok(None) };
        (bytes, end) = ([bytes, more].concat().into(), next);
    }
    let epoch = match (all.get(index), kind) {
        (Some(start), _) => start.epoch,
        (None, ChunkKind::Of(_)) => LeaderEpoch(0),
        (None, _) => return Err(invalid(log, base, "the log has no leader epoch")),
    };
    let epochs =
        all.iter().take(index + 1).map(|it| EpochStart { start_offset: it.start_offset.min(base), ..*it });
    let (producers, written) = match kind {
        ChunkKind::Of(compacted_copy) => {
            (ProducersAt { offset: end, entries: Vec::new() }, compacted_copy.id)
        }
        _ => (partition.producers_at(log, end, seed)?, now()),
    };
    let info = ChunkInfo {
        topic_id: partition.topic_id(),
        partition: partition.index(),
        base,
        end,
        log_start,
        epochs: epochs.collect(),
        producers: producers.entries.clone(),
        aborted: log.aborted_transactions(base, end)?,
    };
    let footer = ChunkFooter::build(info, &bytes).map_err(|error| invalid(log, base, error))?;
    let tail = footer.encode().map_err(|error| invalid(log, base, error))?;
    let (max_timestamp, size_bytes) = (footer.max_timestamp(), (bytes.len() + tail.len()) as u64);
    let chunk = Chunk { base, end, epoch, max_timestamp, written, upload: None, size_bytes };
    Ok(Some(BuiltChunk { chunk, parts: vec![bytes, tail], producers }))
}

/// Rounds `offset` up to a batch boundary. It is the base of a chunk, which can be inside a batch after DeleteRecords.
fn batch_boundary(log: &Log, offset: Offset, limit: Offset) -> Result<Offset, StorageError> {
    let failed = |source| StorageError::Io { action: "read", path: log.dir().into(), source };
    let limits = ReadLimits { end_offset: limit, bytes_max: 1, at_least_one: true };
    let bytes = log.read(offset, limits)?.into_bytes().map_err(failed)?;
    let first = batches(bytes).next().transpose().map_err(|error| invalid(log, offset, error))?;
    Ok(first.filter(|it| it.header().base_offset < offset).map_or(offset, |it| it.header().next_offset()))
}

/// Returns the batches and the end offset of the chunk that begins at `base`, or `None` if no chunk is due below `limit`.
fn read_if_due(
    log: &Log,
    base: Offset,
    limit: Offset,
    end_max: Option<Offset>,
    chunk_bytes: usize,
) -> Result<Option<(Bytes, Offset)>, StorageError> {
    let segments = log.segments();
    let (begun, later) = segments.split_at(segments.partition_point(|segment| segment.base_offset <= base));
    let segment_end = later.first().map(|next| next.base_offset);
    let boundary = segment_end.into_iter().chain(end_max).min().filter(|end| *end <= limit);
    if boundary.is_none() && begun.last().is_none_or(|segment| segment.size_bytes < chunk_bytes as u64) {
        return Ok(None);
    }
    let end_offset = boundary.unwrap_or(limit);
    if boundary.is_none() && log.bytes_from(base)?.saturating_sub(log.bytes_from(limit)?) < chunk_bytes as u64
    {
        return Ok(None);
    }
    let slice = |from, bytes_max| log.read(from, ReadLimits { end_offset, bytes_max, at_least_one: true });
    let records = slice(base, chunk_bytes)?;
    let failed = |source| StorageError::Io { action: "read", path: log.dir().into(), source };
    let bytes = page_cache::into_bytes(records).map_err(failed)?;
    let mut end = base;
    for batch in batches(bytes.clone()) {
        let header = *batch.map_err(|error| invalid(log, base, error))?.header();
        end = header.next_offset();
        // Accept `LeaderEpoch::NONE`: Kafka 4's cleaner writes it when it converts old messages.
        if header.leader_epoch < LeaderEpoch::NONE || end > end_offset {
            return Err(invalid(log, base, "a batch has an invalid leader epoch or offset"));
        }
    }
    // A read can also end before damage, so only another read shows that a gap follows.
    let end = if boundary.is_some() && slice(end, 1)?.is_empty() { end_offset } else { end };
    Ok(Some((bytes, end)))
}

fn invalid(log: &Log, base: Offset, reason: impl Display) -> StorageError {
    let reason = format!("cannot build the chunk at offset {base}: {reason}");
    StorageError::Corrupt { path: log.dir().into(), position: 0, reason }
}

#[cfg(test)]
mod tests;
