//! Opens a log: recovers its segments ([`super::recover`]), then its leader epochs and its aborted index.
//!
//! The aborted transaction index is compared with the transaction markers after the recovery point. The whole index is rebuilt if
//! the caller requests it, or if the files show that entries may be missing. If a rebuild is interrupted, the file
//! [`REBUILD_MARKER`] remains, and the next start repeats the rebuild.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};

use arc_swap::ArcSwap;
use milena_protocol::{LeaderEpoch, Offset};
use milena_sync::Mutex;

use super::epochs::RecoveredEpochs;
use super::listing::Listing;
use super::loss::create_marker;
use super::recover::Recovery;
use super::remote::StoredStart;
use super::replay::{index_of, next_base};
use super::{EpochStart, Log, LogConfig, LogOpenOptions, Writer, copy, epochs, first_segment};
use crate::aborted;
use crate::dir::EPOCHS_FILE;
use crate::disk::{Disk, remove_if_exists};
use crate::error::{Context, StorageError};
use crate::segment::ListedSegment;

/// An empty file that exists while the aborted index is being rebuilt.
pub const REBUILD_MARKER: &str = ".milena_rebuild_txnindex";

/// The segments, offsets and leader epochs of a log after recovery.
struct Recovered<'a> {
    recovery: Recovery<'a>,
    start_offset: Offset,
    end: Offset,
    epochs: Vec<EpochStart>,
    has_stale_epochs: bool,
    has_rebuilt_epochs: bool,
}

pub(super) fn open(
    disk: Arc<dyn Disk>,
    dir: &Path,
    config: LogConfig,
    options: LogOpenOptions,
) -> Result<Log, StorageError> {
    disk.create_dir_all(dir).context("create", dir)?;
    let listing = first_segment::list(&*disk, dir, &options)?;
    let lacks_start = first_segment::is_missing(&*disk, dir, &listing)?;
    let padding_from = padding_from(&listing, &options);
    let Plan { options, rebuilds, has_accepted_gap } = plan(&*disk, dir, &listing, options, lacks_start)?;
    let stored_start = StoredStart::read(&*disk, dir, &listing, config.is_tiered)?;
    let Recovered { recovery, start_offset, end, epochs, has_stale_epochs, has_rebuilt_epochs } =
        recover(&*disk, dir, config, options, &listing, &stored_start, padding_from)?;
    let has_lost_batches = AtomicBool::new(listing.has_loss_marker || recovery.has_lost_batches);
    let Recovery { segments, repair, scanned_bytes, has_scanned_marker, lacks_aborts, indexer, .. } =
        recovery;
    let recovery_point =
        if options.clean { end } else { options.recovery_point.unwrap_or(Offset(0)).min(end) };
    let unsynced = &segments[index_of(&segments, recovery_point)..];
    // If there is an indexer, the log end was read from the files, and may be lower than it was at shutdown.
    let was_recovered = !options.clean || indexer.is_some();
    let checks_aborts =
        was_recovered && (has_scanned_marker || unsynced.iter().any(|it| it.aborted.has_file()));
    let log = Log {
        disk,
        dir: dir.to_owned(),
        has_report: AtomicBool::new(segments.iter().any(|it| it.health.lock().is_suspect)),
        has_aborted: AtomicBool::new(segments.iter().any(|segment| segment.aborted.len() > 0)),
        segments: ArcSwap::from_pointee(segments),
        start_offset: AtomicI64::new(start_offset.0),
        pending_start: AtomicI64::new(0),
        remote: Default::default(),
        durable_end: AtomicI64::new(recovery_point.0),
        recovery_point: AtomicI64::new(recovery_point.0),
        truncations: AtomicU64::new(0),
        names_changed: AtomicU64::new(1),
        names_synced: AtomicU64::new(u64::from(options.clean && !listing.segments.is_empty())),
        epochs_changed: AtomicU64::new(1),
        epochs_synced: AtomicU64::new(u64::from(!has_stale_epochs && (epochs.is_empty() || options.clean))),
        epochs: ArcSwap::from_pointee(epochs),
        snapshots: Mutex::new(listing.snapshots),
        has_other_replicas: options.has_other_replicas,
        opened_in: options.leader_epoch_max,
        scanned_bytes,
        repair: repair.map(Box::new),
        has_lost_batches,
        has_accepted_gap,
        has_rebuilt_epochs,
        is_marked_mixed: AtomicBool::new(listing.has_mixed_marker),
        pending_deletes: Mutex::default(),
        replaced: Mutex::default(),
        syncs: Mutex::default(),
        wal: Default::default(),
        is_closed: AtomicBool::new(false),
        is_retired: AtomicBool::new(false),
        writer: Mutex::new(Writer {
            config,
            must_sync_topic_id: start_offset == end,
            indexer,
            transactions: None,
            opened: options.now,
            has_stale_epochs,
        }),
    };
    log.trim_epochs(&mut log.lock(), start_offset);
    log.remove_snapshots(end + 1..)?;
    log.open_remote(&stored_start, listing.has_remote_file)?;
    if rebuilds || lacks_aborts {
        rebuild_aborted_index(&log)?;
    } else if checks_aborts {
        log.repair_aborted_index(recovery_point)?;
    }
    let has_other_size = |it| options.clean && it != log.size_bytes();
    let may_lack_files = lacks_start || options.is_restored || options.size_bytes.is_some_and(has_other_size);
    if may_lack_files { log.report_incomplete().map(|()| log) } else { Ok(log) }
}

struct Plan {
    /// The options for recovery.
    options: LogOpenOptions,
    /// True if the aborted index must be rebuilt.
    rebuilds: bool,
    has_accepted_gap: bool,
}

fn plan(
    disk: &dyn Disk,
    dir: &Path,
    listing: &Listing,
    options: LogOpenOptions,
    lacks_start: bool,
) -> Result<Plan, StorageError> {
    let options = check_later_segments(listing, options);
    let mut options = if lacks_start { skip_missing(disk, dir, listing, options)? } else { options };
    options.is_restored = copy::needs_check(disk, dir, listing, &options)?;
    // Record the need for a rebuild first. A missing offset index or time index may be the only sign that the aborted index has
    // lost entries, and recovery recreates those missing files.
    let rebuilds =
        options.rebuilds_aborted_index || options.is_restored || may_lack_aborts(listing, &options);
    if rebuilds {
        create_marker(disk, dir, REBUILD_MARKER)?;
    }
    let (options, has_accepted_gap) =
        if options.is_restored { copy::check(disk, dir, listing, options)? } else { (options, false) };
    Ok(Plan { options, rebuilds, has_accepted_gap })
}

fn padding_from(listing: &Listing, options: &LogOpenOptions) -> Option<Offset> {
    let has_changed = options.size_bytes? != listing.segments.iter().map(|it| it.log_bytes).sum::<u64>();
    let last = listing.segments.last()?;
    options.recovery_point.filter(|end| options.clean && has_changed && last.base_offset <= *end)
}

/// A copy that is written over a later state of the log leaves the later segments in place. Returns options with which recovery
/// finds the gap before them.
fn check_later_segments(listing: &Listing, options: LogOpenOptions) -> LogOpenOptions {
    // Milena stores the size at a clean shutdown, which leaves no data above the recovery point.
    let end = options.recovery_point.filter(|_| options.clean && options.size_bytes.is_some());
    if listing
        .segments
        .last()
        .zip(end)
        .is_none_or(|(last, end)| (last.base_offset, last.log_bytes) <= (end, 0))
    {
        return options;
    }
    // Such a copy restores the snapshot of its shutdown, or its empty log. A later compaction removes that snapshot.
    let has_copy = end.is_some_and(|end| {
        listing.snapshots.contains(&end)
            || listing.segments.first().is_some_and(|it| (it.base_offset, it.log_bytes) == (end, 0))
    });
    let may_have_gaps = options.may_have_gaps && !has_copy;
    LogOpenOptions { clean: false, may_have_gaps, cleaned_to: options.cleaned_to.min(end), ..options }
}

/// Returns options with which recovery leaves the missing first segments to a repair.
fn skip_missing(
    disk: &dyn Disk,
    dir: &Path,
    listing: &Listing,
    mut options: LogOpenOptions,
) -> Result<LogOpenOptions, StorageError> {
    // If a rebuild of the aborted index has failed at the missing segments, only a truncation lets the log open.
    if !options.clean && !listing.has_rebuild_marker {
        options.recovery_point =
            options.recovery_point.max(first_segment::recovery_point(disk, dir, listing)?);
    }
    Ok(options)
}

fn recover<'a>(
    disk: &'a dyn Disk,
    dir: &'a Path,
    config: LogConfig,
    mut options: LogOpenOptions,
    listing: &Listing,
    stored_start: &StoredStart,
    padding_from: Option<Offset>,
) -> Result<Recovered<'a>, StorageError> {
    let loaded = epochs::load(disk, dir)?;
    let stored_epochs = loaded.as_deref().unwrap_or_default();
    options.start_offset = stored_start.offset(options.start_offset, stored_epochs, listing);
    let mut recovery =
        Recovery::new(disk, dir, config, options, trusted_epochs(stored_epochs, listing, &options));
    recovery.padding_from = padding_from;
    recovery.load(listing)?;
    let (local_start, end) = recovery.range();
    // A crash can undo an increase of the log start offset, although the epochs below the new start offset were already removed
    // from the checkpoint file. The first records then have no stored epoch, so read the epochs from the batches.
    let covers_start = recovery.epochs.starts.first().is_some_and(|first| first.start_offset <= local_start);
    // A copy that is written over the log brings back a file without the newest epochs. Followers would truncate those.
    let last_stored = stored_epochs.last().map_or(LeaderEpoch::NONE, |it| it.epoch);
    let rebuilds = loaded.is_none()
        || (padding_from.is_some() || options.is_restored) && recovery.read_last_epoch()? > Some(last_stored);
    if rebuilds {
        // Recovery may have skipped segments between those that it scanned.
        recovery.epochs.starts.clear();
    }
    if rebuilds || local_start < end && !covers_start {
        recovery.collect_epochs()?;
    }
    let mut epochs = stored_start.complete_epochs(std::mem::take(&mut recovery.epochs.starts), local_start);
    epochs.retain(|start| start.start_offset < end);
    // The next recovery would not read the batches that show the missing epochs.
    let lacks_epochs = rebuilds && loaded.is_some();
    if lacks_epochs || contradicts(stored_epochs, &epochs, end) {
        rewrite_epochs(disk, dir, &epochs, lacks_epochs)?;
    }
    let start_offset = match (stored_start, options.start_offset) {
        (StoredStart::Local, _) | (_, None) => local_start,
        (_, Some(start)) => start.min(local_start),
    };
    let has_stale_epochs = epochs != stored_epochs;
    Ok(Recovered { recovery, start_offset, end, epochs, has_stale_epochs, has_rebuilt_epochs: rebuilds })
}

/// Returns the stored epochs that recovery starts from.
///
/// After a power loss, the checkpoint file and the unsynced batches may disagree, because a truncation may have reached the disk
/// for only one of the two. Recovery therefore derives the epochs of the unsynced range from the batches. The stored epochs of
/// the compacted range are kept, because compaction may have removed the first batches of an epoch.
fn trusted_epochs(stored: &[EpochStart], listing: &Listing, options: &LogOpenOptions) -> RecoveredEpochs {
    let first_offset = listing.segments.first().map(|first| first.base_offset);
    let durable_end = options.recovery_point.max(options.cleaned_to).max(first_offset);
    let is_trusted = |start: &&EpochStart| {
        options.clean || options.has_kept_writes || Some(start.start_offset) < durable_end
    };
    let trusted = stored.iter().filter(is_trusted).copied().collect();
    RecoveredEpochs::new(trusted, stored.to_vec(), options.leader_epoch_max)
}

/// Returns true if the checkpoint file must be rewritten, because a recovery after a process crash trusts it. Every recovery corrects
/// two differences, so they need no rewrite: the file lacks the newest epochs, or it has extra epochs that start at or after the log
/// end.
fn contradicts(stored: &[EpochStart], recovered: &[EpochStart], end: Offset) -> bool {
    let has_only_unused_extras =
        stored.strip_prefix(recovered).is_some_and(|extras| extras.iter().all(|it| it.start_offset >= end));
    !recovered.starts_with(stored) && !has_only_unused_extras
}

fn rewrite_epochs(
    disk: &dyn Disk,
    dir: &Path,
    epochs: &[EpochStart],
    syncs: bool,
) -> Result<(), StorageError> {
    match epochs::save(disk, dir, epochs, syncs) {
        // The file cannot be rewritten now, so remove it. The next recovery then reads the epochs from the batches.
        Err(error) if error.is_transient() => remove_if_exists(disk, &dir.join(EPOCHS_FILE)),
        saved => saved,
    }
}

/// Returns whether a durable aborted index may have lost entries, through an interrupted deletion, a manual change or a failed
/// write.
fn may_lack_aborts(listing: &Listing, options: &LogOpenOptions) -> bool {
    let is_durable = |next: Option<&ListedSegment>| {
        options.clean || next.is_some_and(|next| Some(next.base_offset) <= options.recovery_point)
    };
    let lacks_aborts = |(index, segment): (usize, &ListedSegment)| {
        let has_partial_entry =
            segment.aborted_index_bytes.is_some_and(|bytes| bytes % aborted::ENTRY_BYTES != 0);
        let lacks_index = segment.index_bytes.is_none() || segment.time_index_bytes.is_none();
        let has_durable_part = options.clean || Some(segment.base_offset) < options.recovery_point;
        lacks_index && segment.log_bytes > 0 && has_durable_part
            || has_partial_entry && is_durable(listing.segments.get(index + 1))
    };
    listing.has_rebuild_marker || listing.segments.iter().enumerate().any(lacks_aborts)
}

fn rebuild_aborted_index(log: &Log) -> Result<(), StorageError> {
    // Check for damaged batches before the index is changed. Otherwise the rebuild could truncate the old index and then fail at
    // a damaged batch, and the truncated entries would be lost.
    let segments = log.segments.load_full();
    let (synced, unsynced) = segments.split_at(index_of(&segments, log.recovery_point()));
    let is_sealed = || synced.iter().try_fold(true, |all, it| Ok::<_, StorageError>(all && it.is_sealed()?));
    let from = match log.check_markers(log.first_base_offset()) {
        // The seals show which inactive segments have lost entries, and their repair rebuilds those.
        Err(error) if error.is_damage() && is_sealed()? && log.report(&error) => {
            log.check_markers(unsynced[0].base_offset).map(|()| unsynced[0].base_offset)
        }
        checked => checked.map(|()| log.first_base_offset()),
    };
    log.repair_aborted_index(from.map_err(|mut error| {
        if let StorageError::Corrupt { reason, .. } = &mut error {
            *reason = format!(
                "{reason}; the aborted index cannot be rebuilt (to keep the old one, stop the broker and run: milena recover current)"
            );
        }
        error
    })?)?;
    for segment in segments.iter() {
        match segment.aborted.sync() {
            // The marker stays, so the next start repeats the rebuild.
            Err(error) if error.is_full() => return Ok(()),
            synced => synced?,
        }
        if segment.end().offset <= log.recovery_point() {
            segment.renew_seal(next_base(&segments, segment))?;
        }
    }
    log.sync_names()?;
    remove_if_exists(&*log.disk, &log.dir.join(REBUILD_MARKER))
}
