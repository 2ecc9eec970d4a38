//! A folder on a block device of its own, whose image is saved and put back as a snapshot of LVM or of a cloud volume is: every
//! file comes back with its inode.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use milena_tests::disk::{privileged, unmount};

const SIZE: &str = "128M";

/// Mounted for as long as this lives.
#[derive(Debug)]
pub(crate) struct Volume(PathBuf);

impl Volume {
    /// Moves what is in a folder to a new ext4.
    pub(crate) fn mount(folder: &Path) -> Self {
        fs::create_dir_all(folder).unwrap();
        let (owner, image) = (fs::metadata(folder).unwrap(), folder.with_extension("image"));
        let options = format!("root_owner={}:{}", owner.uid(), owner.gid());
        let mut format = privileged("mkfs.ext4");
        run(format.args(["-q", "-O", "^has_journal", "-E", &options, "-d"]).args([folder, &image]).arg(SIZE));
        mount(&image, folder);
        // Apache Kafka refuses a log directory that has it.
        run(privileged("rmdir").arg(folder.join("lost+found")));
        Self(folder.to_owned())
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        unmount(&self.0);
    }
}

/// Saves the volume of a folder while it is in use.
pub(crate) fn snapshot(folder: &Path) {
    let [image, snapshot] = ["image", "snapshot"].map(|it| folder.with_extension(it));
    run(privileged("fsfreeze").arg("--freeze").arg(folder));
    let copied = privileged("cp").arg("--sparse=always").args([image, snapshot]).status();
    run(privileged("fsfreeze").arg("--unfreeze").arg(folder));
    assert!(copied.unwrap().success(), "a snapshot of {}", folder.display());
}

/// Mounts the snapshot in place of the volume.
pub(crate) fn roll_back(folder: &Path) {
    unmount(folder);
    mount(&folder.with_extension("snapshot"), folder);
}

fn mount(image: &Path, folder: &Path) {
    run(privileged("mount").args(["-o", "loop"]).args([image, folder]));
}

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}
