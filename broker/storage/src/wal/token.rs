//! The token that ties WAL entries to one segment: an empty file `.milena_journal.<base offset>.<random id>.deleted` in the
//! log's directory.
//!
//! The token moves with the directory, so entries never apply to a later log with the same name. Apache Kafka
//! (`LogLoader.removeTempFilesAndCollectSwapFiles`) and earlier versions of Milena remove every `.deleted` file when they open a
//! log. Entries therefore never apply to a log that those brokers have changed.

use std::path::{Path, PathBuf};

use milena_protocol::{Offset, Uuid};

use super::{WAL_FILE, open_optional};
use crate::disk::{Disk, remove_if_exists};
use crate::error::{Context as _, StorageError};
use crate::segment::segment_path;

const SUFFIX: &str = ".deleted";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Token {
    pub(crate) base_offset: Offset,
    pub(crate) id: Uuid,
}

impl Token {
    pub(crate) fn from_file_name(name: &str) -> Option<Self> {
        let fields = name.strip_prefix(WAL_FILE)?.strip_prefix('.')?.strip_suffix(SUFFIX)?;
        let (base_offset, id) = fields.split_once('.')?;
        Some(Self { base_offset: Offset(base_offset.parse().ok()?), id: id.parse().ok()? })
    }

    pub(crate) fn path(self, dir: &Path) -> PathBuf {
        dir.join(format!("{WAL_FILE}.{}.{}{SUFFIX}", self.base_offset.0, self.id.simple()))
    }

    /// Syncs the segment, unless it was deleted.
    pub(crate) fn sync_segment(self, disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
        let path = segment_path(dir, self.base_offset, "log");
        open_optional(disk, &path)?.map_or(Ok(()), |file| file.sync().context("sync", &path))
    }

    /// Syncs the segment and then durably invalidates its entries. The call can be repeated.
    pub(crate) fn revoke(self, disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
        self.sync_segment(disk, dir)?;
        remove_if_exists(disk, &self.path(dir))?;
        disk.sync_dir(dir).context("sync directory", dir)
    }

    /// Removes a token that was found while its log is opened. At startup this needs no sync, because the WAL is gone.
    pub(crate) fn discard(self, disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
        match open_optional(disk, &dir.with_file_name(WAL_FILE))? {
            Some(_) => self.revoke(disk, dir),
            None => remove_if_exists(disk, &self.path(dir)),
        }
    }
}
