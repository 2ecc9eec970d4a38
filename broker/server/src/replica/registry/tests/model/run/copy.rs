//! Replaces the files of the log directories with copies. The replica must keep its records, and find no damage.

use std::path::Path;

use milena_storage::{Disk as _, MemDisk, Open};

use crate::replica::registry::tests::dirs::DIR_PATHS;

pub(super) fn all_files(disk: &MemDisk, has_attributes: bool) {
    for dir in DIR_PATHS.map(Path::new) {
        disk.mount(dir, Some(&disk.volume(dir).copied()));
        if !has_attributes {
            remove_attributes(disk, dir);
        }
        disk.sync_all(dir).unwrap();
    }
}

fn remove_attributes(disk: &MemDisk, dir: &Path) {
    for entry in disk.list(dir).unwrap() {
        match entry.is_dir {
            true => remove_attributes(disk, &dir.join(entry.name)),
            false => disk.open(&dir.join(entry.name), Open::Existing).unwrap().set_attribute(&[]).unwrap(),
        }
    }
}
