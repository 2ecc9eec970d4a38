//! Every way to lose a disk, as a table: what becomes of which folder, how the brokers ended, and which of them start again.

use std::fmt;

/// What becomes of a folder in `log.dirs` while its broker is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Way {
    /// `log.dirs` names it no more.
    TakenOut,
    /// An empty disk is in its place.
    Replaced,
    /// Its volume is not mounted, so that the mount point is there, empty; at the next start the volume is back.
    NotMounted,
    /// Somebody ran `rm -rf *` in it, which leaves the files whose names begin with a dot.
    Emptied,
    /// Only the folders of partitions are gone.
    WithoutLogs,
    /// A copy is put back that was made of it when half of the records were written.
    Restored,
    /// The same with a snapshot of its block device.
    RolledBack,
}

/// Which of the two folders.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Folder {
    /// The first, which also holds the metadata log.
    WithMetadata,
    /// The second.
    OfRecords,
}

impl Folder {
    /// Its name in the folder of the node.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::WithMetadata => "data",
            Self::OfRecords => "b",
        }
    }
}

/// How the brokers ended before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    /// `kill -9`.
    Killed,
    /// After SIGTERM.
    Stopped,
}

/// How many of them, and in which order they start again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// The damaged one alone; the others run on.
    One,
    /// All together. The damaged one starts first, and elects a controller with the next.
    All,
    /// All, one after the other. The damaged one ends last and is the only broker for a moment when it comes back; the
    /// controller is a node of its own.
    Alone,
}

/// A row of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Case {
    pub(crate) folder: Folder,
    pub(crate) way: Way,
    pub(crate) end: End,
    pub(crate) extent: Extent,
}

const FOLDERS: [Folder; 2] = [Folder::OfRecords, Folder::WithMetadata];
const WAYS: [Way; 7] = [
    Way::TakenOut,
    Way::Replaced,
    Way::NotMounted,
    Way::Emptied,
    Way::WithoutLogs,
    Way::Restored,
    Way::RolledBack,
];
const ENDS: [End; 2] = [End::Killed, End::Stopped];
const EXTENTS: [Extent; 3] = [Extent::Alone, Extent::All, Extent::One];

impl Case {
    /// All of them.
    pub(crate) fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for folder in FOLDERS {
            for way in WAYS {
                for extent in EXTENTS {
                    all.extend(ENDS.map(|end| Self { folder, way, end, extent }));
                }
            }
        }
        all
    }
}

impl fmt::Display for Case {
    /// As cells of a table.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let folder = match self.folder {
            Folder::WithMetadata => "metadata and records",
            Folder::OfRecords => "records",
        };
        let way = match self.way {
            Way::TakenOut => "taken out of `log.dirs`",
            Way::Replaced => "replaced by an empty disk",
            Way::NotMounted => "not mounted, then mounted again",
            Way::Emptied => "emptied with `rm -rf *`",
            Way::WithoutLogs => "without its partition folders",
            Way::Restored => "restored from an older copy",
            Way::RolledBack => "rolled back to a snapshot of its device",
        };
        let end = match self.end {
            End::Killed => "`kill -9`",
            End::Stopped => "in order",
        };
        let extent = match self.extent {
            Extent::One => "one broker",
            Extent::All => "all brokers",
            Extent::Alone => "all brokers, this one last and back first",
        };
        write!(f, "{folder} | {way} | {end} | {extent}")
    }
}
