//! The table of disk loss cases: how which directory is lost, how the brokers stopped, and which of them restart.

use std::fmt;

/// How a directory in `log.dirs` is lost while its broker is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Loss {
    /// The directory is removed from `log.dirs`.
    Unconfigured,
    /// The disk is replaced by an empty one.
    Replaced,
    /// The volume is not mounted, so the mount point is empty. The volume is mounted again for the next start.
    NotMounted,
    /// `rm -rf *` was run in the directory, which leaves the hidden files.
    Emptied,
    /// Only the partition directories are deleted.
    WithoutLogs,
    /// The directory is restored from a copy that was made when half of the records were written.
    Restored,
    /// Like `Restored`, but with a snapshot of the block device.
    RolledBack,
}

/// One of the two log directories of a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogDir {
    /// The first directory, which also holds the metadata log.
    WithMetadata,
    /// The second directory, which holds only records.
    RecordsOnly,
}

impl LogDir {
    /// Returns the name of the directory within the node's directory.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::WithMetadata => "data",
            Self::RecordsOnly => "b",
        }
    }
}

/// How the brokers stopped before the loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shutdown {
    /// `kill -9`.
    Killed,
    /// Clean shutdown with SIGTERM.
    Stopped,
}

/// Which brokers stop, and the order in which they restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// Only the damaged broker stops. The others keep running.
    One,
    /// All brokers stop together. The damaged broker starts first and elects a controller together with the second one.
    All,
    /// All brokers stop in sequence. The damaged broker stops last and restarts first, so it is briefly the only broker. The
    /// controller is a separate node.
    Alone,
}

/// A row of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Case {
    pub(crate) dir: LogDir,
    pub(crate) loss: Loss,
    pub(crate) shutdown: Shutdown,
    pub(crate) extent: Extent,
}

const DIRS: [LogDir; 2] = [LogDir::RecordsOnly, LogDir::WithMetadata];
const LOSSES: [Loss; 7] = [
    Loss::Unconfigured,
    Loss::Replaced,
    Loss::NotMounted,
    Loss::Emptied,
    Loss::WithoutLogs,
    Loss::Restored,
    Loss::RolledBack,
];
const SHUTDOWNS: [Shutdown; 2] = [Shutdown::Killed, Shutdown::Stopped];
const EXTENTS: [Extent; 3] = [Extent::Alone, Extent::All, Extent::One];

impl Case {
    /// Returns all combinations.
    pub(crate) fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for dir in DIRS {
            for loss in LOSSES {
                for extent in EXTENTS {
                    all.extend(SHUTDOWNS.map(|end| Self { dir, loss, shutdown: end, extent }));
                }
            }
        }
        all
    }
}

impl fmt::Display for Case {
    /// Formats the case as table cells.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let dir = match self.dir {
            LogDir::WithMetadata => "metadata and records",
            LogDir::RecordsOnly => "records",
        };
        let loss = match self.loss {
            Loss::Unconfigured => "taken out of `log.dirs`",
            Loss::Replaced => "replaced by an empty disk",
            Loss::NotMounted => "not mounted, then mounted again",
            Loss::Emptied => "emptied with `rm -rf *`",
            Loss::WithoutLogs => "without its partition directories",
            Loss::Restored => "restored from an older copy",
            Loss::RolledBack => "rolled back to a snapshot of its device",
        };
        let end = match self.shutdown {
            Shutdown::Killed => "`kill -9`",
            Shutdown::Stopped => "clean shutdown",
        };
        let extent = match self.extent {
            Extent::One => "one broker",
            Extent::All => "all brokers",
            Extent::Alone => "all brokers, this one last and back first",
        };
        write!(f, "{dir} | {loss} | {end} | {extent}")
    }
}
