//! An ext4 file system on a loop device that tests can freeze. Requires root or passwordless sudo.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use super::{privileged, unmount};
use crate::{Process, within};

/// Time limit to freeze or thaw. Freezing first writes all dirty pages.
const TIMEOUT: Duration = Duration::from_secs(90);
const MOUNT: &str =
    r#"mkfs.ext4 -q "$0" && mount -o loop "$0" "$1" && chmod 777 "$1" && rmdir "$1/lost+found""#;
/// Freezes the directory `$0` if it is on the device `$1`. Thaws it when standard input closes, so also if the test is killed.
const FREEZE: &str = r#"trap '' HUP INT TERM PIPE
cd "$0" && [ "$(stat -c %d .)" = "$1" ] && fsfreeze --freeze . || exit 1
echo is-frozen
read -r line
fsfreeze --unfreeze ."#;

/// A file system that is mounted on a directory until this value is dropped.
#[derive(Debug)]
pub struct LoopDisk {
    dir: PathBuf,
    device: u64,
}

impl LoopDisk {
    /// Creates `dir` and mounts an empty file system of `bytes` bytes on it. The image is a sparse file next to `dir`.
    ///
    /// # Panics
    /// If mounting is not permitted.
    pub fn mount(dir: &Path, bytes: u64) -> Self {
        let device = || fs::metadata(dir).expect("the mount point exists").dev();
        let image = dir.with_extension("image");
        fs::create_dir_all(dir).expect("create the mount point");
        File::create(&image).and_then(|file| file.set_len(bytes)).expect("create the image");
        let parent = device();
        let status = privileged("sh").args(["-c", MOUNT]).arg(&image).arg(dir).status();
        assert_ne!(device(), parent, "mounting a file system requires root, or sudo without a password");
        let disk = Self { dir: dir.to_owned(), device: device() };
        assert!(status.is_ok_and(|status| status.success()), "cannot prepare {}", dir.display());
        disk
    }

    /// Blocks every write until the result is dropped. A process with a blocked write cannot exit, so drop the result first.
    ///
    /// # Panics
    /// If the file system is frozen already, or is no longer mounted.
    #[must_use]
    pub fn freeze(&self) -> Frozen {
        let mut command = privileged("sh");
        command.args(["-c", FREEZE]).arg(&self.dir).arg(self.device.to_string()).process_group(0);
        let mut frozen = Frozen(Process::start_held(command).expect("start a shell"));
        frozen.0.line_with("is-frozen", TIMEOUT);
        frozen
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        unmount(&self.dir);
    }
}

/// Thaws a [`LoopDisk`] when it is dropped.
#[derive(Debug)]
pub struct Frozen(Process);

impl Drop for Frozen {
    fn drop(&mut self) {
        self.0.release();
        let is_thawed = within(TIMEOUT, || self.0.ended()).is_some_and(|status| status.success());
        assert!(is_thawed || thread::panicking(), "cannot thaw the disk: {:?}", self.0.lines());
    }
}
