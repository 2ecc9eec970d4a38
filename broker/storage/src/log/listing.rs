//! Lists the files in a log's directory, using only their names and sizes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use milena_protocol::Offset;

use super::clean::swap;
use super::loss::LOSS_MARKER;
use super::open::REBUILD_MARKER;
use super::remote::REMOTE_FILE;
use super::replaced::MIXED_MARKER;
use crate::disk::{DirEntry, Disk, remove_if_exists};
use crate::error::{Context, StorageError};
use crate::producers;
use crate::segment::{EXTENSIONS, ListedSegment, parse_base_offset, segment_path};
use crate::wal::Token;

#[derive(Debug)]
pub(super) struct Listing {
    /// Sorted by base offset.
    pub(super) segments: Vec<ListedSegment>,
    /// The offsets of the producer snapshots.
    pub(super) snapshots: BTreeSet<Offset>,
    pub(super) has_rebuild_marker: bool,
    pub(super) has_loss_marker: bool,
    pub(super) has_mixed_marker: bool,
    pub(super) has_remote_file: bool,
}

impl Listing {
    /// Lists the directory. Completes or undoes an interrupted swap, and removes WAL tokens and indexes without a segment.
    pub(super) fn read(disk: &dyn Disk, dir: &Path) -> Result<Self, StorageError> {
        let mut entries = disk.list(dir).context("list", dir)?;
        for token in entries.iter().filter_map(|entry| Token::from_file_name(&entry.name)) {
            token.discard(disk, dir)?;
        }
        if swap::recover_leftovers(disk, dir, &entries)? {
            entries = disk.list(dir).context("list", dir)?;
        }
        let (segments, without_log) = segments(&entries);
        for base_offset in without_log {
            let remove = |extension| remove_if_exists(disk, &segment_path(dir, base_offset, extension));
            EXTENSIONS.into_iter().try_for_each(remove)?;
        }
        Ok(Self {
            segments,
            snapshots: entries
                .iter()
                .filter_map(|entry| parse_base_offset(&entry.name, producers::EXTENSION))
                .collect(),
            has_rebuild_marker: entries.iter().any(|entry| entry.name == REBUILD_MARKER),
            has_loss_marker: entries.iter().any(|entry| entry.name == LOSS_MARKER),
            has_mixed_marker: entries.iter().any(|entry| entry.name == MIXED_MARKER),
            has_remote_file: entries.iter().any(|entry| entry.name == REMOTE_FILE),
        })
    }
}

/// Returns the segments in order, and the base offsets that have only indexes.
pub(super) fn segments(entries: &[DirEntry]) -> (Vec<ListedSegment>, Vec<Offset>) {
    let mut sizes = BTreeMap::<Offset, [Option<u64>; EXTENSIONS.len()]>::new();
    for entry in entries {
        for (index, extension) in EXTENSIONS.iter().enumerate() {
            if let Some(base_offset) = parse_base_offset(&entry.name, extension) {
                sizes.entry(base_offset).or_default()[index] = Some(entry.size_bytes);
            }
        }
    }
    let (mut segments, mut without_log) = (Vec::new(), Vec::new());
    for (base_offset, [log_bytes, index_bytes, time_index_bytes, aborted_index_bytes]) in sizes {
        match log_bytes {
            Some(log_bytes) => {
                segments.push(ListedSegment {
                    base_offset,
                    log_bytes,
                    index_bytes,
                    time_index_bytes,
                    aborted_index_bytes,
                });
            }
            None => without_log.push(base_offset),
        }
    }
    (segments, without_log)
}
