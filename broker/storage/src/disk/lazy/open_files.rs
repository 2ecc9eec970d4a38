//! Decides which files stay open.
//!
//! | group | a file enters it | the file is closed |
//! |---|---|---|
//! | recent | when it is opened | when the group is full, by the clock algorithm: a used file stays for one more round |
//! | active | after [`REOPENS_MIN`] reopens between two sweeps, if there is room | when it is unused between two sweeps |
//!
//! The first group is small, so creating, recovering or scanning many logs leaves few files open.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Weak;

use milena_sync::Mutex;

use super::LazyFile;
use super::location::Location;

pub(super) const RECENT_FILES_MAX: usize = 128;
/// Recovery, a sync and a single append can each reopen a file of a log that is otherwise idle.
pub(super) const REOPENS_MIN: u8 = 4;
/// Maximum number of files whose reopens are counted. Further files are counted after the next sweep.
const COUNTED_FILES_MAX: usize = 65_536;

#[derive(Debug)]
pub(super) struct OpenFiles {
    recent_max: usize,
    active_max: usize,
    /// Never held while a file is closed or a handle is dropped.
    groups: Mutex<Groups>,
}

#[derive(Debug, Default)]
struct Groups {
    /// The next eviction candidate is first.
    recent: VecDeque<Weak<LazyFile>>,
    active: VecDeque<Weak<LazyFile>>,
    reopens: BTreeMap<Location, u8>,
}

impl Groups {
    /// Returns the number of reopens since the last sweep, including this one.
    fn count_reopen(&mut self, location: &Location) -> u8 {
        if self.reopens.len() >= COUNTED_FILES_MAX && !self.reopens.contains_key(location) {
            return 1;
        }
        let count = self.reopens.entry(location.clone()).or_default();
        *count = count.saturating_add(1);
        *count
    }
}

impl OpenFiles {
    pub(super) fn new(files_max: usize) -> Self {
        let recent_max = files_max.min(RECENT_FILES_MAX);
        Self { recent_max, active_max: files_max - recent_max, groups: Mutex::default() }
    }

    /// Adds a file that was just opened, and closes others if necessary. `reopened` is its location if it was opened on demand.
    pub(super) fn add(&self, file: Weak<LazyFile>, reopened: Option<&Location>) {
        let mut groups = self.groups.lock();
        if groups.active.len() < self.active_max
            && reopened.is_some_and(|location| groups.count_reopen(location) >= REOPENS_MIN)
        {
            groups.active.push_back(file);
            return;
        }
        groups.recent.push_back(file);
        // Visit each file at most twice, so that the loop ends even if all files are in use.
        for _ in 0..2 * groups.recent.len() {
            if groups.recent.len() <= self.recent_max {
                break;
            }
            let candidate = groups.recent.pop_front();
            drop(groups);
            let kept = candidate.filter(keep_or_close);
            groups = self.groups.lock();
            groups.recent.extend(kept);
        }
    }

    pub(super) fn sweep(&self) {
        let reopens = std::mem::take(&mut self.groups.lock().reopens);
        drop(reopens);
        let count = self.groups.lock().active.len();
        for _ in 0..count {
            let candidate = self.groups.lock().active.pop_front();
            let kept = candidate.filter(keep_or_close);
            self.groups.lock().active.extend(kept);
        }
    }
}

fn keep_or_close(file: &Weak<LazyFile>) -> bool {
    file.upgrade().is_some_and(|file| file.keep_or_close())
}
