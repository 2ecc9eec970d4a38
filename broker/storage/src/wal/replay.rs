//! Writes the entries of the last run's WAL back to their segments. Log recovery checks the batches afterwards.

use std::path::Path;

use super::{Entry, RESERVE_FILE, WAL_BYTES_MAX, WAL_FILE, Wal, open_optional};
use crate::disk::{Disk, DiskFile, remove_if_exists};
use crate::error::{Context as _, StorageError};
use crate::segment::segment_path;

impl Wal {
    /// Restores and syncs the segments that have entries in the WAL of `dir`, and then removes the WAL.
    ///
    /// # Errors
    /// Disk errors, and `Corrupt` for an oversized file. No log of `dir` may then be opened. The call can be repeated.
    pub fn replay(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
        let path = dir.join(WAL_FILE);
        let Some(file) = open_optional(disk, &path)? else { return Ok(()) };
        if file.len().context("get the size of", &path)? > WAL_BYTES_MAX as u64 {
            return Err(StorageError::corrupt(&path, WAL_BYTES_MAX as u64, "the WAL is too large"));
        }
        drop(file);
        let contents = disk.read(&path).context("read", &path)?;
        let (first, second) = contents.split_at(contents.len() / 2);
        let mut entries = Vec::new();
        for mut half in [first, second] {
            while let Some(entry) = Entry::decode(&mut half) {
                entries.push(entry);
            }
        }
        entries.sort_unstable_by_key(|entry| (entry.log_name, entry.token, entry.position));
        remove_if_exists(disk, &dir.join(RESERVE_FILE))?;
        // Some file systems reuse the blocks only after the removal is durable.
        disk.sync_dir(dir).context("sync directory", dir)?;
        for group in entries.chunk_by(|a, b| (a.log_name, a.token) == (b.log_name, b.token)) {
            restore_segment(disk, &dir.join(group[0].log_name), group)?;
        }
        remove_if_exists(disk, &path)?;
        disk.sync_dir(dir).context("sync directory", dir)
    }
}

/// `entries` is not empty, has one token, and is sorted by position.
fn restore_segment(disk: &dyn Disk, dir: &Path, entries: &[Entry<'_>]) -> Result<(), StorageError> {
    let token = entries[0].token;
    if open_optional(disk, &token.path(dir))?.is_none() {
        return Ok(());
    }
    let path = segment_path(dir, token.base_offset, "log");
    // Retention deletes a segment without revoking its token.
    let Some(file) = open_optional(disk, &path)? else { return Ok(()) };
    // A mirror measures an outage from the modification time. If the file has lost batches, that time can be older than their
    // append, and retention would delete records without timestamps too early.
    let is_intact = entries.iter().all(|entry| contains(&*file, entry).unwrap_or(false));
    let appended_at = file.modified().ok().flatten().filter(|_| is_intact);
    for entry in entries {
        // The file has lost synced bytes, so recovery ends the log before this entry.
        if u64::from(entry.position) > file.len().context("get the size of", &path)? {
            break;
        }
        // Write even if the file seems to have the bytes. After a failed sync they may be only in the page cache.
        match file.write_all_at(&[entry.batches], entry.position.into()).context("restore", &path) {
            // A copy-on-write file system needs space even to overwrite.
            Err(error) if error.is_full() && contains(&*file, entry).context("read", &path)? => {}
            written => written?,
        }
    }
    if let Some(at) = appended_at {
        // Only the owner of a file may set its time.
        file.set_modified(at).ok();
    }
    file.sync().context("sync", &path)
}

fn contains(file: &dyn DiskFile, entry: &Entry<'_>) -> std::io::Result<bool> {
    let mut found = vec![0; entry.batches.len()];
    Ok(file.read_at(&mut found, entry.position.into())? == found.len() && found == entry.batches)
}
