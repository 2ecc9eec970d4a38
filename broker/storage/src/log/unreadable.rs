//! Lets a log open although recovery needs a file with an unreadable sector.

use std::path::Path;

use milena_protocol::Timestamp;

use super::listing::Listing;
use super::loss::{LOSS_MARKER, create_marker};
use super::open::REBUILD_MARKER;
use super::side_files::SideFiles;
use crate::disk::{Disk, Open, remove_if_exists};
use crate::error::{Context as _, StorageError};
use crate::segment::parse_base_offset;

const READ_BYTES: usize = 1 << 20;

/// Removes the file that `error` names, if it is derived from the batches and still cannot be read. With `may_truncate`, an
/// unreadable segment and the later ones become side files. The log must be closed.
pub fn set_aside_unreadable(
    disk: &dyn Disk,
    error: &StorageError,
    may_truncate: bool,
    now: Timestamp,
) -> Result<(), StorageError> {
    let StorageError::Io { path, .. } = error else { return Ok(()) };
    let (Some(dir), Some(name)) = (path.parent(), path.file_name().and_then(|it| it.to_str())) else {
        return Ok(());
    };
    if !error.is_unreadable() || !read_all(disk, path).is_err_and(|it| it.is_unreadable()) {
        return Ok(());
    }
    if let Some(base_offset) = parse_base_offset(name, "log").filter(|_| may_truncate) {
        create_marker(disk, dir, LOSS_MARKER)?;
        let (listing, mut side_files) = (Listing::read(disk, dir)?, SideFiles::new(disk, dir, now));
        listing
            .segments
            .iter()
            .rev()
            .take_while(|it| it.base_offset >= base_offset)
            .try_for_each(|it| side_files.take_segment(it.base_offset, it.log_bytes))?;
        side_files.finish()?;
    } else if name.ends_with("index") {
        if name.ends_with(".txnindex") {
            create_marker(disk, dir, REBUILD_MARKER)?;
        }
        remove_if_exists(disk, path)?;
    }
    Ok(())
}

fn read_all(disk: &dyn Disk, path: &Path) -> Result<(), StorageError> {
    let (file, mut buffer, mut position) =
        (disk.open(path, Open::Existing).context("open", path)?, vec![0; READ_BYTES], 0);
    while file.read_at(&mut buffer, position).context("read", path)? == READ_BYTES {
        position += READ_BYTES as u64;
    }
    Ok(())
}
