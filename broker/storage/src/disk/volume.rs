//! Simulated volumes of a [`MemDisk`], which tests can unmount, mount again, or restore to an earlier state.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use milena_sync::Mutex;

use super::MemDisk;
use super::memory::Contents;
use super::name::Name;

/// A snapshot of everything below a directory, by relative path.
#[derive(Debug, Clone)]
pub struct Volume(BTreeMap<PathBuf, Option<Contents>>);

impl MemDisk {
    /// Returns a snapshot of everything below the directory.
    pub fn volume(&self, dir: &Path) -> Volume {
        let (state, dir) = (self.0.lock(), Name::new(dir));
        let inside = state.names.iter().filter_map(|(name, file)| {
            Some((name.below(&dir)?, file.as_ref().map(|file| file.lock().clone())))
        });
        Volume(inside.collect())
    }

    /// Replaces everything below the directory with `volume`. With `None`, the directory becomes empty.
    pub fn mount(&self, dir: &Path, volume: Option<&Volume>) {
        let (mut state, root) = (self.0.lock(), Name::new(dir));
        state.names.retain(|name, _| !name.starts_with(&root));
        state.names.insert(root, None);
        *state.mounts.entry(dir.to_owned()).or_default() += 1;
        for (name, file) in volume.iter().flat_map(|volume| &volume.0) {
            let file = file.clone().map(|file| Arc::new(Mutex::new(file)));
            state.names.insert(Name::new(&dir.join(name)), file);
        }
    }
}

impl Volume {
    /// Returns the same contents with new file ids, as if restored from a backup.
    #[must_use]
    pub fn copied(mut self) -> Self {
        self.0.values_mut().flatten().for_each(Contents::make_copy);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::Disk;

    #[test]
    fn volume_comes_back_as_it_was_and_a_copy_has_other_files() {
        let (disk, dir) = (MemDisk::new(), Path::new("/data"));
        let file = dir.join("a/b");
        disk.create_dir_all(&dir.join("a")).unwrap();
        disk.replace(&file, b"old", true).unwrap();
        let (volume, id) = (disk.volume(dir), disk.file_id(&file));
        disk.replace(&file, b"new", true).unwrap();
        disk.mount(dir, None);
        assert_eq!(disk.list(dir).unwrap(), []);
        disk.mount(dir, Some(&volume));
        assert_eq!((disk.read(&file).unwrap(), disk.file_id(&file)), (b"old".to_vec(), id.clone()));
        disk.mount(dir, Some(&volume.copied()));
        assert_eq!(disk.read(&file).unwrap(), b"old");
        assert_ne!(disk.file_id(&file), id);
    }
}
