//! A queue of blocking jobs with a limited number of threads. A thread takes jobs until the queue is empty.
//!
//! The callers limit the queue: it holds at most one job for each partition or each request in flight.

use std::collections::VecDeque;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::runtime::task;

pub(crate) type Job = Box<dyn FnOnce() + Send>;

pub(crate) struct Pool {
    name: &'static str,
    threads_max: usize,
    /// How long the first job of the queue waits for a busy thread before another thread starts.
    delay: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    jobs: VecDeque<(Instant, Job)>,
    threads: usize,
    /// When the latest thread started.
    started_at: Option<Instant>,
}

impl Pool {
    pub(crate) fn new(name: &'static str, threads_max: usize, delay: Duration) -> Arc<Self> {
        Arc::new(Self { name, threads_max, delay, state: Mutex::default() })
    }

    pub(crate) fn submit(self: &Arc<Self>, job: Job) {
        let now = Instant::now();
        let mut state = self.state();
        state.jobs.push_back((now, job));
        self.grow(state, now);
    }

    /// Starts another thread if a job has waited too long.
    pub(super) fn grow_if_late(self: &Arc<Self>) {
        self.grow(self.state(), Instant::now());
    }

    fn grow(self: &Arc<Self>, mut state: MutexGuard<'_, State>, now: Instant) {
        let State { jobs, threads, started_at } = &mut *state;
        let Some((queued_at, _)) = jobs.front() else { return };
        let is_late = now - started_at.map_or(*queued_at, |at| at.max(*queued_at)) >= self.delay;
        if *threads == 0 || is_late && *threads < self.threads_max {
            (*threads, *started_at) = (*threads + 1, Some(now));
            drop(state);
            let pool = self.clone();
            task::spawn_blocking(move || pool.run_jobs());
        }
    }

    fn run_jobs(self: &Arc<Self>) {
        while let Some(job) = self.next_job() {
            catch_unwind(AssertUnwindSafe(task::report_panic(self.name, job))).ok();
        }
    }

    /// The calling thread leaves the pool if there is no job.
    fn next_job(self: &Arc<Self>) -> Option<Job> {
        let mut state = self.state();
        let next = state.jobs.pop_front();
        state.threads -= usize::from(next.is_none());
        self.grow(state, Instant::now());
        next.map(|(_, job)| job)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name)
    }
}
