//! Disks that are taken out of a [`MemDisk`], come back, or come back as they were some time ago.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use super::MemDisk;
use super::memory::{Contents, lock};
use super::name::Name;

/// Everything below a folder, by names within it.
#[derive(Debug, Clone)]
pub struct Volume(BTreeMap<PathBuf, Option<Contents>>);

impl MemDisk {
    /// What is below `folder` now.
    pub fn volume(&self, folder: &Path) -> Volume {
        let (state, folder) = (lock(&self.0), Name::new(folder));
        let inside = state.names.iter().filter_map(|(name, file)| {
            Some((name.below(&folder)?, file.as_ref().map(|file| lock(file).clone())))
        });
        Volume(inside.collect())
    }

    /// Puts `volume` in place of everything below `folder`; nothing where there is none.
    pub fn mount(&self, folder: &Path, volume: Option<&Volume>) {
        let (mut state, root) = (lock(&self.0), Name::new(folder));
        state.names.retain(|name, _| !name.starts_with(&root));
        state.names.insert(root, None);
        *state.mounts.entry(folder.to_owned()).or_default() += 1;
        for (name, file) in volume.iter().flat_map(|volume| &volume.0) {
            let file = file.clone().map(|file| Arc::new(Mutex::new(file)));
            state.names.insert(Name::new(&folder.join(name)), file);
        }
    }
}

impl Volume {
    /// The same files written anew, as a backup brings them.
    #[must_use]
    pub fn copied(mut self) -> Self {
        self.0.values_mut().flatten().for_each(Contents::written_anew);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::Disk;

    #[test]
    fn volume_comes_back_as_it_was_and_a_copy_has_other_files() {
        let (disk, folder) = (MemDisk::new(), Path::new("/data"));
        let file = folder.join("a/b");
        disk.create_dir_all(&folder.join("a")).unwrap();
        disk.replace(&file, b"old", true).unwrap();
        let (volume, id) = (disk.volume(folder), disk.file_id(&file));
        disk.replace(&file, b"new", true).unwrap();
        disk.mount(folder, None);
        assert_eq!(disk.list(folder).unwrap(), []);
        disk.mount(folder, Some(&volume));
        assert_eq!((disk.read(&file).unwrap(), disk.file_id(&file)), (b"old".to_vec(), id.clone()));
        disk.mount(folder, Some(&volume.copied()));
        assert_eq!(disk.read(&file).unwrap(), b"old");
        assert_ne!(disk.file_id(&file), id);
    }
}
