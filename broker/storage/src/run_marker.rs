//! The run marker file, `.milena_run`, which describes the last run of a node in one line of space-separated fields. A field
//! without a value is `-`.
//!
//! | field | contents |
//! |---|---|
//! | 1 | the machine's boot id |
//! | 2 | the broker epoch; during registration, the previous epoch; -1 without one |
//! | 3 | during registration, the incarnation id |
//! | 4 | the file id of `meta.properties` |
//! | 5 | the mount id of the file system |
//! | 6 | the [`Doubt`] |
//! | 7 | the [`RunState`] |
//! | 8 | a checksum of the marker's own file id |
//! | 9 | a checksum of the time at which `meta.properties` last changed |
//! | 10 | the number of the run |
//! | 11 | `gaps` if another program or an earlier version has written logs |
//! | 12 | `unchecked` until the logs of a copy were opened |
//! | 13 | the committed end of the metadata log, if it is in this directory |
//! | 14 | `overwritten` until logs that may have been written over are in sync again |
//! | 15 | the CRC-32C of the other fields, because a power loss can leave a mix of two markers |
//!
//! Markers of version 0.1.0 end after the second or third field, and those of 0.3.0 lack fields 8 to 14. [`crate::verdict`]
//! compares the fields with the present.

use std::path::Path;

use crc_fast::crc32_iscsi;
use milena_protocol::Uuid;

use crate::checked_line;
use crate::dir::META_PROPERTIES;
use crate::disk::{Disk, Open};
use crate::error::{Context as _, StorageError};

pub(crate) mod file;

const EMPTY_FIELD: &str = "-";
/// A file that only Milena writes. `cp data/*` copies it, but not the run marker.
pub(crate) const COMMITTED_END: &str = "__cluster_metadata-0/.milena_committed";

/// The broker's registration state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BrokerRun {
    /// The broker epoch. During registration it is the previous epoch, or -1.
    pub broker_epoch: i64,
    /// The incarnation id, set only during registration.
    pub registers_as: Option<Uuid>,
}

impl BrokerRun {
    /// Matches no registration.
    pub const NONE: Self = Self::registered(-1);

    /// Returns the state after a registration.
    pub const fn registered(broker_epoch: i64) -> Self {
        Self { broker_epoch, registers_as: None }
    }
}

/// The reason why the logs of a directory cannot be trusted yet. It outlasts restarts, and each value includes the ones before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Doubt {
    /// The logs are current.
    None,
    /// A log may be old until it is in sync again.
    Unconfirmed,
    /// A log may lack unsynced writes until it is recovered.
    LostWrites,
    /// A log may lack files until it is recovered.
    Copied,
    /// The metadata log may be old too, until the broker has registered.
    Restored,
}

/// Whether a run has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunState {
    /// The node runs, or did not shut down.
    Running,
    /// All writes are durable.
    Stopped,
    /// The node has also written `.kafka_cleanshutdown`.
    Closed,
}

/// The words for the values of [`Doubt`] and [`RunState`], in their order.
const DOUBTS: [(Doubt, &str); 5] = [
    (Doubt::None, EMPTY_FIELD),
    (Doubt::Unconfirmed, "unconfirmed"),
    (Doubt::LostWrites, "power-loss"),
    (Doubt::Copied, "copied"),
    (Doubt::Restored, "restored"),
];
const STATES: [(RunState, &str); 3] =
    [(RunState::Running, EMPTY_FIELD), (RunState::Stopped, "stopped"), (RunState::Closed, "closed")];

/// The fields that describe the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RunMarker {
    /// The registration.
    pub run: BrokerRun,
    /// The doubt about the logs.
    pub doubt: Doubt,
    /// Whether the run has ended.
    pub state: RunState,
    /// Counts the starts of the node, and is equal in all its directories. It is 0 in the marker of an earlier version.
    pub number: u64,
    /// True if compaction may have left gaps between segments, which the cleaner of this version does not.
    pub has_old_gaps: bool,
    /// True if a tool has copied the logs, and no start has checked them since.
    pub is_unchecked: bool,
    /// True if a tool may have written old segments over the logs, so that the checkpoint files can describe another state.
    pub is_overwritten: bool,
}

/// The fields that differ between a marker and the present.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    pub(crate) boot: bool,
    pub(crate) mount: bool,
    /// Tools create other files for a copy, or write an older marker into the present file.
    pub(crate) file_id: bool,
    /// `cp` over the directory changes `meta.properties`, but so does `chown`.
    pub(crate) properties: bool,
    /// True if the committed end of the metadata log has gone back.
    pub(crate) metadata: bool,
}

impl RunMarker {
    /// The marker of a directory about which nothing is known.
    pub const NEW: Self = Self {
        run: BrokerRun::NONE,
        doubt: Doubt::None,
        state: RunState::Running,
        number: 0,
        has_old_gaps: false,
        is_unchecked: false,
        is_overwritten: false,
    };

    /// Returns `None` for a damaged or revoked marker.
    pub(crate) fn parse(disk: &dyn Disk, dir: &Path, contents: &[u8]) -> Option<(Self, Changes)> {
        let line = match contents.len() {
            checked_line::BYTES => checked_line::decode(contents)?,
            _ => std::str::from_utf8(contents).ok()?.strip_suffix('\n')?,
        };
        let words: Vec<_> = line.split_ascii_whitespace().collect();
        let word = |field: usize| words.get(field - 1).copied().filter(|it| *it != EMPTY_FIELD);
        let marker = Self {
            run: BrokerRun {
                broker_epoch: word(2)?.parse().ok()?,
                registers_as: word(3).map(str::parse).transpose().ok()?,
            },
            doubt: DOUBTS.iter().find(|it| Some(it.1) == word(6)).map_or(Doubt::None, |it| it.0),
            state: STATES.iter().find(|it| Some(it.1) == word(7)).map_or(RunState::Running, |it| it.0),
            number: word(10).map_or(Some(0), |it| it.parse().ok())?,
            has_old_gaps: word(11).is_some(),
            is_unchecked: word(12).is_some(),
            is_overwritten: word(14).is_some(),
        };
        let differs =
            |field, present: Option<String>| word(field).is_some_and(|it| Some(it) != present.as_deref());
        let changes = Changes {
            boot: differs(1, disk.boot_id()),
            mount: differs(5, disk.mount_id(dir)),
            file_id: differs(4, disk.file_id(&dir.join(META_PROPERTIES)))
                || differs(8, disk.file_id(&dir.join(file::RUN)).map(checksum)),
            properties: differs(9, properties_time(disk, dir)),
            metadata: committed_end(disk, dir)
                .is_some_and(|it| Some(it) < word(13).and_then(|it| it.parse().ok())),
        };
        Some((marker, changes))
    }

    /// Writes the marker durably to a new file, so that each earlier marker has the wrong file id. Without space or file
    /// descriptors, changes the present file.
    ///
    /// # Errors
    /// Disk errors. The directory may then have the previous marker, or an invalid one.
    pub fn write(self, disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
        self.renew(disk, dir).or_else(|error| {
            let is_changed = error.is_transient() && file::change(disk, dir, &self.fields(disk, dir, None))?;
            is_changed.ok_or(error)
        })
    }

    /// Like [`RunMarker::write`], but never changes the present file.
    pub fn renew(self, disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
        // `replace` uses this file, and the rename keeps its id.
        let temporary = dir.join(file::RUN).with_added_extension("tmp");
        disk.open(&temporary, Open::Create).context("create", &temporary)?;
        file::replace(disk, dir, &self.fields(disk, dir, disk.file_id(&temporary)))
    }

    /// Invalidates the marker, because some writes may be missing.
    pub fn revoke(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
        file::revoke(disk, dir)
    }

    fn fields(self, disk: &dyn Disk, dir: &Path, own_id: Option<String>) -> String {
        let fields = [
            // Without a boot id, no later start can prove that it has the unsynced writes.
            disk.boot_id().or_else(|| Some("unknown".to_owned())),
            Some(self.run.broker_epoch.to_string()),
            self.run.registers_as.map(|id| id.to_string()),
            disk.file_id(&dir.join(META_PROPERTIES)),
            disk.mount_id(dir),
            Some(DOUBTS[self.doubt as usize].1.to_owned()),
            Some(STATES[self.state as usize].1.to_owned()),
            own_id.map(checksum),
            properties_time(disk, dir),
            Some(self.number.to_string()),
            self.has_old_gaps.then(|| "gaps".to_owned()),
            self.is_unchecked.then(|| "unchecked".to_owned()),
            committed_end(disk, dir).map(|it| it.to_string()),
            self.is_overwritten.then(|| "overwritten".to_owned()),
        ];
        fields.each_ref().map(|it| it.as_deref().unwrap_or(EMPTY_FIELD)).join(" ")
    }
}

fn committed_end(disk: &dyn Disk, dir: &Path) -> Option<i64> {
    checked_line::decode(&disk.read(&dir.join(COMMITTED_END)).ok()?)?.split_once(' ')?.0.parse().ok()
}

fn properties_time(disk: &dyn Disk, dir: &Path) -> Option<String> {
    let changed = disk.file_times(&dir.join(META_PROPERTIES))?.changed;
    Some(checksum(changed.duration_since(std::time::UNIX_EPOCH).ok()?.as_nanos().to_string()))
}

/// Shortens a value, because the fields must fit into a file name.
fn checksum(value: String) -> String {
    format!("{:x}", crc32_iscsi(&value.into_bytes()))
}
