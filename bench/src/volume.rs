//! A file system on a new loop device, which can be frozen or limited in rate. Requires root.
//!
//! `volume.sh` owns the device, the mount and the cgroup, and removes them when its standard input closes. It runs in its own
//! process group, so it also does that after this program was interrupted or killed.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Lines, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::Context;
use rustix::fs::{Advice, fadvise};

/// A mounted volume. Dropping it deletes the volume.
#[derive(Debug)]
pub(crate) struct Volume {
    /// The mount point.
    pub(crate) path: PathBuf,
    script: Child,
    replies: Lines<BufReader<ChildStdout>>,
}

/// Thaws a volume when dropped. Drop it before any process that uses the volume: a blocked writer cannot be killed.
#[derive(Debug)]
pub(crate) struct Frozen<'a>(&'a mut Volume);

impl Volume {
    /// Creates and mounts a volume whose image is under `data`.
    pub(crate) fn mount(data: &Path) -> anyhow::Result<Self> {
        let mut command = Command::new("bash");
        command.args(["-c", include_str!("volume.sh"), "volume.sh"]).arg(data).process_group(0);
        let mut script = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let replies = BufReader::new(script.stdout.take().context("the output is piped")?).lines();
        let mut volume = Self { path: PathBuf::new(), script, replies };
        volume.path = volume.replies.next().context("cannot mount a loop device")??.into();
        Ok(volume)
    }

    /// Returns a path for `log.dirs`. Kafka rejects the mount point itself, because it contains `lost+found`.
    pub(crate) fn log_dir(&self) -> PathBuf {
        self.path.join("data")
    }

    /// Limits the rate at which a process reads from the device, and the rate at which it writes.
    pub(crate) fn limit(&mut self, process: u32, bytes_per_second: u64) -> anyhow::Result<()> {
        self.run(&format!("limit {process} {bytes_per_second}"))
    }

    /// Blocks all writes until the result is dropped.
    pub(crate) fn freeze(&mut self) -> anyhow::Result<Frozen<'_>> {
        self.run("freeze")?;
        Ok(Frozen(self))
    }

    fn run(&mut self, command: &str) -> anyhow::Result<()> {
        let input = self.script.stdin.as_mut().context("the input is piped")?;
        writeln!(input, "{command}")?;
        self.replies.next().with_context(|| format!("volume command failed: {command}"))??;
        Ok(())
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // `wait` closes the standard input first.
        self.script.wait().ok();
    }
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        // After a failure, the script prints the reason, thaws once more and removes the volume.
        self.0.run("thaw").ok();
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
