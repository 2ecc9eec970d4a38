//! The file that stores the run marker. If several of these files exist, the first one counts.
//!
//! | name | marker |
//! |---|---|
//! | `.milena_run` | the contents |
//! | `.milena_run.revoked` | invalid |
//! | `.milena_run=<fields>` | the name, with commas between the fields; invalid if the file is empty or not the only one |
//!
//! A copy-on-write file system needs space even to overwrite a file. A rename needs neither a data block nor a file descriptor.

use std::io::{self, ErrorKind};
use std::path::Path;

use crate::checked_line;
use crate::dir::read_optional;
use crate::disk::{DirEntry, Disk, Open, remove_if_exists};
use crate::error::{Context, StorageError};

pub(super) const RUN: &str = ".milena_run";
pub(super) const REVOKED: &str = ".milena_run.revoked";
const FIELDS_PREFIX: &str = ".milena_run=";

/// Where a run marker was stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoredIn {
    /// The contents of `.milena_run`.
    Contents,
    /// The file's name, for lack of space or file descriptors. Repeat the write later, because earlier versions ignore the name.
    Name,
}

/// Returns the marker's line, or `None` if the directory has no marker. A revoked marker reads as empty.
pub(super) fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Vec<u8>>, StorageError> {
    if let Some(contents) = read_optional(disk, &dir.join(RUN))? {
        return Ok(Some(contents));
    }
    if read_optional(disk, &dir.join(REVOKED))?.is_some() {
        return Ok(Some(Vec::new()));
    }
    Ok(match &names_with_fields(disk, dir).context("list", dir)?[..] {
        [] => None,
        [file] if file.size_bytes > 0 => {
            Some(checked_line::encode(&file.name[FIELDS_PREFIX.len()..].replace(',', " ")).into_bytes())
        }
        _ => Some(Vec::new()),
    })
}

/// Stores space-separated fields. Only the first marker of a directory is durable without [`sync`].
pub(super) fn write(disk: &dyn Disk, dir: &Path, fields: &str) -> Result<StoredIn, StorageError> {
    let (path, line) = (dir.join(RUN), checked_line::encode(fields));
    let overwrite = || {
        let file = disk.open(&path, Open::Existing)?;
        file.write_all_at(&[line.as_bytes()], 0)?;
        file.set_len(line.len() as u64)
    };
    if overwrite().is_ok() {
        return Ok(StoredIn::Contents);
    }
    match disk.replace(&path, line.as_bytes(), true) {
        Ok(()) => remove_names_with_fields(disk, dir).map(|()| StoredIn::Contents),
        Err(error) if error.is_transient() => {
            let name = format!("{FIELDS_PREFIX}{}", fields.replace(' ', ","));
            // An old revoked marker would count after the rename. A rename to the same name tests whether a file exists.
            if disk.rename(&path, &path).is_ok() {
                remove_if_exists(disk, &dir.join(REVOKED))?;
            }
            if !rename(disk, dir, &name).context("rename", &path)? {
                return Err(error);
            }
            remove_if_exists(disk, &dir.join(REVOKED)).map(|()| StoredIn::Name)
        }
        Err(error) => Err(error),
    }
}

/// Renames the marker. If that fails, truncates it, which needs no disk space.
pub(super) fn revoke(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
    let truncate = |name: &str| disk.open(&dir.join(name), Open::Existing)?.set_len(0);
    let revoked = rename(disk, dir, REVOKED).map(drop).or_else(|_| match truncate(RUN) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            names_with_fields(disk, dir)?.iter().try_for_each(|file| truncate(&file.name))
        }
        truncated => truncated,
    });
    revoked.context("revoke", &dir.join(RUN))
}

pub(super) fn sync(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
    let path = dir.join(RUN);
    match disk.open(&path, Open::Existing) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            disk.sync_dir(dir).context("sync directory", dir)
        }
        file => file.and_then(|file| file.sync()).context("sync", &path),
    }
}

/// Durably removes the marker. The file that counts is removed last.
pub(super) fn remove(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
    remove_names_with_fields(disk, dir)?;
    for name in [REVOKED, RUN] {
        remove_if_exists(disk, &dir.join(name))?;
        disk.sync_dir(dir).context("sync directory", dir)?;
    }
    Ok(())
}

/// Gives the marker the name `to`. Returns false if there is no marker.
fn rename(disk: &dyn Disk, dir: &Path, to: &str) -> io::Result<bool> {
    let rename_from = |from: &str| disk.rename(&dir.join(from), &dir.join(to));
    // Known names come first, because a listing needs a file descriptor.
    for from in [RUN, REVOKED, to] {
        match rename_from(from) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            renamed => return renamed.map(|()| true),
        }
    }
    names_with_fields(disk, dir)?.iter().try_fold(false, |_, file| rename_from(&file.name).map(|()| true))
}

fn remove_names_with_fields(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
    let files = names_with_fields(disk, dir).context("list", dir)?;
    files.iter().try_for_each(|file| remove_if_exists(disk, &dir.join(&file.name)))
}

fn names_with_fields(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<DirEntry>> {
    let entries = match disk.list(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        listed => listed?,
    };
    Ok(entries.into_iter().filter(|entry| entry.name.starts_with(FIELDS_PREFIX)).collect())
}
