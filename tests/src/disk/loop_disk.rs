//! An ext4 file system on a loop device that tests can freeze, or whose power they can cut. Requires root or passwordless sudo.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::thread;

use super::privileged;
use crate::process::Guard;

/// Mounts a new file system in the image `$0` on the directory `$1`. Unmounts it when standard input closes, so also if the test is
/// killed. Lazy initialization would write to the device during a measurement.
const MOUNT: &str = r#"trap '' HUP INT TERM PIPE
mkfs.ext4 -q -E lazy_itable_init=0,lazy_journal_init=0 "$0" && mount -o loop "$0" "$1" || exit 1
chmod 777 "$1" && rmdir "$1/lost+found" && echo is-mounted && read -r line
umount -l "$1""#;
/// Freezes the directory `$0` if it is on the device `$1`. Thaws it when standard input closes, so also if the test is killed.
const FREEZE: &str = r#"trap '' HUP INT TERM PIPE
cd "$0" && [ "$(stat -c %d .)" = "$1" ] && fsfreeze --freeze . || exit 1
echo is-frozen
read -r line
fsfreeze --unfreeze ."#;
/// Stops the file system of the directory `$0` if it is on the device `$1`, and mounts the image `$2` again. The `ioctl` is
/// EXT4_IOC_SHUTDOWN with NOLOGFLUSH, which drops all writes that have not reached the device.
const CUT_POWER: &str = r#"[ "$(stat -c %d "$0")" = "$1" ] &&
python3 -c 'import fcntl, os, struct, sys; fcntl.ioctl(os.open(sys.argv[1], 0), 0x8004587d, struct.pack("I", 2))' "$0" &&
umount "$0" && mount -o loop "$2" "$0""#;

/// A file system that is mounted on a directory until this value is dropped.
#[derive(Debug)]
pub struct LoopDisk {
    dir: PathBuf,
    device: u64,
    _mount: Guard,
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
        let mut command = privileged("sh");
        command.args(["-c", MOUNT]).arg(&image).arg(dir);
        let mount = Guard::start(command, "is-mounted")
            .expect("mounting a file system requires root, or sudo without a password");
        assert_ne!(device(), parent, "{} is not mounted", dir.display());
        Self { dir: dir.to_owned(), device: device(), _mount: mount }
    }

    /// Loses the unsynced writes, as a power loss does. No process may have a file open.
    ///
    /// # Panics
    /// If the file system is in use, or is no longer mounted.
    pub fn cut_power(&mut self) {
        let mut command = privileged("sh");
        command.args(["-c", CUT_POWER]).arg(&self.dir).arg(self.device.to_string());
        let output = command.arg(self.dir.with_extension("image")).output().expect("run a shell");
        assert!(output.status.success(), "cannot cut the power: {output:?}");
        self.device = fs::metadata(&self.dir).expect("the mount point exists").dev();
    }

    /// Blocks every write until the result is dropped. A process with a blocked write cannot exit, so drop the result first.
    ///
    /// # Panics
    /// If the file system is frozen already, or is no longer mounted.
    #[must_use]
    pub fn freeze(&self) -> Frozen {
        let mut command = privileged("sh");
        command.args(["-c", FREEZE]).arg(&self.dir).arg(self.device.to_string());
        Frozen(Guard::start(command, "is-frozen").expect("freeze the disk"))
    }
}

/// Thaws a [`LoopDisk`] when it is dropped.
#[derive(Debug)]
pub struct Frozen(Guard);

impl Drop for Frozen {
    fn drop(&mut self) {
        let thawed = self.0.undo();
        assert!(thawed.is_ok() || thread::panicking(), "cannot thaw the disk: {thawed:?}");
    }
}
