//! Damages a directory in `log.dirs` between two runs of its broker.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use milena_tests::{TestCluster, eventually};

use crate::cases::{LogDir, Loss};
use crate::{TIMEOUT, volume};

/// A log directory of one broker, and how it is lost.
#[derive(Debug)]
pub(crate) struct Damage {
    pub(crate) node: i32,
    pub(crate) dir: LogDir,
    pub(crate) loss: Loss,
    path: PathBuf,
}

impl Damage {
    pub(crate) fn new(cluster: &TestCluster, node: i32, dir: LogDir, loss: Loss) -> Self {
        let path = cluster.node(node).dir().join(dir.name());
        Self { node, dir, loss, path }
    }

    /// Returns the path where the directory's contents are saved while they are replaced.
    fn aside(&self) -> PathBuf {
        self.path.with_extension("aside")
    }

    /// Takes the copy or snapshot. Call this while the broker runs, before the second half of the records is written.
    pub(crate) fn prepare(&self) {
        match self.loss {
            Loss::Restored => copy(&self.path, &self.aside()),
            Loss::RolledBack => volume::snapshot(&self.path),
            _ => {}
        }
    }

    /// Applies the damage. The broker must be stopped.
    pub(crate) fn inflict(&self, cluster: &mut TestCluster) {
        match self.loss {
            Loss::Unconfigured => {
                let others = [LogDir::WithMetadata, LogDir::RecordsOnly].into_iter();
                let others: Vec<_> = others.filter(|dir| *dir != self.dir).collect();
                let left = format!("{{directory}}/{}", others[0].name());
                cluster.configure(self.node, &[("log.dirs", &left)]).unwrap();
            }
            Loss::Replaced => {
                fs::remove_dir_all(&self.path).unwrap();
                fs::create_dir(&self.path).unwrap();
            }
            Loss::NotMounted => {
                fs::rename(&self.path, self.aside()).unwrap();
                fs::create_dir(&self.path).unwrap();
                // Mount points are often read-only to prevent accidental writes. Root can still write to them.
                fs::set_permissions(&self.path, fs::Permissions::from_mode(0o555)).unwrap();
            }
            Loss::Emptied => remove(&self.path, |name| !name.starts_with('.')),
            Loss::WithoutLogs => remove(&self.path, |name| self.path.join(name).is_dir()),
            Loss::Restored => {
                fs::remove_dir_all(&self.path).unwrap();
                fs::rename(self.aside(), &self.path).unwrap();
            }
            Loss::RolledBack => volume::roll_back(&self.path),
        }
    }

    /// Returns true if the disk is restored after the broker has run without it.
    pub(crate) fn is_temporary(&self) -> bool {
        self.loss == Loss::NotMounted
    }

    /// Restores the original directory. The broker must be stopped.
    pub(crate) fn undo(&self) {
        fs::remove_dir_all(&self.path).unwrap();
        fs::rename(self.aside(), &self.path).unwrap();
    }
}

/// Removes the entries of a directory for which `is_lost` is true.
fn remove(dir: &Path, is_lost: impl Fn(&str) -> bool) {
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        if is_lost(&entry.file_name().to_string_lossy()) {
            let path = entry.path();
            if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }.unwrap();
        }
    }
}

/// Copies a directory and keeps sparse files sparse, because Apache Kafka's indexes are 10 MiB sparse files. Retries if the
/// broker removes a file during the copy.
fn copy(from: &Path, to: &Path) {
    eventually(&format!("a copy of {}", from.display()), TIMEOUT, || {
        let status = Command::new("cp").args(["-a", "--sparse=always"]).args([from, to]).status();
        if !status.unwrap().success() {
            fs::remove_dir_all(to).unwrap();
            return None;
        }
        Some(())
    });
}
