//! The ways in which an administrator puts a copy of a directory back.

use std::io;
use std::path::Path;

use milena_storage::disk::Volume;
use milena_storage::{Disk as _, MemDisk, Open};

/// `recover-a-node.md` asks for this file in a volume that is mounted again, because a voter cannot detect that case.
const NEW_LOG_MARKER: &str = "__cluster_metadata-0/.milena_new_log";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Method {
    /// Mounts a snapshot or an old disk. Its files keep their ids. Always adds [`NEW_LOG_MARKER`].
    Mount,
    /// Copies the files into an empty directory.
    NewFiles,
    /// `cp -a` overwrites the existing files, and leaves the others.
    Cp,
    /// `rsync -a --delete` replaces the files that differ, and deletes those that the copy lacks.
    Rsync,
}

impl Method {
    pub(super) const ALL: [Self; 4] = [Self::Mount, Self::NewFiles, Self::Cp, Self::Rsync];

    pub(super) fn restore(self, disk: &MemDisk, dir: &Path, volume: &Volume) {
        let source = MemDisk::new();
        source.mount(dir, Some(volume));
        let restored = match self {
            Self::Mount => mount(disk, dir, volume),
            Self::NewFiles => disk.remove_dir_all(dir).and_then(|()| self.copy(&source, disk, dir)),
            Self::Cp | Self::Rsync => remove_stamp(disk, dir).and_then(|()| self.copy(&source, disk, dir)),
        };
        restored.and_then(|()| disk.sync_all(dir)).expect("the disk has no faults");
    }

    fn copy(self, source: &MemDisk, target: &MemDisk, dir: &Path) -> io::Result<()> {
        target.create_dir_all(dir)?;
        let entries = source.list(dir)?;
        for old in target.list(dir)? {
            if self == Self::Rsync && entries.iter().all(|entry| entry.name != old.name) {
                let path = dir.join(old.name);
                if old.is_dir { target.remove_dir_all(&path) } else { target.remove_file(&path) }?;
            }
        }
        entries.into_iter().try_for_each(|entry| {
            let path = dir.join(entry.name);
            if entry.is_dir {
                self.copy(source, target, &path)
            } else {
                self.write(target, &path, &source.read(&path)?)
            }
        })
    }

    fn write(self, disk: &MemDisk, path: &Path, contents: &[u8]) -> io::Result<()> {
        if self == Self::Rsync && disk.read(path).is_ok_and(|old| old != contents) {
            disk.remove_file(path)?;
        }
        let file = disk.open(path, Open::Create)?;
        file.set_len(0)?;
        file.write_all_at(&[contents], 0)
    }
}

fn mount(disk: &MemDisk, dir: &Path, volume: &Volume) -> io::Result<()> {
    disk.mount(dir, Some(volume));
    match disk.open(&dir.join(NEW_LOG_MARKER), Open::Create) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        created => created.map(drop),
    }
}

/// After a kill, only file times show a restore from the same run, and `MemDisk` has none. A new file for the stamp has the same
/// effect. `tests/cluster/histories.rs` covers the times.
fn remove_stamp(disk: &MemDisk, dir: &Path) -> io::Result<()> {
    let path = dir.join(".milena_stamp");
    if disk.read(&path).is_ok_and(|stamp| stamp.ends_with(b"open")) {
        disk.remove_file(&path)
    } else {
        Ok(())
    }
}
