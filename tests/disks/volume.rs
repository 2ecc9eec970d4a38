//! A directory on a separate block device. Its image can be saved and restored like an LVM or cloud volume snapshot, so every
//! file keeps its inode.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use milena_tests::disk::{privileged, unmount};

const SIZE: &str = "128M";

/// A mounted volume. Dropping it unmounts the volume.
#[derive(Debug)]
pub(crate) struct Volume(PathBuf);

impl Volume {
    /// Copies the contents of a directory to a new ext4 file system and mounts it there.
    pub(crate) fn mount(dir: &Path) -> Self {
        fs::create_dir_all(dir).unwrap();
        let (owner, image) = (fs::metadata(dir).unwrap(), dir.with_extension("image"));
        let options = format!("root_owner={}:{}", owner.uid(), owner.gid());
        let mut format = privileged("mkfs.ext4");
        run(format.args(["-q", "-O", "^has_journal", "-E", &options, "-d"]).args([dir, &image]).arg(SIZE));
        mount(&image, dir);
        // Apache Kafka rejects a log directory that contains `lost+found`.
        run(privileged("rmdir").arg(dir.join("lost+found")));
        Self(dir.to_owned())
    }

    /// Mounts an empty btrfs file system on a new directory.
    pub(crate) fn mount_btrfs(dir: &Path) -> Self {
        let image = dir.with_extension("image");
        fs::create_dir(dir).unwrap();
        run(Command::new("truncate").args(["--size", SIZE]).arg(&image));
        run(privileged("mkfs.btrfs").arg("-q").arg(&image));
        mount(&image, dir);
        run(privileged("chmod").arg("777").arg(dir));
        Self(dir.to_owned())
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        unmount(&self.0);
    }
}

/// Takes a snapshot of a directory's volume while it is in use.
pub(crate) fn snapshot(dir: &Path) {
    let [image, snapshot] = ["image", "snapshot"].map(|it| dir.with_extension(it));
    run(privileged("fsfreeze").arg("--freeze").arg(dir));
    let copied = privileged("cp").arg("--sparse=always").args([image, snapshot]).status();
    run(privileged("fsfreeze").arg("--unfreeze").arg(dir));
    assert!(copied.unwrap().success(), "a snapshot of {}", dir.display());
}

/// Mounts the snapshot in place of the volume.
pub(crate) fn roll_back(dir: &Path) {
    unmount(dir);
    mount(&dir.with_extension("snapshot"), dir);
}

fn mount(image: &Path, dir: &Path) {
    run(privileged("mount").args(["-o", "loop"]).args([image, dir]));
}

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}
