//! A small in-memory file system that tests can fill up and free again.
//!
//! Mounting requires root or passwordless sudo. The mount's name contains the process id, so the next mount can remove the mounts
//! that a killed test left behind. When a test fails, a copy of the contents is kept next to the mount point.

use std::path::{Path, PathBuf};
use std::process::{self, Command};
use std::time::Duration;
use std::{fs, thread};

use crate::wait::within;

mod loop_disk;

pub use loop_disk::{Frozen, LoopDisk};

/// Prefix of mount names. The process id follows it.
const PREFIX: &str = "milena-";
/// How long to retry resizing a mount, which can fail while it is being written to.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A file system that is mounted on a directory until this value is dropped.
#[derive(Debug)]
pub struct SmallDisk {
    dir: PathBuf,
    bytes: u64,
}

impl SmallDisk {
    /// Mounts an empty file system of `bytes` bytes on a directory.
    ///
    /// # Panics
    /// If mounting is not permitted.
    pub fn mount(dir: &Path, bytes: u64) -> Self {
        sweep();
        let (options, name) = (format!("size={bytes},mode=1777"), format!("{PREFIX}{}", process::id()));
        let mut mount = privileged("mount");
        let status = mount.args(["-t", "tmpfs", "-o", &options, &name]).arg(dir).status();
        let is_mounted = status.is_ok_and(|status| status.success());
        assert!(is_mounted, "mounting a file system requires root, or sudo without a password");
        Self { dir: dir.to_owned(), bytes }
    }

    /// Shrinks the file system to its used size, so that it is full.
    ///
    /// # Panics
    /// If the file system cannot be resized.
    pub fn fill(&self) {
        within(TIMEOUT, || self.resize(self.used()).then_some(())).expect("the disk is resized");
    }

    /// Restores the original size of the file system.
    ///
    /// # Panics
    /// If the file system cannot be resized.
    pub fn free(&self) {
        assert!(self.resize(self.bytes), "cannot restore the size of the disk");
    }

    fn used(&self) -> u64 {
        let output = Command::new("df").args(["-B1", "--output=used"]).arg(&self.dir).output();
        let text = String::from_utf8(output.expect("df").stdout).expect("a number");
        text.lines().nth(1).and_then(|line| line.trim().parse().ok()).expect("the bytes in use")
    }

    fn resize(&self, bytes: u64) -> bool {
        let mut mount = privileged("mount");
        let status = mount.args(["-o", &format!("remount,size={bytes}")]).arg(&self.dir).output();
        status.is_ok_and(|output| output.status.success())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        if thread::panicking() {
            let copy = self.dir.with_extension("copy");
            Command::new("cp").arg("-a").arg(&self.dir).arg(copy).status().ok();
        }
        unmount(&self.dir);
    }
}

/// Unmounts the file system on a directory, even while it is in use.
pub fn unmount(dir: &Path) {
    privileged("umount").arg("-l").arg(dir).status().ok();
}

/// Unmounts the file systems of processes that no longer exist.
fn sweep() {
    let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();
    for line in mounts.lines() {
        let mut fields = line.split(' ');
        let owner = fields.next().and_then(|name| name.strip_prefix(PREFIX)?.parse::<u32>().ok());
        if let (Some(owner), Some(dir)) = (owner, fields.next())
            && !Path::new("/proc").join(owner.to_string()).exists()
        {
            eprintln!("unmounting {dir}, which process {owner} left behind");
            unmount(Path::new(dir));
        }
    }
}

/// Builds a command that runs `program` as root.
pub fn privileged(program: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", r#"[ "$(id -u)" = 0 ] && exec "$@"; exec sudo -n "$@""#, "sh", program]);
    command
}
