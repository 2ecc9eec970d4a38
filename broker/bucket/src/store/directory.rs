//! Listings, deletion and permissions for `file://` URLs. All functions block.
//!
//! `object_store` cannot list these, because it omits a file whose `stat` fails. An I/O error would look like a missing object.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::{fs, io};

use crate::Object;

pub(super) fn list(root: &Path, after: &str, count_max: usize) -> io::Result<Vec<Object>> {
    let (mut objects, mut prefixes) = (Vec::new(), vec![String::new()]);
    while let Some(prefix) = prefixes.pop() {
        for entry in entries(&root.join(&prefix))? {
            if objects.len() == count_max {
                return Ok(objects);
            }
            let (name, metadata) = entry?;
            let name = format!("{prefix}{name}");
            if metadata.is_dir() {
                prefixes.push(name + "/");
            } else if metadata.is_file() && name.as_str() > after {
                objects.push(Object { name, size_bytes: metadata.len() });
            }
        }
    }
    Ok(objects)
}

pub(super) fn list_prefixes(root: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in entries(root)? {
        let (name, metadata) = entry?;
        names.extend(metadata.is_dir().then_some(name));
    }
    Ok(names)
}

/// Hides a timeline's directory from other users, because its metadata has passwords. The first object, which creates it, has none.
pub(super) fn hide(directory: &Path) -> io::Result<()> {
    let mode = if_exists(fs::metadata(directory))?.map_or(0, |it| it.permissions().mode());
    if mode & 0o007 != 0 {
        // This fails if another user or the mount options decide on the mode, which must not stop the backup.
        fs::set_permissions(directory, fs::Permissions::from_mode(mode & !0o007)).ok();
    }
    Ok(())
}

/// Deletes a file, and up to `parents` directories above it that are then empty.
pub(super) fn delete(file: &Path, parents: usize) -> io::Result<()> {
    if_exists(fs::remove_file(file))?;
    for parent in file.ancestors().skip(1).take(parents) {
        // This usually fails because the directory has other objects. If an empty directory remains, that is harmless.
        if fs::remove_dir(parent).is_err() {
            break;
        }
    }
    Ok(())
}

/// Yields the names and metadata in `directory`. A missing directory is a prefix without objects.
fn entries(directory: &Path) -> io::Result<impl Iterator<Item = io::Result<(String, fs::Metadata)>> + use<>> {
    let entries = if_exists(fs::read_dir(directory))?.into_iter().flatten();
    Ok(entries.filter_map(|entry| entry.and_then(|entry| describe(&entry)).transpose()))
}

fn describe(entry: &fs::DirEntry) -> io::Result<Option<(String, fs::Metadata)>> {
    match entry.file_name().into_string() {
        // Skip unfinished uploads, which `object_store` names `<key>#<number>`, and `lost+found`, which only root can read.
        Ok(name) if !name.contains('#') && name != "lost+found" => {
            Ok(if_exists(fs::metadata(entry.path()))?.map(|metadata| (name, metadata)))
        }
        _ => Ok(None),
    }
}

fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
