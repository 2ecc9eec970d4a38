//! The disk that a broker uses: a [`MemDisk`] that consults the node's [`Injector`] before each call.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use milena_protocol::{Records, Timestamp};
use milena_storage::disk::{DirEntry, Space};
use milena_storage::{Disk, DiskFile, MemDisk, Open};

use super::injector::{Call, Injector, Target};
use super::{DATA, SECOND};
use crate::Flaw;
use crate::counters::counted;
use crate::features::{Feature, occur};

#[derive(Debug)]
pub(crate) struct FaultyDisk {
    pub(crate) disk: MemDisk,
    pub(crate) injector: Injector,
    pub(crate) flaw: Option<Flaw>,
    /// The size that each log directory reports. Only the controller's moves respect it: no write fails.
    pub(crate) volume_bytes: Option<u64>,
}

impl FaultyDisk {
    fn before(&self, call: Call, path: &Path) -> io::Result<()> {
        self.injector.before(call, Target::from_path(path), path)
    }
}

impl Disk for FaultyDisk {
    fn open(&self, path: &Path, open: Open) -> io::Result<Arc<dyn DiskFile>> {
        let is_new = open == Open::Create && self.disk.file_id(path).is_none();
        let target = Target::from_path(path);
        self.injector.before(if is_new { Call::Create } else { Call::Open }, target, path)?;
        let file = self.disk.open(path, open)?;
        if is_new && target.is_storage_topic && path.extension().is_some_and(|extension| extension == "log") {
            self.injector.segment_created(path);
        }
        let ignores_syncs = self.flaw == Some(Flaw::Wal) && path.ends_with(".milena_journal");
        Ok(Arc::new(FaultyFile {
            file,
            ignores_syncs,
            injector: self.injector.clone(),
            target,
            path: path.to_owned(),
        }))
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        let is_log_dir = [DATA, SECOND].map(Path::new).contains(&path);
        let total_bytes = self.volume_bytes.filter(|_| is_log_dir).ok_or(io::ErrorKind::Unsupported)?;
        let logs = self.disk.list(path)?.into_iter().filter(|entry| entry.is_dir);
        let files = logs.flat_map(|entry| self.disk.list(&path.join(entry.name)).unwrap_or_default());
        let used_bytes = files.filter(|file| file.name.ends_with(".log")).map(|file| file.size_bytes).sum();
        Ok(Space { total_bytes, usable_bytes: total_bytes.saturating_sub(used_bytes) })
    }

    fn boot_id(&self) -> Option<String> {
        self.disk.boot_id()
    }

    fn file_id(&self, path: &Path) -> Option<String> {
        self.injector.wait_for_disk(Call::Stat, path);
        self.disk.file_id(path)
    }

    fn mount_id(&self, path: &Path) -> Option<String> {
        self.injector.wait_for_disk(Call::Stat, path);
        self.disk.mount_id(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        // Creating a directory that already exists needs no space.
        if self.disk.list(path).is_err() {
            self.before(Call::CreateDir, path)?;
        }
        self.disk.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.before(Call::List, path)?;
        self.disk.list(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.before(Call::Rename, from)?;
        if self.flaw == Some(Flaw::Vote) && to.ends_with("quorum-state") {
            return self.disk.remove_file(from);
        }
        self.disk.rename(from, to)?;
        if from.to_string_lossy().ends_with("-future") && to.extension().is_none() {
            occur(Feature::Moves, "replicas moved to another log directory");
        }
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.before(Call::Remove, path)?;
        self.disk.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.before(Call::Remove, path)?;
        self.disk.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.before(Call::Sync, path)?;
        self.disk.sync_dir(path)
    }

    fn sync_all(&self, path: &Path) -> io::Result<()> {
        self.before(Call::Sync, path)?;
        self.disk.sync_all(path)
    }
}

#[derive(Debug)]
struct FaultyFile {
    file: Arc<dyn DiskFile>,
    ignores_syncs: bool,
    injector: Injector,
    target: Target,
    /// The name under which the file was opened.
    path: PathBuf,
}

impl FaultyFile {
    fn before(&self, call: Call) -> io::Result<()> {
        self.injector.before(call, self.target, &self.path)
    }
}

impl DiskFile for FaultyFile {
    fn len(&self) -> io::Result<u64> {
        self.injector.wait_for_disk(Call::Stat, &self.path);
        self.file.len()
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        self.before(Call::Read)?;
        self.file.read_at(buffer, position)
    }

    /// A write that fails leaves its first half in the file, unless it found no space to replace a single block.
    fn write_all_at(&self, parts: &[&[u8]], position: u64) -> io::Result<()> {
        // Only this file is known to have its block allocated; other files can be sparse.
        let has_block = self.path.ends_with(".milena_run") && !self.file.is_empty()?;
        if let Err(error) = self.before(if has_block { Call::Overwrite } else { Call::Write }) {
            if !has_block || error.kind() != io::ErrorKind::StorageFull {
                let bytes = parts.concat();
                self.file.write_all_at(&[&bytes[..bytes.len() / 2]], position)?;
            }
            return Err(error);
        }
        self.file.write_all_at(parts, position)
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.before(if length > self.file.len()? { Call::Write } else { Call::Truncate })?;
        self.file.set_len(length)
    }

    fn sync(&self) -> io::Result<()> {
        self.before(Call::Sync)?;
        if self.ignores_syncs { Ok(()) } else { self.file.sync() }
    }

    fn modified(&self) -> io::Result<Option<Timestamp>> {
        self.injector.wait_for_disk(Call::Stat, &self.path);
        self.file.modified()
    }

    fn set_modified(&self, at: Timestamp) -> io::Result<()> {
        self.injector.wait_for_disk(Call::Overwrite, &self.path);
        self.file.set_modified(at)
    }

    fn attribute(&self) -> io::Result<Vec<u8>> {
        self.injector.wait_for_disk(Call::Stat, &self.path);
        self.file.attribute()
    }

    fn set_attribute(&self, value: &[u8]) -> io::Result<()> {
        self.injector.wait_for_disk(Call::Overwrite, &self.path);
        self.file.set_attribute(value)
    }

    fn slice(&self, position: u64, length: u64) -> io::Result<Records> {
        let (cached, damaged) = (self.file.slice(position, length), counted("files damaged"));
        self.before(Call::Read)?;
        // The caller has just checked these bytes, so they are in the page cache. Damage during this call cannot reach them.
        if counted("files damaged") > damaged { cached } else { self.file.slice(position, length) }
    }
}
