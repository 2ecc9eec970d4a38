//! An id that changes when a real file system is mounted again, but not when a container restarts.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use milena_protocol::Uuid;
use milena_sync::Mutex;

pub(super) fn of(path: &Path) -> Option<String> {
    // The file system id (fsid) changes in a btrfs snapshot or a ZFS clone. A copy of a block device keeps the same fsid, so
    // the number from `superblock` is needed too.
    let fsid = rustix::fs::statvfs(path).ok()?.f_fsid;
    let superblock = superblock(path).or_else(|| btrfs_superblock(fsid));
    Some(format!("{fsid:x}.{}", superblock.unwrap_or_default()))
}

/// File systems that have a directory in `/sys/fs` for each mounted device.
const LISTED_IN_SYSFS: [&str; 3] = ["ext4", "xfs", "f2fs"];

/// Returns the inode number of the `/sys/fs` directory for the file system of `path`. The kernel recreates that directory
/// whenever it loads the file system from its device, so the number then changes. Unlike the kernel's mount ids, the number is
/// the same in every container.
fn superblock(path: &Path) -> Option<u64> {
    let device = fs::metadata(path).ok()?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let link = fs::read_link(format!("/sys/dev/block/{major}:{minor}")).ok()?;
    let name = link.file_name()?;
    let dir = |kind: &&str| fs::metadata(Path::new("/sys/fs").join(kind).join(name)).ok();
    LISTED_IN_SYSFS.iter().find_map(dir).map(|dir| dir.ino())
}

/// Like [`superblock`]. The directory has the name of the file system's UUID, because btrfs can span devices.
fn btrfs_superblock(fsid: u64) -> Option<u64> {
    // A later listing could fail for lack of file descriptors. There is at most one entry for each log directory.
    static FOUND: LazyLock<Mutex<BTreeMap<u64, PathBuf>>> = LazyLock::new(Mutex::default);
    // The lower half of the fsid is the XOR of the first and third 32-bit words of the UUID.
    let has_fsid = |dir: &PathBuf| {
        let uuid = dir.file_name().and_then(|name| name.to_str()?.parse::<Uuid>().ok());
        uuid.map(|it| it.as_u64_pair()).is_some_and(|(high, low)| (high ^ low) >> 32 == fsid & 0xffff_ffff)
    };
    let search = || fs::read_dir("/sys/fs/btrfs").ok()?.flatten().map(|entry| entry.path()).find(has_fsid);
    let known = FOUND.lock().get(&fsid).cloned();
    let dir = known.or_else(search)?;
    FOUND.lock().insert(fsid, dir.clone());
    Some(fs::metadata(dir).ok()?.ino())
}
