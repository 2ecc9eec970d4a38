//! The run marker file, `.milena_run`, which describes the broker's current run in one line of space-separated fields.
//!
//! | field | contents |
//! |---|---|
//! | 1 | the machine's boot id |
//! | 2 | the broker epoch; during registration, the previous epoch or -1 |
//! | 3 | during registration, the incarnation id; otherwise `-` |
//! | 4 | the file id of `meta.properties`, which differs in a copy of the directory; `-` if unavailable |
//! | 5 | the mount id of the file system, which differs in a snapshot of the volume; `-` if unavailable |
//! | 6 | `power-loss` from the first start after a power loss until every log is recovered, else `-` |
//! | 7 | `stopped` after a clean shutdown that is not recorded in a clean shutdown marker file, else `-` |
//! | 8 | the CRC-32C of the other fields, because a power loss can leave a mix of two markers |
//!
//! If the process is killed, the next process on the same machine sees all its writes, synced or not. Writes may be missing after
//! a reboot, in a directory that was restored from a copy, and on a remounted volume. In those cases the marker is not valid.
//! A `stopped` marker stays valid after a reboot or a remount, because all writes of its run are durable.
//!
//! Markers written by version 0.1.0 end after the second or third field.
//!
//! The first marker of a directory is written durably, so that a later start can detect a reboot ([`machine_has_rebooted`]). After a
//! reboot, a log that was created but never written to may be missing.
//!
//! Apache Kafka does not update the marker. `.milena_run.closed` is a copy of it that Milena writes after `.kafka_cleanshutdown`
//! and removes before that file. If only the copy exists, Kafka has started since, and the marker is stale.

use std::path::Path;

use milena_protocol::Uuid;

use crate::checked_line;
use crate::dir::{CleanShutdown, META_PROPERTIES, read_optional};
use crate::disk::{Disk, mount_id, remove_if_exists};
use crate::error::{Context, StorageError};

mod file;

pub use file::StoredIn;

const CLOSED: &str = ".milena_run.closed";
const POWER_LOSS: &str = "power-loss";
const STOPPED: &str = "stopped";
/// The placeholder for an empty field.
const EMPTY_FIELD: &str = "-";

/// The broker's registration state, as stored in the run marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BrokerRun {
    /// The broker epoch. During registration it is the previous epoch, or -1.
    pub broker_epoch: i64,
    /// The incarnation id, set only during registration.
    pub registers_as: Option<Uuid>,
}

/// The parsed fields of the marker file.
struct MarkerFields<'a> {
    boot_id: &'a str,
    run: BrokerRun,
    file_id: Option<&'a str>,
    mount_id: Option<&'a str>,
    has_power_loss: bool,
    is_stopped: bool,
}

impl<'a> MarkerFields<'a> {
    fn parse(contents: &'a [u8]) -> Option<Self> {
        let line = match contents.len() {
            checked_line::BYTES => checked_line::decode(contents)?,
            _ => std::str::from_utf8(contents).ok()?.strip_suffix('\n')?,
        };
        let mut words = line.split_ascii_whitespace();
        let (boot_id, broker_epoch) = (words.next()?, words.next()?.parse().ok()?);
        let registers_as = match words.next() {
            None | Some(EMPTY_FIELD) => None,
            Some(id) => Some(id.parse().ok()?),
        };
        let (file_id, mount_id) = (words.next(), words.next());
        let has_power_loss = words.next() == Some(POWER_LOSS);
        let is_stopped = words.next() == Some(STOPPED);
        Some(Self {
            boot_id,
            run: BrokerRun { broker_epoch, registers_as },
            file_id,
            mount_id,
            has_power_loss,
            is_stopped,
        })
    }

    fn intact_run(&self, disk: &dyn Disk, dir: &Path) -> Option<BrokerRun> {
        if self.is_in_copy(disk, dir) {
            None
        } else if self.is_from_this_boot(disk) && !self.is_on_other_mount(disk, dir) {
            Some(self.run)
        } else {
            // Drop the incarnation id. The directory may have been restored from a volume snapshot. After the snapshot was taken,
            // a later run of the broker may have registered with that id and received a different broker epoch.
            self.is_stopped.then_some(BrokerRun { registers_as: None, ..self.run })
        }
    }

    fn is_in_copy(&self, disk: &dyn Disk, dir: &Path) -> bool {
        self.file_id.is_some_and(|id| id != file_id(disk, dir))
    }

    fn is_from_this_boot(&self, disk: &dyn Disk) -> bool {
        disk.boot_id().is_some_and(|present| present == self.boot_id)
    }

    fn is_on_other_mount(&self, disk: &dyn Disk, dir: &Path) -> bool {
        self.mount_id.is_some_and(|id| !mount_id::is_same(id, &mount_id(disk, dir)))
    }
}

impl BrokerRun {
    /// Returns the marker of the previous run, if the directory is known to contain all writes of that run.
    ///
    /// # Errors
    /// Disk errors. An unreadable marker is an error and not `None`, because `None` would be treated as a power loss, which
    /// removes replicas from the eligible leader replicas.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, StorageError> {
        let contents = file::read(disk, dir)?.unwrap_or_default();
        Ok(MarkerFields::parse(&contents).and_then(|marker| marker.intact_run(disk, dir)))
    }

    /// Like [`BrokerRun::write_as`], for a directory whose logs are all recovered.
    ///
    /// # Errors
    /// The same as [`BrokerRun::write_as`].
    pub fn write(self, disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
        self.write_as(disk, dir, false).map(drop)
    }

    /// Writes the marker. An existing one is overwritten in place or renamed, so this also works on a full disk.
    ///
    /// # Errors
    /// Disk errors. The file may then contain the marker of an earlier run, or a mix of both.
    pub fn write_as(
        self,
        disk: &dyn Disk,
        dir: &Path,
        has_power_loss: bool,
    ) -> Result<StoredIn, StorageError> {
        self.store(disk, dir, has_power_loss, false)
    }

    /// Like [`BrokerRun::write_as`], for a run that has ended. All other data must already be durable.
    ///
    /// # Errors
    /// The same as [`BrokerRun::write_as`].
    pub fn write_stopped(
        self,
        disk: &dyn Disk,
        dir: &Path,
        has_power_loss: bool,
    ) -> Result<(), StorageError> {
        self.store(disk, dir, has_power_loss, true)?;
        file::sync(disk, dir)
    }

    /// Durably clears the `stopped` field of the marker, to record that the broker runs again. Call this before the directory is
    /// changed.
    pub fn resume(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
        let contents = file::read(disk, dir)?.unwrap_or_default();
        let Some(marker) = MarkerFields::parse(&contents).filter(|it| it.is_stopped) else { return Ok(()) };
        let Some(run) = marker.intact_run(disk, dir) else { return Ok(()) };
        match run.write_as(disk, dir, marker.has_power_loss) {
            Err(error) if error.is_full() => Self::revoke(disk, dir)?,
            written => _ = written?,
        }
        file::sync(disk, dir)
    }

    /// Records that the run in the marker has written `.kafka_cleanshutdown`. That file must already be durable.
    ///
    /// # Errors
    /// Disk errors, except a lack of space or file descriptors. The shutdown is clean even without the record.
    pub fn record_close(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
        let copy = |marker: Vec<u8>| disk.replace(&dir.join(CLOSED), &marker, true);
        match file::read(disk, dir).and_then(|marker| marker.map_or(Ok(()), copy)) {
            Err(error) if error.is_full() || error.is_out_of_files() => Ok(()),
            written => written,
        }
    }

    /// Durably removes the record of [`BrokerRun::record_close`], and the marker if Apache Kafka has stopped uncleanly since.
    /// Call this before the clean shutdown marker is removed.
    ///
    /// # Errors
    /// Disk errors. The call can be repeated.
    pub fn discard_stale(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
        let Some(closed) = read_optional(disk, &dir.join(CLOSED))? else { return Ok(()) };
        // An earlier version of Milena also leaves the copy in place, but it changes the marker.
        let is_stale = CleanShutdown::read(disk, dir)?.is_none() && file::read(disk, dir)? == Some(closed);
        if is_stale {
            file::remove(disk, dir)?;
        }
        remove_if_exists(disk, &dir.join(CLOSED))?;
        disk.sync_dir(dir).context("sync directory", dir)
    }

    fn store(
        self,
        disk: &dyn Disk,
        dir: &Path,
        has_power_loss: bool,
        is_stopped: bool,
    ) -> Result<StoredIn, StorageError> {
        let Some(boot_id) = disk.boot_id() else { return Ok(StoredIn::Contents) };
        let incarnation = self.registers_as.map_or_else(|| EMPTY_FIELD.to_owned(), |id| id.to_string());
        let (file, mount) = (file_id(disk, dir), mount_id(disk, dir));
        let power_loss = if has_power_loss { POWER_LOSS } else { EMPTY_FIELD };
        let stopped = if is_stopped { STOPPED } else { EMPTY_FIELD };
        let words =
            format!("{boot_id} {} {incarnation} {file} {mount} {power_loss} {stopped}", self.broker_epoch);
        file::write(disk, dir, &words)
    }

    /// Invalidates the marker, because some writes may be missing. The next start treats this as a power loss.
    pub fn revoke(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
        file::revoke(disk, dir)
    }
}

/// Returns whether the machine has rebooted during the last run. A damaged or revoked marker counts as a reboot.
pub fn machine_has_rebooted(disk: &dyn Disk, dir: &Path) -> Result<bool, StorageError> {
    let Some(contents) = file::read(disk, dir)? else { return Ok(false) };
    let has_rebooted = |marker: MarkerFields<'_>| {
        let is_other_boot = disk.boot_id().is_some_and(|present| present != marker.boot_id);
        is_other_boot && !marker.is_stopped && !marker.is_in_copy(disk, dir)
    };
    // A power loss or a revocation leaves a marker that cannot be parsed.
    Ok(MarkerFields::parse(&contents).is_none_or(has_rebooted))
}

/// Returns whether the directory has a marker, even an invalid one. A directory of Apache Kafka has none.
pub fn has_run_marker(disk: &dyn Disk, dir: &Path) -> Result<bool, StorageError> {
    Ok(file::read(disk, dir)?.is_some())
}

/// Returns whether some logs may still need recovery from a power loss that happened before the broker's last run.
pub fn has_earlier_power_loss(disk: &dyn Disk, dir: &Path) -> Result<bool, StorageError> {
    let contents = file::read(disk, dir)?;
    Ok(contents
        .is_some_and(|contents| MarkerFields::parse(&contents).is_none_or(|marker| marker.has_power_loss)))
}

/// Returns whether the directory may be a volume snapshot that was taken while the broker was running. The signs are that there
/// was no clean shutdown, and that the volume was remounted without a reboot. Call this before the clean shutdown marker is
/// removed.
pub fn may_be_snapshot(disk: &dyn Disk, dir: &Path) -> Result<bool, StorageError> {
    let contents = file::read(disk, dir)?.unwrap_or_default();
    let is_remounted = |marker: MarkerFields<'_>| {
        !marker.is_stopped && marker.is_from_this_boot(disk) && marker.is_on_other_mount(disk, dir)
    };
    Ok(MarkerFields::parse(&contents).is_some_and(is_remounted) && CleanShutdown::read(disk, dir)?.is_none())
}

fn mount_id(disk: &dyn Disk, dir: &Path) -> String {
    disk.mount_id(dir).unwrap_or_else(|| EMPTY_FIELD.to_owned())
}

fn file_id(disk: &dyn Disk, dir: &Path) -> String {
    disk.file_id(&dir.join(META_PROPERTIES)).unwrap_or_else(|| EMPTY_FIELD.to_owned())
}

#[cfg(test)]
mod tests {
    use super::file::{REVOKED, RUN};
    use super::*;
    use crate::disk::{MemDisk, Survival};

    const LOG_DIR: &str = "/data";

    fn mk_disk() -> MemDisk {
        let disk = MemDisk::new();
        disk.create_dir_all(Path::new(LOG_DIR)).unwrap();
        disk.replace(&Path::new(LOG_DIR).join(META_PROPERTIES), b"", true).unwrap();
        disk
    }

    #[test]
    fn marker_is_overwritten_if_the_disk_has_no_space_for_a_new_file() {
        const NO_SPACE: i32 = 28;
        let (disk, dir) = (mk_disk(), Path::new(LOG_DIR));
        BrokerRun { broker_epoch: 7, registers_as: Some(Uuid::max()) }.write(&disk, dir).unwrap();
        disk.inject_error(crate::Call::Rename, Some(NO_SPACE));
        let registered = BrokerRun { broker_epoch: 8, registers_as: None };
        registered.write(&disk, dir).unwrap();
        assert_eq!(read(&disk), Some(registered));
        let after_power_loss = disk.crash(Survival::None);
        assert_eq!(
            after_power_loss.read(&dir.join(RUN)).unwrap().len(),
            checked_line::BYTES,
            "the file keeps its size"
        );
    }

    #[test]
    fn marker_in_a_name_can_be_revoked_and_must_be_the_only_one() {
        const NO_SPACE: i32 = 28;
        let (disk, dir) = (mk_disk(), Path::new(LOG_DIR));
        let run = BrokerRun { broker_epoch: 7, registers_as: None };
        run.write(&disk, dir).unwrap();
        disk.inject_error(crate::Call::Write, Some(NO_SPACE));
        for _ in 0..2 {
            assert_eq!(run.write_as(&disk, dir, false).unwrap(), StoredIn::Name);
            assert_eq!(read(&disk), Some(run));
            BrokerRun::revoke(&disk, dir).unwrap();
            assert_eq!(read(&disk), None);
        }
        run.write(&disk, dir).unwrap();
        let without_renames = disk.crash(Survival::All);
        without_renames.inject_error(crate::Call::Rename, Some(NO_SPACE));
        BrokerRun::revoke(&without_renames, dir).unwrap();
        assert_eq!(read(&without_renames), None);
        disk.inject_error(crate::Call::Write, None);
        disk.replace(&dir.join(".milena_run=0,6"), b"old", true).unwrap();
        assert!(read(&disk).is_none() && has_earlier_power_loss(&disk, dir).unwrap());
    }

    #[test]
    fn old_revoked_marker_does_not_hide_a_valid_one() {
        const NO_SPACE: i32 = 28;
        let (disk, dir) = (mk_disk(), Path::new(LOG_DIR));
        let run = BrokerRun { broker_epoch: 7, registers_as: None };
        run.write(&disk, dir).unwrap();
        disk.replace(&dir.join(REVOKED), b"", true).unwrap();
        disk.inject_error(crate::Call::Write, Some(NO_SPACE));
        for errno in [Some(NO_SPACE), None] {
            disk.inject_error(crate::Call::Remove, errno);
            assert_eq!(run.write(&disk, dir).is_ok(), errno.is_none());
            assert_eq!(read(&disk), Some(run));
        }
    }

    #[test]
    fn marker_reports_a_power_loss_to_the_next_start() {
        let (disk, dir) = (mk_disk(), Path::new(LOG_DIR));
        assert!(!has_earlier_power_loss(&disk, dir).unwrap());
        let run = BrokerRun { broker_epoch: 7, registers_as: None };
        for has_power_loss in [true, false] {
            run.write_as(&disk, dir, has_power_loss).unwrap();
            assert_eq!(has_earlier_power_loss(&disk, dir).unwrap(), has_power_loss);
            assert_eq!(read(&disk), Some(run));
        }
        BrokerRun::revoke(&disk, dir).unwrap();
        assert!(read(&disk).is_none() && machine_has_rebooted(&disk, dir).unwrap());
    }

    #[test]
    fn power_loss_is_detected_after_any_partial_overwrite() {
        let dir = Path::new(LOG_DIR);
        for is_emptied in [false, true] {
            let disk = mk_disk();
            BrokerRun { broker_epoch: 7, registers_as: Some(Uuid::max()) }.write(&disk, dir).unwrap();
            if is_emptied {
                disk.replace(&dir.join(RUN), b"", true).unwrap();
            }
            BrokerRun { broker_epoch: 8, registers_as: None }.write(&disk, dir).unwrap();
            assert!(
                (0..1_000).all(|seed| machine_has_rebooted(&disk.crash(Survival::Some(seed)), dir).unwrap())
            );
        }
    }

    fn read(disk: &MemDisk) -> Option<BrokerRun> {
        BrokerRun::read(disk, Path::new(LOG_DIR)).unwrap()
    }

    #[test]
    fn marker_is_valid_until_a_reboot() {
        let disk = mk_disk();
        for registers_as in [None, Some(Uuid::max())] {
            let run = BrokerRun { broker_epoch: 7, registers_as };
            run.write(&disk, Path::new(LOG_DIR)).unwrap();
            assert_eq!(read(&disk.crash(Survival::All)), Some(run));
            let after = disk.crash(Survival::None);
            assert_eq!(read(&after), None);
            assert!(machine_has_rebooted(&after, Path::new(LOG_DIR)).unwrap());
            assert!(!machine_has_rebooted(&disk, Path::new(LOG_DIR)).unwrap());
        }
    }

    #[test]
    fn marker_is_invalid_in_a_copy_of_the_directory() {
        let disk = mk_disk();
        BrokerRun { broker_epoch: 7, registers_as: None }.write(&disk, Path::new(LOG_DIR)).unwrap();
        disk.replace(&Path::new(LOG_DIR).join(META_PROPERTIES), b"", true).unwrap();
        assert_eq!(read(&disk), None);
    }

    #[test]
    fn marker_is_invalid_in_a_snapshot_of_the_volume() {
        let (disk, dir) = (mk_disk(), Path::new(LOG_DIR));
        BrokerRun { broker_epoch: 7, registers_as: None }.write(&disk, dir).unwrap();
        assert!(!may_be_snapshot(&disk, dir).unwrap());
        disk.mount(dir, Some(&disk.volume(dir)));
        assert_eq!(read(&disk), None);
        assert!(may_be_snapshot(&disk, dir).unwrap() && !machine_has_rebooted(&disk, dir).unwrap());
        assert!(
            !may_be_snapshot(&disk.crash(Survival::None), dir).unwrap(),
            "every boot remounts the volume"
        );
        CleanShutdown { broker_epoch: 7 }.write(&disk, dir).unwrap();
        assert!(!may_be_snapshot(&disk, dir).unwrap(), "a pod's volume is remounted after a clean shutdown");
    }

    #[test]
    fn marker_is_stale_only_if_it_is_unchanged_since_the_close() {
        for (broker_epoch, is_kept) in [(7, false), (8, true)] {
            let (disk, dir) = (mk_disk(), Path::new(LOG_DIR));
            disk.replace(&dir.join(REVOKED), b"", true).unwrap();
            BrokerRun { broker_epoch: 7, registers_as: None }.write(&disk, dir).unwrap();
            BrokerRun::record_close(&disk, dir).unwrap();
            BrokerRun { broker_epoch, registers_as: None }.write(&disk, dir).unwrap();
            BrokerRun::discard_stale(&disk, dir).unwrap();
            assert_eq!(has_run_marker(&disk.crash(Survival::None), dir).unwrap(), is_kept);
        }
    }

    #[test]
    fn markers_of_version_0_1_0_are_valid() {
        let disk = mk_disk();
        for (line, registers_as) in
            [("0 7\n".to_owned(), None), (format!("0 7 {}\n", Uuid::max()), Some(Uuid::max()))]
        {
            disk.replace(&Path::new(LOG_DIR).join(RUN), line.as_bytes(), true).unwrap();
            assert_eq!(read(&disk), Some(BrokerRun { broker_epoch: 7, registers_as }));
        }
    }
}
