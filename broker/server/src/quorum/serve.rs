//! Reads the log batches and snapshot chunks that the leader sends to other replicas.

use bytes::Bytes;
use milena_core::config::broker::quorum;
use milena_core::raft::{FetchContent, LogEnd, PeerResponse, ResponseStatus, SnapshotChunk};
use milena_protocol::{ErrorCode, Offset};
use milena_storage::Disk;
use milena_storage::disk::Open;

use super::damage::is_damage;
use super::log::MetadataLog;
use super::node::Node;
use super::snapshot;

/// Reads the records or the snapshot chunk that a response refers to, and adds them to the response. If they are damaged, the
/// follower retries until it gets the snapshot that replaces them.
pub(super) fn fill(response: PeerResponse, node: &mut Node) -> anyhow::Result<PeerResponse> {
    let replayed = node.image().next_offset();
    let (log, disk, dir) = (&mut node.log, &*node.disk, &node.dir.metadata);
    let bytes_max = |key| usize::try_from(node.config.properties.int(key)).unwrap_or(1);
    Ok(match response {
        PeerResponse::Fetch { mut status, high_watermark, content: FetchContent::ReadFrom(from) } => {
            let bytes = match log.read_flushed(from, bytes_max(&quorum::CONTROLLER_QUORUM_FETCH_MAX_BYTES)) {
                Err(error) if is_damage(&error, dir) && from < replayed => {
                    report(log, &error);
                    status.error = ErrorCode::KafkaStorageError;
                    Bytes::new()
                }
                read => read?,
            };
            PeerResponse::Fetch { status, high_watermark, content: FetchContent::Records(bytes) }
        }
        PeerResponse::Snapshot(response, Some(chunk)) => {
            let begins_latest = chunk.position == 0 && log.snapshots.latest() == Some(chunk.id);
            let read = match begins_latest.then(|| snapshot::check(disk, &log.snapshots.path(chunk.id))) {
                Some(Err(error)) if is_damage(&error, dir) => {
                    report(log, &error);
                    Err(ErrorCode::SnapshotNotFound)
                }
                _ => read_chunk(
                    disk,
                    log,
                    &chunk,
                    bytes_max(&quorum::CONTROLLER_QUORUM_FETCH_SNAPSHOT_MAX_BYTES),
                ),
            };
            match read {
                Ok(chunk) => PeerResponse::Snapshot(response, Some(chunk)),
                Err(error) => PeerResponse::Snapshot(ResponseStatus { error, ..response }, None),
            }
        }
        response => response,
    })
}

fn report(log: &mut MetadataLog, error: &anyhow::Error) {
    if log.snapshots.replace_all() {
        tracing::warn!(%error, "the metadata log is damaged; replacing it with a snapshot");
    }
}

/// Reads a chunk of a snapshot. The initial snapshot, which contains only the first voters, cannot be fetched.
fn read_chunk(
    disk: &dyn Disk,
    log: &MetadataLog,
    requested: &SnapshotChunk,
    bytes_max: usize,
) -> Result<SnapshotChunk, ErrorCode> {
    let is_first = requested.id == LogEnd::default() || requested.id.offset == Offset(0);
    let file = disk.open(&log.snapshots.path(requested.id), Open::Existing);
    let file = file.ok().filter(|_| !is_first).ok_or(ErrorCode::SnapshotNotFound)?;
    let size = file.len().map_err(|_| ErrorCode::SnapshotNotFound)?;
    if requested.position >= size {
        return Err(ErrorCode::PositionOutOfRange);
    }
    let rest = usize::try_from(size - requested.position).unwrap_or(usize::MAX);
    let mut bytes = vec![0; rest.min(bytes_max)];
    let read = file.read_at(&mut bytes, requested.position).map_err(|_| ErrorCode::SnapshotNotFound)?;
    bytes.truncate(read);
    Ok(SnapshotChunk { size, bytes: Bytes::from(bytes), ..requested.clone() })
}
