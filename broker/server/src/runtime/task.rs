//! How work is run: on tokio's threads, or in the one thread of the simulation, where every task belongs to a host that
//! can be paused and killed.
//!
//! Everything else spawns through these functions, and blocks nowhere but in them. Work that has to go on for as long as
//! the process runs is spawned by [`keep`], or wrapped by [`noted`], with the name under which `/livez` shows its panic.
//! Every panic is logged and counted (`telemetry`).

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use futures::FutureExt as _;
use tokio::task::JoinHandle;

mod panics;

pub(crate) use panics::all as panicked;

#[cfg(not(feature = "simulation"))]
pub(crate) use tokio::{
    spawn,
    task::{block_in_place, spawn_blocking},
};

#[cfg(feature = "simulation")]
pub(crate) use milena_sim_runtime::task::{block_beside_others, block_in_place, spawn, spawn_blocking};

/// [`block_in_place`] for work whose results other tasks see before it returns. The simulation lets those run meanwhile.
#[cfg(not(feature = "simulation"))]
pub(crate) async fn block_beside_others(work: impl FnOnce()) {
    block_in_place(work);
}

/// Runs `future`, whose work is needed until the process ends.
pub(crate) fn keep(name: &'static str, future: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn(watched(name, future))
}

async fn watched(name: &'static str, future: impl Future<Output = ()>) {
    if let Err(panic) = AssertUnwindSafe(future).catch_unwind().await {
        panics::note(name, &*panic);
        resume_unwind(panic)
    }
}

/// `work` for [`spawn_blocking`], whose panic `/livez` shows under `name`.
pub(crate) fn noted<R>(name: &'static str, work: impl FnOnce() -> R) -> impl FnOnce() -> R {
    move || {
        catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
            panics::note(name, &*panic);
            resume_unwind(panic)
        })
    }
}

/// Runs `future` on a thread with a runtime of its own, so that nothing else holds it up.
#[cfg(not(feature = "simulation"))]
pub(crate) fn run_apart(
    name: &'static str,
    future: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let run = move || runtime.block_on(watched(name, future));
    std::thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
}

/// Runs `future` as a task like any other.
#[cfg(feature = "simulation")]
pub(crate) fn run_apart(
    name: &'static str,
    future: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    drop(keep(name, future));
    Ok(())
}

/// Does `work` on every item, on so many threads at a time; the results are in no order.
#[cfg(not(feature = "simulation"))]
pub(crate) fn in_parallel<T: Send, R: Send>(
    items: Vec<T>,
    threads: usize,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    use std::sync::{Mutex, PoisonError};

    let workers = threads.min(items.len());
    if workers <= 1 {
        return items.into_iter().map(work).collect();
    }
    let queue = Mutex::new(items);
    let results = Mutex::new(Vec::new());
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).pop();
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                while let Some(item) = next() {
                    let result = work(item);
                    results.lock().unwrap_or_else(PoisonError::into_inner).push(result);
                }
            });
        }
    });
    results.into_inner().unwrap_or_else(PoisonError::into_inner)
}

/// Does `work` on one item after the other.
#[cfg(feature = "simulation")]
pub(crate) fn in_parallel<T, R>(items: Vec<T>, _: usize, work: impl Fn(T) -> R) -> Vec<R> {
    items.into_iter().map(work).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn panics_of_work_that_is_needed_are_shown_with_name_and_reason() {
        let kept = keep("polisher", async { panic!("out of wax") });
        assert!(kept.await.expect_err("it panicked").is_panic());
        for _ in 0..2 {
            let dusted = spawn_blocking(noted("duster", || panic!("{} feathers", 0)));
            assert!(dusted.await.expect_err("it panicked").is_panic());
        }
        let of = |name: &str| panicked().into_iter().filter(|it| it.starts_with(name)).collect::<Vec<_>>();
        assert_eq!(of("polisher"), ["polisher panicked: out of wax"]);
        assert_eq!(of("duster"), ["duster panicked: 0 feathers"]);
    }
}
