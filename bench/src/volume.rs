//! A [`LoopDisk`] in a temporary directory, whose rate can be limited. Requires root.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use milena_tests::LoopDisk;
use milena_tests::process::Guard;
use rustix::fs::{Advice, fadvise};
use tempfile::TempDir;

const BYTES: u64 = 4 << 30;

/// A mounted volume. Dropping it deletes the volume.
#[derive(Debug)]
pub(crate) struct Volume {
    /// The mount point.
    pub(crate) path: PathBuf,
    pub(crate) disk: LoopDisk,
    // Declared last, so that it is removed after the disk is unmounted.
    _directory: TempDir,
}

impl Volume {
    /// Creates and mounts a volume whose image is under `data`.
    pub(crate) fn mount(data: &Path) -> anyhow::Result<Self> {
        ensure!(rustix::process::geteuid().is_root(), "loop devices require root");
        let directory = TempDir::with_prefix_in("milena-bench-", data)?;
        let path = directory.path().join("mount");
        Ok(Self { disk: LoopDisk::mount(&path, BYTES), path, _directory: directory })
    }

    /// Limits the rates at which a process reads from the device and writes to it, until the result is dropped.
    pub(crate) fn limit(&self, process: u32, bytes_per_second: u64) -> anyhow::Result<Guard> {
        let mut command = Command::new("bash");
        command.args(["-c", include_str!("limit.sh"), "limit.sh"]).arg(&self.path);
        command.args([process.to_string(), bytes_per_second.to_string()]);
        Guard::start(command, "is-limited")
    }
}

/// Removes the files in `dir` from the page cache.
pub(crate) fn evict(dir: &Path) -> anyhow::Result<()> {
    for entry in fs::read_dir(dir)? {
        let file = File::open(entry?.path())?;
        // The kernel keeps dirty pages.
        file.sync_data()?;
        fadvise(&file, 0, None, Advice::DontNeed)?;
    }
    Ok(())
}
