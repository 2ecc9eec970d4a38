//! What happens to a folder in `log.dirs` between two runs of its broker.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use milena_tests::{TestCluster, eventually};

use crate::cases::{Folder, Way};
use crate::{PATIENCE, volume};

/// A folder of one broker, and how it is lost.
#[derive(Debug)]
pub(crate) struct Damage {
    pub(crate) node: i32,
    pub(crate) folder: Folder,
    pub(crate) way: Way,
    path: PathBuf,
}

impl Damage {
    pub(crate) fn new(cluster: &TestCluster, node: i32, (folder, way): (Folder, Way)) -> Self {
        let path = cluster.node(node).folder().join(folder.name());
        Self { node, folder, way, path }
    }

    /// Where the disk is while it is not in its place.
    fn aside(&self) -> PathBuf {
        self.path.with_extension("aside")
    }

    /// While the broker runs, before the second half of the records.
    pub(crate) fn prepare(&self) {
        match self.way {
            Way::Restored => copy(&self.path, &self.aside()),
            Way::RolledBack => volume::snapshot(&self.path),
            _ => {}
        }
    }

    /// While the broker is down.
    pub(crate) fn inflict(&self, cluster: &mut TestCluster) {
        match self.way {
            Way::TakenOut => {
                let others = [Folder::WithMetadata, Folder::OfRecords].into_iter();
                let others: Vec<_> = others.filter(|folder| *folder != self.folder).collect();
                let left = format!("{{directory}}/{}", others[0].name());
                cluster.configure(self.node, &[("log.dirs", &left)]).unwrap();
            }
            Way::Replaced => {
                fs::remove_dir_all(&self.path).unwrap();
                fs::create_dir(&self.path).unwrap();
            }
            Way::NotMounted => {
                fs::rename(&self.path, self.aside()).unwrap();
                fs::create_dir(&self.path).unwrap();
                // As a mount point is made that nobody shall write into by mistake. Root may all the same.
                fs::set_permissions(&self.path, fs::Permissions::from_mode(0o555)).unwrap();
            }
            Way::Emptied => remove(&self.path, |name| !name.starts_with('.')),
            Way::WithoutLogs => remove(&self.path, |name| self.path.join(name).is_dir()),
            Way::Restored => {
                fs::remove_dir_all(&self.path).unwrap();
                fs::rename(self.aside(), &self.path).unwrap();
            }
            Way::RolledBack => volume::roll_back(&self.path),
        }
    }

    /// Whether the disk comes back once the broker has run without it.
    pub(crate) fn is_temporary(&self) -> bool {
        self.way == Way::NotMounted
    }

    /// While the broker is down once more.
    pub(crate) fn undo(&self) {
        fs::remove_dir_all(&self.path).unwrap();
        fs::rename(self.aside(), &self.path).unwrap();
    }
}

/// Removes the entries of a folder that `is_lost` names.
fn remove(folder: &Path, is_lost: impl Fn(&str) -> bool) {
    for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
        if is_lost(&entry.file_name().to_string_lossy()) {
            let path = entry.path();
            if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }.unwrap();
        }
    }
}

/// Holes stay holes: Apache Kafka's indexes are 10 MiB of them. A file that the broker removes meanwhile begins the copy anew.
fn copy(from: &Path, to: &Path) {
    eventually(&format!("a copy of {}", from.display()), PATIENCE, || {
        let status = Command::new("cp").args(["-a", "--sparse=always"]).args([from, to]).status();
        if !status.unwrap().success() {
            fs::remove_dir_all(to).unwrap();
            return None;
        }
        Some(())
    });
}
