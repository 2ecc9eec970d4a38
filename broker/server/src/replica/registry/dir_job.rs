//! The job that applies metadata changes to the logs of one directory. Each directory runs at most one job at a time.
//!
//! If the directory stalls, [`Partitions::apply`] stops waiting for the job. The replica roles may then be outdated, so the
//! directory rejects reads and writes until the job has ended.

use std::mem;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use milena_sync::{Condvar, Mutex};

use super::apply::Updates;
use super::{Inner, LogDir, Partitions};
use crate::replica::partition::Partition;
use crate::runtime::task;

#[derive(Default)]
pub(super) struct DirJob {
    state: Mutex<State>,
    /// Notified when the job ends or the directory stalls.
    changed: Condvar,
    /// Recently created logs, whose topic ids may not be durable.
    pub(super) new_logs: Mutex<Vec<Weak<Partition>>>,
}

#[derive(Default)]
struct State {
    updates: Updates,
    is_running: bool,
    needs_round: bool,
}

impl DirJob {
    pub(super) fn with_updates<T>(&self, access: impl FnOnce(&mut Updates) -> T) -> T {
        access(&mut self.state.lock().updates)
    }

    pub(super) fn on_stall(&self) {
        let _state = self.state.lock();
        self.changed.notify_all();
    }
}

impl Inner {
    pub(super) fn job(&self, dir: &LogDir) -> &DirJob {
        let position = self.dirs.all().iter().position(|it| std::ptr::eq(&**it, dir));
        &self.jobs[position.expect("the registry has all directories")]
    }

    /// Blocks until the job of `dir` has ended or the directory is stalled.
    pub(super) fn wait_for_job(&self, dir: &LogDir) {
        let (job, must_wait) = (self.job(dir), |state: &mut State| state.is_running && !dir.io.is_stalled());
        let state = job.changed.wait_while(job.state.lock(), must_wait);
        if state.is_running {
            dir.health.set_outdated(true);
        }
    }
}

impl Partitions {
    /// Starts the job of `dir` if it can have work. Before [`Partitions::watch_stalls`], the job runs on the calling thread,
    /// because a stall would not end the wait for another thread.
    pub(super) fn start_job(&self, dir: &Arc<LogDir>) {
        let has_other_work =
            dir.has_power_loss() || self.0.has_offline_in(dir) || self.0.pending_deletes.has_renames_in(dir);
        let mut state = self.0.job(dir).state.lock();
        state.needs_round |= has_other_work || !state.updates.is_empty();
        if !state.needs_round || mem::replace(&mut state.is_running, true) {
            return;
        }
        drop(state);
        let job = RunningJob { partitions: self.clone(), dir: dir.clone(), has_ended: false };
        if self.0.watches_stalls.load(Ordering::Acquire) {
            task::spawn_blocking(task::report_panic("log directory updates", move || job.run()));
        } else {
            job.run();
        }
    }
}

struct RunningJob {
    partitions: Partitions,
    dir: Arc<LogDir>,
    has_ended: bool,
}

impl RunningJob {
    fn run(mut self) {
        while self.next_round() {
            self.partitions.0.update_dir(&self.dir);
        }
        // This writes to all directories, so the job must have ended.
        self.partitions.0.clear_power_losses();
    }

    /// Ends the job unless another round is needed.
    fn next_round(&mut self) -> bool {
        let job = self.partitions.0.job(&self.dir);
        let mut state = job.state.lock();
        debug_assert!(state.is_running, "only the running job starts a round");
        if mem::take(&mut state.needs_round) {
            return true;
        }
        (state.is_running, self.has_ended) = (false, true);
        if self.dir.health.set_outdated(false) {
            self.partitions.0.reopened.notify_one();
        }
        job.changed.notify_all();
        false
    }
}

impl Drop for RunningJob {
    /// Ends the wait for a job that panicked, or that the runtime dropped at its shutdown.
    fn drop(&mut self) {
        if self.has_ended {
            return;
        }
        if std::thread::panicking() {
            self.dir.health.fail("the job that applies metadata changes panicked");
        }
        self.dir.health.set_outdated(true);
        let job = self.partitions.0.job(&self.dir);
        job.state.lock().is_running = false;
        job.changed.notify_all();
    }
}
