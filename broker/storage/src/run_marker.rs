//! The mark of a run of the broker, `.milena_run`: one line of words.
//!
//! | word | contents |
//! |---|---|
//! | 1 | the run of the machine (its boot id) |
//! | 2 | the epoch under which the broker is registered; while it registers, the one before that, or -1 |
//! | 3 | while the broker registers, the incarnation id that it registers with, else `-` |
//! | 4 | the identity of `meta.properties`, which a copy of the directory does not share; `-` where the disk has none |
//! | 5 | the identity of the mounted file system, which a snapshot of the volume does not share; `-` where the disk has none |
//! | 6 | `power-loss` from the first start after a power loss until every log is recovered, else `-` |
//! | 7 | the CRC-32C of the other words, because a power loss can leave parts of two marks |
//!
//! A process that is killed leaves everything that it wrote, synced or not, to its successor on the same machine. After the
//! end of the machine, in a directory that was copied back, and on a volume that was mounted anew, something may be missing:
//! such a mark does not count.
//! Marks of version 0.1.0 end after the second or third word.
//!
//! The first mark of a directory is durable, so that a later start can say that the machine has ended: a log that was made and
//! never written to may then be missing ([`machine_has_ended`]).

use std::path::Path;

use crc_fast::{CrcAlgorithm, checksum};
use milena_protocol::Uuid;

use crate::dir::{CLEAN_SHUTDOWN, META_PROPERTIES, PARTIAL_SHUTDOWN, read_optional};
use crate::disk::{Disk, Open};
use crate::error::{Context, StorageError};

const RUN: &str = ".milena_run";
/// The name of a revoked mark. It means nothing beside a newer one.
const REVOKED: &str = ".milena_run.revoked";
const POWER_LOSS: &str = "power-loss";
/// Spaces pad the mark to this size, so that the next one fits in its place and in one sector.
const MARK_BYTES: usize = 256;
/// A word that says nothing.
const NOTHING: &str = "-";

/// What the mark says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Run {
    /// The epoch under which the broker is registered; while it registers, the one before that, or -1.
    pub broker_epoch: i64,
    /// While the broker registers, the incarnation id that it registers with.
    pub registers_as: Option<Uuid>,
}

/// The words of the file.
struct Mark<'a> {
    boot_id: &'a str,
    run: Run,
    file_id: Option<&'a str>,
    mount_id: Option<&'a str>,
    has_power_loss: bool,
}

impl<'a> Mark<'a> {
    fn parse(contents: &'a [u8]) -> Option<Self> {
        let mut line = std::str::from_utf8(contents).ok()?.strip_suffix('\n')?;
        if contents.len() == MARK_BYTES {
            let (words, stored) = line.trim_end().rsplit_once(' ')?;
            line = Some(words).filter(|words| crc(words) == stored)?;
        }
        let mut words = line.split_ascii_whitespace();
        let (boot_id, broker_epoch) = (words.next()?, words.next()?.parse().ok()?);
        let registers_as = match words.next() {
            None | Some(NOTHING) => None,
            Some(id) => Some(id.parse().ok()?),
        };
        let (file_id, mount_id) = (words.next(), words.next());
        let has_power_loss = words.next() == Some(POWER_LOSS);
        Some(Self { boot_id, run: Run { broker_epoch, registers_as }, file_id, mount_id, has_power_loss })
    }

    fn is_in_copy(&self, disk: &dyn Disk, folder: &Path) -> bool {
        self.file_id.is_some_and(|id| id != file_id(disk, folder))
    }

    fn is_of_this_boot(&self, disk: &dyn Disk) -> bool {
        disk.boot_id().is_some_and(|present| present == self.boot_id)
    }

    fn is_on_other_mount(&self, disk: &dyn Disk, folder: &Path) -> bool {
        self.mount_id.is_some_and(|id| id != mount_id(disk, folder))
    }
}

impl Run {
    /// The run before this one, if the directory still has everything that it wrote.
    pub fn read(disk: &dyn Disk, folder: &Path) -> Option<Self> {
        let contents = disk.read(&folder.join(RUN)).ok()?;
        let mark = Mark::parse(&contents)?;
        let is_in_place = !mark.is_in_copy(disk, folder) && !mark.is_on_other_mount(disk, folder);
        (is_in_place && mark.is_of_this_boot(disk)).then_some(mark.run)
    }

    /// [`Run::write_as`] for a directory whose logs are recovered.
    ///
    /// # Errors
    /// As there.
    pub fn write(self, disk: &dyn Disk, folder: &Path) -> Result<(), StorageError> {
        self.write_as(disk, folder, false)
    }

    /// Writes the mark. An existing one is overwritten in place, which needs no space on a full disk.
    ///
    /// # Errors
    /// Disk errors. The file may then hold the mark of an earlier run, or parts of both.
    pub fn write_as(self, disk: &dyn Disk, folder: &Path, has_power_loss: bool) -> Result<(), StorageError> {
        let Some(boot_id) = disk.boot_id() else { return Ok(()) };
        let incarnation = self.registers_as.map_or_else(|| NOTHING.to_owned(), |id| id.to_string());
        let (file, mount) = (file_id(disk, folder), mount_id(disk, folder));
        let power_loss = if has_power_loss { POWER_LOSS } else { NOTHING };
        let words = format!("{boot_id} {} {incarnation} {file} {mount} {power_loss}", self.broker_epoch);
        let line = format!("{:<width$}\n", format!("{words} {}", crc(&words)), width = MARK_BYTES - 1);
        let path = folder.join(RUN);
        let overwrite = || {
            let file = disk.open(&path, Open::Existing)?;
            file.write_all_at(&[line.as_bytes()], 0)?;
            file.set_len(line.len() as u64)
        };
        overwrite().or_else(|_| disk.replace(&path, line.as_bytes(), true))
    }

    /// Makes the mark invalid, because something that was written may be missing. The next start treats that as a power loss.
    ///
    /// # Errors
    /// Disk errors.
    pub fn revoke(disk: &dyn Disk, folder: &Path) -> Result<(), StorageError> {
        let path = folder.join(RUN);
        // A rename needs no file descriptor, and a truncation needs no space.
        let empty = |_| disk.open(&path, Open::Existing)?.set_len(0);
        match disk.rename(&path, &folder.join(REVOKED)) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            renamed => renamed.or_else(empty).context("revoke", &path),
        }
    }
}

/// The contents of the mark. A revoked one has none.
fn read_contents(disk: &dyn Disk, folder: &Path) -> Result<Option<Vec<u8>>, StorageError> {
    match read_optional(disk, &folder.join(RUN))? {
        None => Ok(read_optional(disk, &folder.join(REVOKED))?.map(|_| Vec::new())),
        contents => Ok(contents),
    }
}

/// Whether the machine has ended since the directory was marked.
///
/// # Errors
/// Disk errors.
pub fn machine_has_ended(disk: &dyn Disk, folder: &Path) -> Result<bool, StorageError> {
    let Some(contents) = read_contents(disk, folder)? else { return Ok(false) };
    let has_ended = |mark: Mark<'_>| {
        !mark.is_in_copy(disk, folder) && disk.boot_id().is_some_and(|present| present != mark.boot_id)
    };
    // The end of the machine, or a revocation, leaves a mark without its words.
    Ok(Mark::parse(&contents).is_none_or(has_ended))
}

/// Whether the last run may have left logs that are not recovered yet from an earlier power loss.
///
/// # Errors
/// Disk errors.
pub fn has_earlier_power_loss(disk: &dyn Disk, folder: &Path) -> Result<bool, StorageError> {
    let contents = read_contents(disk, folder)?;
    Ok(contents.is_some_and(|contents| Mark::parse(&contents).is_none_or(|mark| mark.has_power_loss)))
}

/// Whether the directory may be a snapshot of a running broker: its run has no orderly end, and its volume was mounted anew while
/// the machine ran on. To be asked before the mark of the end is taken.
pub fn may_be_snapshot(disk: &dyn Disk, folder: &Path) -> bool {
    let Ok(contents) = disk.read(&folder.join(RUN)) else { return false };
    let is_remounted = |mark: Mark<'_>| mark.is_of_this_boot(disk) && mark.is_on_other_mount(disk, folder);
    Mark::parse(&contents).is_some_and(is_remounted)
        && [CLEAN_SHUTDOWN, PARTIAL_SHUTDOWN].iter().all(|name| disk.read(&folder.join(name)).is_err())
}

fn crc(words: &str) -> String {
    format!("{:08x}", checksum(CrcAlgorithm::Crc32Iscsi, words.as_bytes()))
}

fn mount_id(disk: &dyn Disk, folder: &Path) -> String {
    disk.mount_id(folder).unwrap_or_else(|| NOTHING.to_owned())
}

fn file_id(disk: &dyn Disk, folder: &Path) -> String {
    disk.file_id(&folder.join(META_PROPERTIES)).unwrap_or_else(|| NOTHING.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CleanShutdown;
    use crate::disk::{MemDisk, Survival};

    const FOLDER: &str = "/data";

    fn mk_disk() -> MemDisk {
        let disk = MemDisk::new();
        disk.create_dir_all(Path::new(FOLDER)).unwrap();
        disk.replace(&Path::new(FOLDER).join(META_PROPERTIES), b"", true).unwrap();
        disk
    }

    #[test]
    fn mark_is_overwritten_if_the_disk_has_no_space_for_a_new_file() {
        const NO_SPACE: i32 = 28;
        let (disk, folder) = (mk_disk(), Path::new(FOLDER));
        Run { broker_epoch: 7, registers_as: Some(Uuid::max()) }.write(&disk, folder).unwrap();
        disk.refuse(crate::Call::Rename, Some(NO_SPACE));
        let registered = Run { broker_epoch: 8, registers_as: None };
        registered.write(&disk, folder).unwrap();
        assert_eq!(read(&disk), Some(registered));
        let after_power_loss = disk.crash(Survival::None);
        assert_eq!(after_power_loss.read(&folder.join(RUN)).unwrap().len(), MARK_BYTES, "it keeps its space");
    }

    #[test]
    fn mark_tells_the_next_start_of_a_power_loss() {
        let (disk, folder) = (mk_disk(), Path::new(FOLDER));
        assert!(!has_earlier_power_loss(&disk, folder).unwrap());
        let run = Run { broker_epoch: 7, registers_as: None };
        for has_power_loss in [true, false] {
            run.write_as(&disk, folder, has_power_loss).unwrap();
            assert_eq!(has_earlier_power_loss(&disk, folder).unwrap(), has_power_loss);
            assert_eq!(read(&disk), Some(run));
        }
        Run::revoke(&disk, folder).unwrap();
        assert!(read(&disk).is_none() && machine_has_ended(&disk, folder).unwrap());
    }

    #[test]
    fn power_loss_is_recognised_whatever_it_leaves_of_an_overwritten_mark() {
        let folder = Path::new(FOLDER);
        for is_emptied in [false, true] {
            let disk = mk_disk();
            Run { broker_epoch: 7, registers_as: Some(Uuid::max()) }.write(&disk, folder).unwrap();
            if is_emptied {
                disk.replace(&folder.join(RUN), b"", true).unwrap();
            }
            Run { broker_epoch: 8, registers_as: None }.write(&disk, folder).unwrap();
            assert!(
                (0..1_000).all(|seed| machine_has_ended(&disk.crash(Survival::Some(seed)), folder).unwrap())
            );
        }
    }

    fn read(disk: &MemDisk) -> Option<Run> {
        Run::read(disk, Path::new(FOLDER))
    }

    #[test]
    fn mark_counts_until_the_machine_ends() {
        let disk = mk_disk();
        for registers_as in [None, Some(Uuid::max())] {
            let run = Run { broker_epoch: 7, registers_as };
            run.write(&disk, Path::new(FOLDER)).unwrap();
            assert_eq!(read(&disk.crash(Survival::All)), Some(run));
            let after = disk.crash(Survival::None);
            assert_eq!(read(&after), None);
            assert!(machine_has_ended(&after, Path::new(FOLDER)).unwrap());
            assert!(!machine_has_ended(&disk, Path::new(FOLDER)).unwrap());
        }
    }

    #[test]
    fn mark_does_not_count_in_a_copy_of_the_directory() {
        let disk = mk_disk();
        Run { broker_epoch: 7, registers_as: None }.write(&disk, Path::new(FOLDER)).unwrap();
        disk.replace(&Path::new(FOLDER).join(META_PROPERTIES), b"", true).unwrap();
        assert_eq!(read(&disk), None);
    }

    #[test]
    fn mark_does_not_count_in_a_snapshot_of_the_volume() {
        let (disk, folder) = (mk_disk(), Path::new(FOLDER));
        Run { broker_epoch: 7, registers_as: None }.write(&disk, folder).unwrap();
        assert!(!may_be_snapshot(&disk, folder));
        disk.mount(folder, Some(&disk.volume(folder)));
        assert_eq!(read(&disk), None);
        assert!(may_be_snapshot(&disk, folder) && !machine_has_ended(&disk, folder).unwrap());
        assert!(!may_be_snapshot(&disk.crash(Survival::None), folder), "every boot mounts anew");
        CleanShutdown { broker_epoch: 7 }.write(&disk, folder).unwrap();
        assert!(!may_be_snapshot(&disk, folder), "a pod that stops in order gets its volume mounted anew");
    }

    #[test]
    fn marks_of_version_0_1_0_count() {
        let disk = mk_disk();
        for (line, registers_as) in
            [("0 7\n".to_owned(), None), (format!("0 7 {}\n", Uuid::max()), Some(Uuid::max()))]
        {
            disk.replace(&Path::new(FOLDER).join(RUN), line.as_bytes(), true).unwrap();
            assert_eq!(read(&disk), Some(Run { broker_epoch: 7, registers_as }));
        }
    }
}
