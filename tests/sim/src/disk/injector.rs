//! Decides which disk calls of one node fail, and at which ones background work is suspended.
//!
//! | fault | calls that fail | ends |
//! |---|---|---|
//! | single failure | one that can return the error; rare kinds of call are preferred | with that call |
//! | full disk | writes and new directories, and either new files or overwrites | with [`Injector::clear_faults`]; it survives a restart |
//! | broken disk | all calls of one kind, with EIO | with [`Injector::clear_faults`], or when the process exits |

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use libc::{EIO, EMFILE, ENOSPC};
use milena_protocol::NodeId;
use milena_sim_runtime::{Random, task};

use super::SECOND;
use crate::counters::count;
use crate::features::{Feature, Features, occur};
use crate::storage::{BackgroundWork, TOPIC_PREFIX};
use crate::{blocking, disk_waits};

mod delays;

use delays::Delays;
pub(crate) use delays::{Blocked, Hang};

/// Number of segments that one replica must create before the small segments feature counts as occurred.
const SEGMENTS_MIN: u32 = 5;
/// Bounds of the delay of a slow log recovery, in milliseconds.
const RECOVERY_MS: (u64, u64) = (100, 1_200);

/// The kinds of disk call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Call {
    Open,
    Create,
    CreateDir,
    List,
    Read,
    /// Reads the attributes of a file. It never fails.
    Stat,
    Write,
    /// A write to bytes whose disk block is already allocated. It needs free space only on a copy-on-write file system.
    Overwrite,
    Truncate,
    Sync,
    Rename,
    Remove,
}

impl Call {
    fn can_fail_with(self, errno: i32) -> bool {
        match errno {
            ENOSPC => {
                matches!(self, Self::Create | Self::CreateDir | Self::Write | Self::Overwrite | Self::Rename)
            }
            EMFILE => matches!(self, Self::Open | Self::Create | Self::List),
            _ => true,
        }
    }
}

/// The kind of file that a call accesses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    pub(super) is_storage_topic: bool,
    is_metadata: bool,
    is_on_second_disk: bool,
    /// The last two bytes of the name and its length, which distinguish the files of a segment.
    name: (u8, u8, usize),
}

impl Target {
    pub(super) fn from_path(path: &Path) -> Self {
        let path = path.to_str().unwrap_or_default();
        let name = match path.rsplit('/').next().unwrap_or_default().as_bytes() {
            name @ [.., second_last, last] => (*second_last, *last, name.len()),
            _ => (0, 0, 0),
        };
        Self {
            is_storage_topic: path.contains(TOPIC_PREFIX),
            is_metadata: path.contains("__cluster_metadata"),
            is_on_second_disk: path.starts_with(SECOND),
            name,
        }
    }
}

/// The part of a node's storage that is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Full {
    Everything,
    /// All log directories, while the metadata log is on a separate volume.
    Partitions,
    FirstDisk,
    SecondDisk,
}

impl Full {
    fn includes(self, target: Target) -> bool {
        match self {
            Self::Everything => true,
            Self::Partitions => !target.is_metadata,
            Self::FirstDisk => !target.is_metadata && !target.is_on_second_disk,
            Self::SecondDisk => target.is_on_second_disk,
        }
    }
}

/// The disk faults of one node. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct Injector(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    node: NodeId,
    random: Random,
    features: Features,
    background: BackgroundWork,
    /// The errno of the pending single failure.
    single: Option<i32>,
    /// The full part of the disk, and the call that it rejects besides appends and new directories.
    full: Option<(Full, Call)>,
    broken: Option<Call>,
    delays: Delays,
    /// Calls so far, by kind.
    calls: BTreeMap<(Call, Target), u64>,
    /// Segments created, by directory.
    segments: BTreeMap<PathBuf, u32>,
    process: Process,
}

/// The state that is reset when the broker's process restarts.
#[derive(Debug, Default)]
struct Process {
    is_running: bool,
    has_opened_logs: bool,
    had_errors: bool,
    had_eio: bool,
    needs_restart: bool,
    /// True from the read of a WAL until its removal.
    is_replaying: bool,
}

impl Injector {
    pub(crate) fn new(node: NodeId, random: Random, features: Features, background: BackgroundWork) -> Self {
        Self(Arc::new(Mutex::new(State {
            node,
            random,
            features,
            background,
            single: None,
            full: None,
            broken: None,
            delays: Delays::default(),
            calls: BTreeMap::new(),
            segments: BTreeMap::new(),
            process: Process::default(),
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn process_started(&self) {
        self.state().process = Process { is_running: true, ..Process::default() };
    }

    pub(crate) fn process_ended(&self) {
        let mut state = self.state();
        (state.process.is_running, state.broken) = (false, None);
    }

    /// Makes one of the next calls fail with `errno`.
    pub(crate) fn fail_once(&self, errno: i32) {
        self.state().single = Some(errno);
    }

    pub(crate) fn fill(&self, full: Full) {
        let mut state = self.state();
        state.full = Some((full, if state.random.one_in(2) { Call::Create } else { Call::Overwrite }));
    }

    /// Makes every call of one kind fail with EIO.
    pub(crate) fn break_calls(&self, call: Call) {
        self.state().broken = Some(call);
    }

    /// Ends all faults that make calls fail.
    pub(crate) fn clear_faults(&self) {
        let mut state = self.state();
        (state.single, state.full, state.broken) = (None, None, None);
    }

    /// Whether a call of the current or last process failed.
    pub(crate) fn had_errors(&self) -> bool {
        self.state().process.had_errors
    }

    /// Whether a call of the current or last process failed with EIO.
    pub(crate) fn had_eio(&self) -> bool {
        self.state().process.had_eio
    }

    /// Whether the current process had no space to format a new disk or to replay a WAL. It needs a restart to use that disk.
    pub(crate) fn needs_restart(&self) -> bool {
        self.state().process.needs_restart
    }

    /// Returns true if a call has failed with EIO or is about to. The disk's contents are then uncertain until the next start.
    pub(crate) fn is_in_doubt(&self) -> bool {
        let state = self.state();
        state.process.had_eio || state.single == Some(EIO) || state.broken.is_some()
    }

    pub(super) fn segment_created(&self, path: &Path) {
        let mut state = self.state();
        let is_enabled = state.features.has(Feature::SmallSegments);
        let created = state.segments.entry(path.with_file_name("")).or_default();
        *created += 1;
        if is_enabled && *created >= SEGMENTS_MIN {
            occur(Feature::SmallSegments, "small segments rolled");
        }
    }

    /// Called before each disk call. Other work of the node can run before it returns.
    pub(super) fn before(&self, call: Call, target: Target, path: &Path) -> io::Result<()> {
        if target.is_storage_topic {
            self.delay_recovery();
        }
        self.interleave(call, target);
        self.delay(call, path)?;
        if call == Call::Read && path.ends_with(".milena_journal") {
            count("WAL reads after a crash", 1);
        }
        let mut state = self.state();
        if path.ends_with(".milena_journal") {
            state.process.is_replaying = call == Call::Read;
        }
        let Some(errno) = state.failure(call, target) else { return Ok(()) };
        state.process.had_errors = true;
        state.process.had_eio |= errno == EIO;
        state.process.needs_restart |= errno == ENOSPC
            && (state.process.is_replaying
                || path.starts_with(SECOND) && path.file_prefix().is_some_and(|name| name == "meta"));
        drop(state);
        crate::counters::count(crate::counters::NO_SPACE_CALLS, u64::from(errno == ENOSPC));
        tracing::info!(?call, path = %path.display(), errno, "simulation: disk call fails");
        Err(io::Error::from_raw_os_error(errno))
    }

    /// Sometimes delays log recovery. A process's first call on a storage topic is part of recovery if it comes from background
    /// work during startup.
    fn delay_recovery(&self) {
        let mut state = self.state();
        let is_first = !std::mem::replace(&mut state.process.has_opened_logs, true);
        let is_enabled = state.features.has(Feature::RecoveryChanges) && !disk_waits::is_serving();
        if !is_first || !is_enabled || !blocking::is_job() || state.random.one_in(2) {
            return;
        }
        let length = Duration::from_millis(state.random.between(RECOVERY_MS.0, RECOVERY_MS.1));
        let background = state.background.clone();
        drop(state);
        background.recovers(|| blocking::pause(length));
    }

    /// Sometimes suspends background work, or runs suspended work in the middle of a request.
    fn interleave(&self, call: Call, target: Target) {
        let mut state = self.state();
        if !state.features.has(Feature::Interleaving) || !state.process.is_running {
            return;
        }
        // Other files get fewer pauses, so that runs stay fast. Their syncs decide which data survives a power loss.
        if !target.is_storage_topic && call != Call::Sync && !state.random.one_in(8) {
            return;
        }
        let changes_names = matches!(call, Call::Rename | Call::Remove);
        let (one_in, pause_ms_max) = if changes_names { (3, 30) } else { (8, 10) };
        let is_due = state.random.one_in(if blocking::is_job() { one_in } else { 2 });
        let length = Duration::from_millis(state.random.between(1, pause_ms_max));
        if is_due && changes_names && target.is_storage_topic && blocking::is_job() {
            state.background.renames(state.node);
        }
        drop(state);
        if is_due && blocking::is_job() {
            occur(Feature::Interleaving, "pauses between disk calls");
            blocking::pause(length);
        } else if is_due {
            blocking::advance(task::current());
        }
    }
}

impl State {
    /// Returns the errno if this call must fail.
    fn failure(&mut self, call: Call, target: Target) -> Option<i32> {
        if !self.process.is_running {
            return None;
        }
        if self.broken == Some(call) || (self.broken, call) == (Some(Call::Open), Call::Create) {
            return Some(EIO);
        }
        if let Some((full, rejected)) = self.full
            && full.includes(target)
            && (matches!(call, Call::Write | Call::CreateDir) || call == rejected)
        {
            occur(Feature::FullDisk, "calls rejected by a full disk");
            return Some(ENOSPC);
        }
        if !self.features.has(Feature::FailedCalls) {
            return None;
        }
        let calls = self.calls.entry((call, target)).or_default();
        *calls += 1;
        // A call fails less often the more frequent its kind is. Otherwise nearly every failure would hit an append.
        let one_in = (*calls + 4) * if target.is_storage_topic { 1 } else { 8 };
        let errno = self.single.take_if(|errno| call.can_fail_with(*errno) && self.random.one_in(one_in))?;
        let name = match errno {
            ENOSPC => "single calls failed with ENOSPC",
            EMFILE => "single calls failed with EMFILE",
            _ => "single calls failed with EIO",
        };
        occur(Feature::FailedCalls, name);
        Some(errno)
    }
}
