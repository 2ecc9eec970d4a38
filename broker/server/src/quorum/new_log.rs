//! Detects that the metadata log may be missing records that this voter acknowledged earlier. Records may be missing if the log
//! is new, if the directory was restored from a copy or a volume snapshot, or if the voter used a different metadata directory in
//! its last run. Such a voter restricts its votes (`RecoveringVoter` in `core::raft`) until it has all records that the leader
//! has committed.
//!
//! | file in the log's directory | contents |
//! |---|---|
//! | `.milena_home` | the file id of `meta.properties`, which differs in a copy of the directory |
//! | `.milena_new_log` | empty; exists while the log may lack records |
//!
//! Every other log directory holds a copy of the last run's `.milena_home`. If a copy has a different id, the current metadata
//! volume was not mounted in the last run.
//!
//! If all disks of a cluster were restored from copies, the cluster elects a leader once all voters are running. A single
//! voter elects itself at once. It still writes these files, because the quorum can grow while it runs.

use std::io;
use std::path::Path;

use anyhow::Context as _;
use milena_storage::{Disk, Open, StorageError, may_be_snapshot, stamp};

use super::{committed, snapshot};
use crate::config::Config;

/// `cp -a` leaves the newer segments and snapshots of a log behind the restored ones.
pub(super) const MIXED_COPY: &str = "cannot open the metadata log; if a copy was written over this directory, restore it into an empty directory instead";
const HOME_FILE: &str = ".milena_home";
const MARKER_FILE: &str = ".milena_new_log";
const META_PROPERTIES: &str = "meta.properties";

/// Writes `.milena_new_log` if the log has no segment yet, or if the last run may have used a different log. Call it before
/// opening the log.
pub(super) fn mark_if_new(disk: &dyn Disk, config: &Config, directory: &Path) -> anyhow::Result<()> {
    let entries = match disk.list(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        entries => entries.with_context(|| format!("list {}", directory.display()))?,
    };
    let is_new = !entries.iter().any(|entry| entry.name.ends_with(".log"));
    let meta_file_id = disk.file_id(&config.metadata_dir.join(META_PROPERTIES)).unwrap_or_default();
    let own = directory.join(HOME_FILE);
    let is_other = |id_file: &Path| match disk.read(id_file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(StorageError::Io { action: "read", path: id_file.to_owned(), source }),
        Ok(known) => Ok(Some(known != meta_file_id.as_bytes())),
    };
    let is_own_other = is_other(&own)?;
    let mut is_restored = is_own_other == Some(true) || may_be_snapshot(disk, &config.metadata_dir)?;
    if stamp::detect_restore(disk, &config.metadata_dir)? {
        is_restored = true;
        let snapshots = entries.iter().filter_map(|entry| snapshot::parse_id(&entry.name));
        committed::check_snapshots(disk, directory, snapshots).context(MIXED_COPY)?;
    }
    let mut id_files = Vec::new();
    for id_file in
        config.log_dirs.iter().filter(|dir| **dir != config.metadata_dir).map(|dir| dir.join(HOME_FILE))
    {
        let is_other = unless_broken(is_other(&id_file))?;
        is_restored |= is_other == Some(Some(true));
        id_files.push((id_file, is_other));
    }
    if is_restored && !is_new {
        let directory = directory.display();
        tracing::warn!(
            %directory,
            "the metadata log may be an old copy; until it has caught up, this node votes only if all other voters in that log \
             run; if one of them was removed since, see docs/operations/recover-a-node.md"
        );
    }
    if is_new || is_restored {
        disk.create_dir_all(directory).with_context(|| format!("create {}", directory.display()))?;
        mark(disk, directory)?;
    }
    stamp::open(disk, &config.metadata_dir)?;
    if is_own_other != Some(false) {
        write(disk, &own, meta_file_id.as_bytes())?;
    }
    for (id_file, is_other) in id_files {
        let exists = match is_other {
            Some(Some(false)) => continue,
            // Do not overwrite an unreadable file. A later startup may still read it and detect an outdated metadata volume.
            None if !is_new && !is_restored => continue,
            is_other => is_other != Some(None),
        };
        if unless_broken(disk.replace(&id_file, meta_file_id.as_bytes(), true))?.is_none() && exists {
            // The file could not be replaced, so truncate it, which needs no disk space. If the file kept its old id, a later
            // startup could accept the previous metadata volume as up to date. An empty file matches no volume.
            let emptied = disk
                .open(&id_file, Open::Existing)
                .and_then(|file| file.set_len(0).and_then(|()| file.sync()));
            unless_broken(emptied.map_err(|source| StorageError::Io {
                action: "truncate",
                path: id_file,
                source,
            }))?;
        }
    }
    Ok(())
}

/// Converts an error of a partition log directory to `Ok(None)`, because such an error must not stop the node. The exception is
/// running out of file descriptors, which is not a fault of the directory and fails the startup.
fn unless_broken<T>(result: Result<T, StorageError>) -> Result<Option<T>, StorageError> {
    match result {
        Err(error) if !error.is_out_of_files() => {
            tracing::warn!(%error, "cannot read or update the metadata volume id in a log directory");
            Ok(None)
        }
        result => result.map(Some),
    }
}

fn write(disk: &dyn Disk, path: &Path, contents: &[u8]) -> anyhow::Result<()> {
    disk.replace(path, contents, true).with_context(|| format!("write {}", path.display()))
}

/// Creates the marker file.
pub(super) fn mark(disk: &dyn Disk, dir: &Path) -> anyhow::Result<()> {
    write(disk, &dir.join(MARKER_FILE), b"")
}

/// Returns true if the marker file exists.
pub(super) fn is_marked(disk: &dyn Disk, dir: &Path) -> anyhow::Result<bool> {
    let entries = disk.list(dir).with_context(|| format!("list {}", dir.display()))?;
    Ok(entries.iter().any(|entry| entry.name == MARKER_FILE))
}

/// Removes the marker file after the log has caught up.
pub(super) fn unmark(disk: &dyn Disk, dir: &Path) -> anyhow::Result<()> {
    let path = dir.join(MARKER_FILE);
    disk.remove_file(&path).with_context(|| format!("remove {}", path.display()))?;
    disk.sync_dir(dir).with_context(|| format!("sync {}", dir.display()))
}

#[cfg(test)]
mod tests {
    use milena_storage::{Call, MemDisk};
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn earlier_volume_is_detected_although_a_full_directory_could_not_record_its_successor() {
        let (data, second) = (Path::new("/memory/data"), Path::new("/memory/second"));
        let mut config = Config::load(None, &[], std::iter::empty()).unwrap();
        (config.log_dirs, config.metadata_dir) = (vec![data.into(), second.into()], data.into());
        let (disk, log) = (MemDisk::new(), data.join("__cluster_metadata-0"));
        [&log, second].into_iter().for_each(|dir| disk.create_dir_all(dir).unwrap());
        write(&disk, &data.join(META_PROPERTIES), b"").unwrap();
        write(&disk, &log.join("00000000000000000000.log"), b"").unwrap();
        mark_if_new(&disk, &config, &log).unwrap();
        assert!(!is_marked(&disk, &log).unwrap());

        let other_volume = b"the id of another volume";
        write(&disk, &second.join(HOME_FILE), other_volume).unwrap();
        // A directory in place of the temporary file makes the replacement fail.
        disk.create_dir_all(&second.join(format!("{HOME_FILE}.tmp"))).unwrap();
        mark_if_new(&disk, &config, &log).unwrap();
        assert!(is_marked(&disk, &log).unwrap());
        assert_eq!(disk.read(&second.join(HOME_FILE)).unwrap(), b"");

        disk.inject_error(Call::Open, Some(Errno::MFILE.raw_os_error()));
        mark_if_new(&disk, &config, &log).unwrap_err();
    }
}
