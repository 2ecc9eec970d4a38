//! Task spawning, either on tokio's threads or on the simulation's single thread. In the simulation, every task belongs to a host
//! that can be paused and killed.
//!
//! All other code spawns tasks and blocks only through these functions. Work that must run as long as the process is spawned with
//! [`spawn_essential`] or wrapped with [`report_panic`]. Both take a name, which `/livez` shows if the work panics. Every panic
//! is logged and counted (see `logging`).

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::task::JoinHandle;

mod panics;
mod standby;

pub(crate) use panics::all as panicked;
pub(crate) use standby::{after_brief, install_standby, is_brief, spawn_brief};

#[cfg(not(feature = "simulation"))]
pub(crate) use tokio::task::{self as executor, block_in_place};

#[cfg(feature = "simulation")]
pub(crate) use milena_sim_runtime::task::{self as executor, block_in_place, simulate_delay};

/// Spawns a task. The future is boxed, so that the executor's code is compiled once for each result type.
pub(crate) fn spawn<R: Send + 'static>(future: impl Future<Output = R> + Send + 'static) -> JoinHandle<R> {
    executor::spawn(future.boxed())
}

/// Runs `work` on a thread that may block. It is boxed for the same reason as in [`spawn`].
pub(crate) fn spawn_blocking<R: Send + 'static>(work: impl FnOnce() -> R + Send + 'static) -> JoinHandle<R> {
    executor::spawn_blocking(Box::new(work) as Box<dyn FnOnce() -> R + Send>)
}

/// Marks a point at which other tasks can see work that is only partly complete. The simulation sometimes sleeps here.
#[cfg(not(feature = "simulation"))]
pub(crate) async fn simulate_delay() {}

/// Spawns a task that must run until the process exits. If it panics, `/livez` fails.
pub(crate) fn spawn_essential(
    name: &'static str,
    future: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    spawn(watched(name, future.boxed()))
}

async fn watched(name: &'static str, future: BoxFuture<'static, ()>) {
    if let Err(panic) = AssertUnwindSafe(future).catch_unwind().await {
        panics::record(name, &*panic);
        resume_unwind(panic)
    }
}

/// Wraps `work` for [`spawn_blocking`], so that `/livez` reports its panic under `name`.
pub(crate) fn report_panic<R>(name: &'static str, work: impl FnOnce() -> R) -> impl FnOnce() -> R {
    move || {
        catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
            panics::record(name, &*panic);
            resume_unwind(panic)
        })
    }
}

/// Runs `future` on a dedicated thread with its own runtime, so that other tasks cannot delay it.
#[cfg(not(feature = "simulation"))]
pub(crate) fn run_on_dedicated_thread(
    name: &'static str,
    future: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let run = move || runtime.block_on(watched(name, future.boxed()));
    std::thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
}

/// Runs `future` as a task that the simulation can suspend inside a disk call.
#[cfg(feature = "simulation")]
pub(crate) fn run_on_dedicated_thread(
    name: &'static str,
    future: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    milena_sim_runtime::task::spawn_thread(watched(name, future.boxed()));
    Ok(())
}

/// Runs `work` on every item, using up to `threads` threads. The results are unordered.
#[cfg(not(feature = "simulation"))]
pub(crate) fn in_parallel<T: Send, R: Send>(
    items: Vec<T>,
    threads: usize,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    use milena_sync::Mutex;

    let workers = threads.min(items.len());
    if workers <= 1 {
        return items.into_iter().map(work).collect();
    }
    let queue = Mutex::new(items);
    let results = Mutex::new(Vec::new());
    let next = || queue.lock().pop();
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                while let Some(item) = next() {
                    let result = work(item);
                    results.lock().push(result);
                }
            });
        }
    });
    results.into_inner()
}

/// Runs `work` on the items sequentially.
#[cfg(feature = "simulation")]
pub(crate) fn in_parallel<T, R>(items: Vec<T>, _: usize, work: impl Fn(T) -> R) -> Vec<R> {
    items.into_iter().map(work).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn panics_of_essential_tasks_are_reported_with_name_and_reason() {
        let task = spawn_essential("polisher", async { panic!("out of wax") });
        assert!(task.await.expect_err("it panicked").is_panic());
        for _ in 0..2 {
            let task = spawn_blocking(report_panic("duster", || panic!("{} feathers", 0)));
            assert!(task.await.expect_err("it panicked").is_panic());
        }
        let panics_of =
            |name: &str| panicked().into_iter().filter(|it| it.starts_with(name)).collect::<Vec<_>>();
        assert_eq!(panics_of("polisher"), ["polisher panicked: out of wax"]);
        assert_eq!(panics_of("duster"), ["duster panicked: 0 feathers"]);
    }
}
