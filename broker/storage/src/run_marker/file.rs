//! The file that stores the run marker: the contents of `.milena_run`, or else the name `.milena_run=<fields>`, with commas between
//! the fields. Such a name is invalid if it has no fields, if its file is empty, or if it is not the only one.
//!
//! A copy-on-write file system needs space even to overwrite a file. A rename needs neither a data block nor a file descriptor.

use std::io::{self, ErrorKind};
use std::path::Path;

use crate::checked_line;
use crate::dir::read_optional;
use crate::disk::{DirEntry, Disk, Open, remove_if_exists};
use crate::error::{Context, StorageError};

pub(crate) const RUN: &str = ".milena_run";
const PREFIX: &str = ".milena_run=";

/// Returns the marker's line, or `None` if the directory has no marker.
pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Vec<u8>>, StorageError> {
    if let Some(contents) = read_optional(disk, &dir.join(RUN))? {
        return Ok(Some(contents));
    }
    Ok(match &names(disk, dir).context("list", dir)?[..] {
        [] => None,
        [file] if file.size_bytes > 0 => {
            Some(checked_line::encode(&file.name[PREFIX.len()..].replace(',', " ")).into_bytes())
        }
        _ => Some(Vec::new()),
    })
}

pub(super) fn replace(disk: &dyn Disk, dir: &Path, fields: &str) -> Result<(), StorageError> {
    let path = dir.join(RUN);
    let had_name = disk.check_exists(&path).is_err();
    disk.replace(&path, checked_line::encode(fields).as_bytes(), true)?;
    let files = if had_name { names(disk, dir).context("list", dir)? } else { Vec::new() };
    files.iter().try_for_each(|file| remove_if_exists(disk, &dir.join(&file.name)))
}

/// Overwrites or renames the present file. Returns false if there is none. The change is durable unless a descriptor is lacking.
pub(super) fn change(disk: &dyn Disk, dir: &Path, fields: &str) -> Result<bool, StorageError> {
    let (path, line) = (dir.join(RUN), checked_line::encode(fields));
    let overwrite = || {
        let file = disk.open(&path, Open::Existing)?;
        file.write_all_at(&[line.as_bytes()], 0)?;
        file.set_len(line.len() as u64).map(|()| file)
    };
    if let Ok(file) = overwrite() {
        return file.sync().context("sync", &path).map(|()| true);
    }
    let is_renamed =
        rename(disk, dir, &format!("{PREFIX}{}", fields.replace(' ', ","))).context("rename", &path)?;
    match disk.sync_dir(dir).context("sync directory", dir) {
        Err(error) if !error.is_out_of_files() => Err(error),
        _ => Ok(is_renamed),
    }
}

/// Renames the marker. If that fails, truncates it, which needs no disk space.
pub(super) fn revoke(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
    let truncate = |name: &str| disk.open(&dir.join(name), Open::Existing)?.set_len(0);
    let revoked = rename(disk, dir, PREFIX).map(drop).or_else(|_| match truncate(RUN) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            names(disk, dir)?.iter().try_for_each(|file| truncate(&file.name))
        }
        truncated => truncated,
    });
    revoked.context("revoke", &dir.join(RUN))
}

/// Gives the marker the name `to`. Returns false if there is no marker.
fn rename(disk: &dyn Disk, dir: &Path, to: &str) -> io::Result<bool> {
    let rename_from = |from: &str| disk.rename(&dir.join(from), &dir.join(to));
    // Known names come first, because a listing needs a file descriptor.
    for from in [RUN, PREFIX, to] {
        match rename_from(from) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            renamed => return renamed.map(|()| true),
        }
    }
    names(disk, dir)?.iter().try_fold(false, |_, file| rename_from(&file.name).map(|()| true))
}

fn names(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<DirEntry>> {
    Ok(disk.list(dir)?.into_iter().filter(|entry| entry.name.starts_with(PREFIX)).collect())
}
