//! A queue of blocking jobs with a limited number of threads. A thread takes jobs until the queue is empty.
//!
//! The callers limit the queue: it holds at most one job for each partition or each request in flight.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use milena_sync::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::runtime::task;

pub(crate) type Job = Box<dyn FnOnce() + Send>;

/// Brief jobs get another thread when the first one has waited this long. This lets jobs that wait for the disk overlap.
const BRIEF_DELAY: Duration = Duration::from_millis(2);
/// After this time, a thread that runs brief jobs in place lets the tasks of its worker run.
const BRIEF_TURN: Duration = Duration::from_micros(500);
/// If a yield collects fewer brief jobs, it costs more than it saves.
const COLLECTED_JOBS_MIN: usize = 8;
/// The number of thread starts from such a yield to the next one.
const YIELD_INTERVAL_STARTS: u8 = 16;

#[derive(derive_more::Debug)]
#[debug("{name}")]
pub(crate) struct Pool {
    name: &'static str,
    threads_max: usize,
    /// True if most jobs only copy to the page cache.
    is_brief: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    jobs: VecDeque<(Instant, Job)>,
    threads: usize,
    /// The number of starts until `collect_jobs` yields again.
    starts_until_yield: u8,
    /// True if the latest thread has not taken a job yet.
    is_starting: bool,
    /// When a thread last started for a late job.
    grown_at: Option<Instant>,
}

impl Pool {
    pub(crate) fn new(name: &'static str, threads_max: usize) -> Arc<Self> {
        Arc::new(Self { name, threads_max, is_brief: false, state: Mutex::default() })
    }

    pub(super) fn for_brief_jobs(name: &'static str, threads_max: usize) -> Arc<Self> {
        Arc::new(Self { name, threads_max, is_brief: true, state: Mutex::default() })
    }

    pub(crate) fn submit(self: &Arc<Self>, job: Job) {
        let (now, mut state) = (Instant::now(), self.state.lock());
        state.jobs.push_back((now, job));
        let has_thread = self.is_brief && state.threads > 0 && (state.is_starting || task::is_brief());
        if !has_thread && state.threads < self.threads_max {
            (state.threads, state.is_starting) = (state.threads + 1, true);
            drop(state);
            self.clone().spawn(self.is_brief);
        } else if state.is_starting {
            // The start may be queued on a busy worker.
            self.grow(state, now);
        }
    }

    /// Starts another thread if a brief job has waited too long.
    pub(super) fn grow_if_late(self: &Arc<Self>) {
        self.grow(self.state.lock(), Instant::now());
    }

    fn grow(self: &Arc<Self>, mut state: MutexGuard<'_, State>, now: Instant) {
        let Some(&(queued_at, _)) = state.jobs.front().filter(|_| self.is_brief) else { return };
        let is_late = now - state.grown_at.map_or(queued_at, |at| at.max(queued_at)) >= BRIEF_DELAY;
        if is_late && state.threads < self.threads_max {
            (state.threads, state.grown_at) = (state.threads + 1, Some(now));
            drop(state);
            self.clone().spawn(false);
        }
    }

    fn spawn(self: Arc<Self>, is_brief: bool) {
        let collect = self.clone().collect_jobs();
        let run = move || self.run_jobs();
        if is_brief { task::spawn_brief(collect, run) } else { drop(task::spawn_blocking(run)) }
    }

    /// If only one job is queued, yields so that other tasks can queue theirs. The jobs then share the cost of a thread start.
    async fn collect_jobs(self: Arc<Self>) {
        {
            let mut state = self.state.lock();
            state.starts_until_yield = state.starts_until_yield.saturating_sub(1);
            if state.jobs.len() > 1 || state.starts_until_yield > 0 || !state.is_starting {
                return;
            }
        }
        tokio::task::yield_now().await;
        let mut state = self.state.lock();
        if state.jobs.len() < COLLECTED_JOBS_MIN {
            state.starts_until_yield = YIELD_INTERVAL_STARTS;
        }
    }

    fn run_jobs(self: Arc<Self>) {
        let started_at = Instant::now();
        self.state.lock().is_starting = false;
        loop {
            let (now, mut state) = (Instant::now(), self.state.lock());
            if !state.jobs.is_empty() && now - started_at > BRIEF_TURN && task::is_brief() {
                drop(state);
                return task::after_brief(move || self.spawn(true));
            }
            let Some((_, job)) = state.jobs.pop_front() else {
                state.threads -= 1;
                return;
            };
            self.grow(state, now);
            catch_unwind(AssertUnwindSafe(task::report_panic(self.name, job))).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt as _;

    use super::*;

    /// Returns a pool whose only thread has not taken a job yet.
    fn mk_starting() -> Arc<Pool> {
        let pool = Pool::for_brief_jobs("test", 2);
        *pool.state.lock() = State { threads: 1, is_starting: true, ..State::default() };
        pool
    }

    #[test]
    fn start_yields_for_a_single_job_while_yields_collect_more() {
        let pool = mk_starting();
        let queue = |count| pool.state.lock().jobs.resize_with(count, || (Instant::now(), Box::new(|| ())));
        let yields = |before, after| {
            queue(before);
            let mut collect = pin!(pool.clone().collect_jobs());
            let has_yielded = collect.as_mut().now_or_never().is_none();
            queue(after);
            has_yielded && collect.now_or_never().is_some()
        };
        assert_eq!([yields(2, 2), yields(1, COLLECTED_JOBS_MIN), yields(1, 1)], [false, true, true]);
        assert_eq!((1..=u8::MAX).find(|_| yields(1, 1)), Some(YIELD_INTERVAL_STARTS));
    }

    #[tokio::test]
    async fn late_start_does_not_hold_back_later_jobs() {
        let (pool, (sender, done)) = (mk_starting(), std::sync::mpsc::channel());
        pool.state.lock().jobs.push_back((Instant::now() - BRIEF_DELAY, Box::new(|| ())));
        pool.submit(Box::new(move || sender.send(()).unwrap()));
        assert_eq!(done.recv_timeout(Duration::from_secs(60)), Ok(()));
    }
}
