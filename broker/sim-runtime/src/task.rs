//! Tasks of simulated hosts: replacements for `tokio::spawn` and related functions.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;

use crate::{CURRENT, HostId, SKEW_MS, State, with};

/// A ready task yields with a probability of `1 / YIELD_ONE_IN`, so that different seeds give different interleavings.
const YIELD_ONE_IN: u64 = 16;
/// Blocking work is slow with a probability of 1 in `SLOW_ONE_IN`, and then lasts up to `SLOW_MS_MAX`.
const SLOW_ONE_IN: u64 = 4;
const SLOW_MS_MAX: u64 = 50;

/// Runs a closure of [`spawn_blocking`]. The future resolves when the closure has returned. The closure does not panic.
pub type BlockingRunner = fn(Box<dyn FnOnce() + Send>) -> Pin<Box<dyn Future<Output = ()> + Send>>;

thread_local! {
    static BLOCKING_RUNNER: Cell<Option<BlockingRunner>> = const { Cell::new(None) };
}

/// Spawns a future on the current task's host.
///
/// # Panics
/// Panics if it is not called from a host's task.
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    spawn_on(CURRENT.get().expect("spawn is only called from a host's task"), future)
}

/// Runs a future on `host`.
pub fn spawn_on<F>(host: HostId, future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    let (process, number) = with(|world| {
        let number = world.random.draw();
        let at = &mut world.hosts[host.0];
        at.live_tasks += 1;
        if at.tasks.len() > 2 * at.live_tasks + 64 {
            at.tasks.retain(|task| !task.is_finished());
        }
        (at.process, number)
    });
    let task = tokio::spawn(HostTask { host, process, number, future: Some(Box::pin(future)) });
    with(|world| world.hosts[host.0].tasks.push(task.abort_handle()));
    task
}

/// Runs blocking work in a new task. No other task runs during the work, unless [`set_blocking_runner`] was called.
pub fn spawn_blocking<R: Send + 'static>(work: impl FnOnce() -> R + Send + 'static) -> JoinHandle<R> {
    spawn(run_blocking(work))
}

async fn run_blocking<R: Send + 'static>(work: impl FnOnce() -> R + Send + 'static) -> R {
    let Some(runner) = BLOCKING_RUNNER.get() else { return work() };
    let (sender, receiver) = oneshot::channel();
    runner(Box::new(move || drop(sender.send(catch_unwind(AssertUnwindSafe(work)))))).await;
    let result = receiver.await.expect("the runner has run the closure");
    result.unwrap_or_else(|panic| resume_unwind(panic))
}

/// Simulates a thread that runs only `future`: each poll is blocking work. The tasks that `future` spawns are ordinary tasks.
pub fn spawn_thread(future: impl Future<Output = ()> + Send + 'static) {
    let mut future = Box::pin(future);
    let wakeup = Arc::new(Wakeup(Notify::new()));
    spawn(async move {
        loop {
            let waker = Waker::from(wakeup.clone());
            let poll = move || {
                let is_pending = future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending();
                is_pending.then_some(future)
            };
            let Some(pending) = run_blocking(poll).await else { return };
            future = pending;
            wakeup.0.notified().await;
        }
    });
}

/// Stores a wake-up that arrives while a poll is suspended.
struct Wakeup(Notify);

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// Sets the runner for all later calls of [`spawn_blocking`]. The runner can suspend the blocking work while other tasks run.
pub fn set_blocking_runner(runner: BlockingRunner) {
    BLOCKING_RUNNER.set(Some(runner));
}

/// Calls `work` as a task of `host`, with that host's clock.
pub fn enter<R>(host: HostId, work: impl FnOnce() -> R) -> R {
    let _guard = HostGuard::at(host, with(|world| world.hosts[host.0].skew_ms));
    work()
}

/// Runs `work` directly. Replaces `tokio::task::block_in_place`.
pub fn block_in_place<R>(work: impl FnOnce() -> R) -> R {
    work()
}

/// Sometimes sleeps for a random time, so that other tasks see the caller's effects before the caller continues.
pub async fn simulate_delay() {
    let late_ms =
        with(|world| world.random.one_in(SLOW_ONE_IN).then(|| world.random.between(1, SLOW_MS_MAX)));
    if let Some(late_ms) = late_ms {
        tokio::time::sleep(Duration::from_millis(late_ms)).await;
    }
}

/// Returns the host of the task that is being polled.
pub fn current() -> Option<HostId> {
    CURRENT.get()
}

struct HostTask<F> {
    host: HostId,
    process: u64,
    number: u64,
    future: Option<Pin<Box<F>>>,
}

impl<F: Future> Future for HostTask<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let (host, process, number) = (self.host, self.process, self.number);
        let skew_ms = with(|world| {
            let at = &mut world.hosts[host.0];
            if at.process != process {
                return None;
            }
            if at.state != State::Running {
                at.pending_wakers.push(context.waker().clone());
                return None;
            }
            let skew_ms = at.skew_ms;
            if world.random.one_in(YIELD_ONE_IN) {
                context.waker().wake_by_ref();
                return None;
            }
            world.record_event(host.0 as u64, number);
            Some(skew_ms)
        });
        let Some(skew_ms) = skew_ms else { return Poll::Pending };
        let _guard = HostGuard::at(host, skew_ms);
        self.future.as_mut().map_or(Poll::Pending, |future| future.as_mut().poll(context))
    }
}

impl<F> Drop for HostTask<F> {
    fn drop(&mut self) {
        let _guard = HostGuard::at(self.host, 0);
        self.future = None;
        with(|world| world.hosts[self.host.0].live_tasks -= 1);
    }
}

/// Sets the current host and its clock skew, and restores the previous ones on drop.
struct HostGuard(Option<HostId>, i64);

impl HostGuard {
    fn at(host: HostId, skew_ms: i64) -> Self {
        Self(CURRENT.replace(Some(host)), SKEW_MS.replace(skew_ms))
    }
}

impl Drop for HostGuard {
    fn drop(&mut self) {
        CURRENT.set(self.0);
        SKEW_MS.set(self.1);
    }
}
