//! The ways in which an administrator puts a copy of a directory back.

use std::io;
use std::path::Path;

use milena_sim_runtime::Random;
use milena_storage::disk::Volume;
use milena_storage::{Disk as _, MemDisk, Open};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Method {
    /// Mounts a snapshot or an old disk. Its files keep their ids.
    Mount,
    /// Copies the files into an empty directory.
    NewFiles,
    /// `cp` overwrites the existing files, and leaves the others.
    Cp,
    /// `rsync --delete` replaces the files that differ, and deletes those that the copy lacks.
    Rsync,
}

impl Method {
    pub(super) const ALL: [Self; 4] = [Self::Mount, Self::NewFiles, Self::Cp, Self::Rsync];

    /// `has_attributes` is false for a tool that omits extended attributes.
    pub(super) fn restore(self, disk: &MemDisk, dir: &Path, volume: &Volume, has_attributes: bool) {
        let source = MemDisk::new();
        source.mount(dir, Some(volume));
        let copy = || self.copy(&source, disk, dir, has_attributes);
        let restored = match self {
            Self::Mount => {
                disk.mount(dir, Some(volume));
                Ok(())
            }
            Self::NewFiles => disk.remove_dir_all(dir).and_then(|()| copy()),
            Self::Cp | Self::Rsync => remove_same_marker(&source, disk, dir).and_then(|()| copy()),
        };
        restored.and_then(|()| disk.sync_all(dir)).expect("the disk has no faults");
    }

    fn copy(self, source: &MemDisk, target: &MemDisk, dir: &Path, has_attributes: bool) -> io::Result<()> {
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
                return self.copy(source, target, &path, has_attributes);
            }
            let contents = source.read(&path)?;
            if self == Self::Rsync && target.read(&path).is_ok_and(|old| old != contents) {
                target.remove_file(&path)?;
            }
            let file = target.open(&path, Open::Create)?;
            file.set_len(0)?;
            file.write_all_at(&[&contents], 0)?;
            if has_attributes {
                file.set_attribute(&source.open(&path, Open::Existing)?.attribute()?)
            } else {
                Ok(())
            }
        })
    }
}

/// Returns the copy without some files of its partitions: a whole segment, or one file of a segment.
pub(super) fn incomplete(volume: &Volume, dir: &Path, random: &mut Random) -> Volume {
    let disk = MemDisk::new();
    disk.mount(dir, Some(volume));
    let list = |dir: &Path| disk.list(dir).expect("the disk has no faults");
    for log in list(dir).iter().filter(|it| it.is_dir && !it.name.starts_with("__cluster_metadata")) {
        let path = dir.join(&log.name);
        let names =
            Vec::from_iter(list(&path).into_iter().map(|it| it.name).filter(|it| it.starts_with('0')));
        let Some(name) = random.pick(&names).filter(|_| !random.one_in(3)) else { continue };
        let prefix = if random.one_in(2) { &name[..20] } else { name };
        names.iter().filter(|it| it.starts_with(prefix)).for_each(|it| _ = disk.remove_file(&path.join(it)));
    }
    disk.volume(dir)
}

/// Only file times show a copy from the last seconds before a kill, and `MemDisk` has none. A new file for the run marker has the
/// same effect. `tests/cluster/histories.rs` covers the times.
fn remove_same_marker(source: &MemDisk, target: &MemDisk, dir: &Path) -> io::Result<()> {
    let path = dir.join(".milena_run");
    match (source.read(&path), target.read(&path)) {
        (Ok(copied), Ok(present)) if copied == present => target.remove_file(&path),
        _ => Ok(()),
    }
}
