//! Runs blocking work that is almost always brief, such as a write to the page cache, without a thread switch.
//!
//! `block_in_place` releases the tasks of a worker thread, and queues a takeover of them on the blocking pool of the current
//! runtime. If the work returns before the takeover starts, the thread gets its tasks back. Waking a thread for each takeover
//! costs more than the write itself. Takeovers therefore go to a separate pool, whose threads are all held at a gate. A watchdog
//! opens the gate when any work has lasted a whole [`TICK`], and runs the wake-ups that this work has deferred. If the gate has
//! no effect, the result is a plain `block_in_place`.

use std::cell::RefCell;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use milena_sync::{Condvar, Mutex};
use tokio::runtime::{Builder, Handle, Runtime};

/// The tasks of a blocked thread wait for one to two ticks.
const TICK: Duration = Duration::from_millis(2);
/// The gate also opens at this number of queued takeovers. Those that are no longer needed do nothing.
const TAKEOVERS_MAX: usize = 4096;
/// The number of calls that can be blocked while every worker can still start one. Further calls use the ordinary blocking pool.
const BLOCKED_MAX: usize = 2;

static INSTALLED: OnceLock<Arc<Standby>> = OnceLock::new();

type Wake = Box<dyn FnOnce() + Send>;

thread_local! {
    /// Set while this thread runs brief work in place.
    static DEFERRED: RefCell<Option<Arc<Deferred>>> = const { RefCell::new(None) };
}

/// Makes [`spawn_brief`] use the workers of `runtime`, which must be multi-threaded.
pub(crate) fn install_standby(runtime: &Runtime) -> io::Result<()> {
    let standby = Standby::start(runtime.handle().clone())?;
    INSTALLED.get_or_init(|| standby);
    Ok(())
}

/// Like `spawn_blocking`, for work that usually takes microseconds. Only work that runs in place waits for `before`.
pub(crate) fn spawn_brief(
    before: impl Future<Output = ()> + Send + 'static,
    work: impl FnOnce() + Send + 'static,
) {
    match INSTALLED.get() {
        Some(standby) => standby.spawn(before, work),
        None => drop(super::spawn_blocking(work)),
    }
}

/// Whether the caller is brief work that delays the tasks of a worker.
pub(crate) fn is_brief() -> bool {
    DEFERRED.with_borrow(Option::is_some)
}

/// Calls `wake` after the current brief work, so that the woken task runs on this thread. The delay is at most two ticks. Calls
/// it at once outside such work.
pub(crate) fn after_brief(wake: impl FnOnce() + Send + 'static) {
    DEFERRED.with_borrow(|deferred| {
        if let Some(deferred) = deferred
            && let Some(wakes) = deferred.0.lock().as_mut()
        {
            return wakes.push(Box::new(wake));
        }
        wake();
    });
}

/// The wake-ups of one call. `None` once they are no longer deferred.
struct Deferred(Mutex<Option<Vec<Wake>>>);

impl Deferred {
    fn wake_all(&self) {
        let wakes = self.0.lock().take();
        wakes.into_iter().flatten().for_each(|wake| wake());
    }
}

struct Standby {
    workers: Handle,
    /// Only its blocking pool is used.
    pool: Runtime,
    threads: usize,
    calls_max: usize,
    state: Mutex<State>,
    activated: Condvar,
}

#[derive(Default)]
struct State {
    calls: usize,
    /// The running calls that started in this tick and in the previous one.
    recent_calls: [Vec<Arc<Deferred>>; 2],
    takeovers: usize,
    /// Whether a call started in this tick.
    is_active: bool,
    is_watchdog_idle: bool,
}

/// A running call.
struct Call<'a> {
    standby: &'a Standby,
    deferred: Arc<Deferred>,
}

impl Standby {
    fn start(workers: Handle) -> io::Result<Arc<Self>> {
        let count = workers.metrics().num_workers();
        let calls_max = count + BLOCKED_MAX;
        // A thread stays a worker after its takeover, so the pool can hold all workers and all blocked calls.
        let threads = count + calls_max;
        let pool = crate::runtime::with_broker_threads(Builder::new_current_thread())
            .max_blocking_threads(threads)
            .build()?;
        let (state, activated) = (Mutex::default(), Condvar::default());
        let standby = Arc::new(Self { workers, pool, threads, calls_max, state, activated });
        let watched = standby.clone();
        let watch = super::report_panic("standby", move || watched.watch());
        std::thread::Builder::new().name("standby".to_owned()).spawn(watch)?;
        Ok(standby)
    }

    fn spawn(
        self: &Arc<Self>,
        before: impl Future<Output = ()> + Send + 'static,
        work: impl FnOnce() + Send + 'static,
    ) {
        let standby = self.clone();
        self.workers.spawn(async move {
            before.await;
            standby.run(work);
        });
    }

    fn run(&self, work: impl FnOnce() + Send + 'static) {
        let Some(_call) = self.begin() else { return drop(self.workers.spawn_blocking(work)) };
        let _pool = self.pool.enter();
        tokio::task::block_in_place(|| {
            let _workers = self.workers.enter();
            work();
        });
    }

    fn begin(&self) -> Option<Call<'_>> {
        let mut state = self.state.lock();
        if state.calls == self.calls_max {
            return None;
        }
        state.calls += 1;
        let deferred = Arc::new(Deferred(Mutex::new(Some(Vec::new()))));
        state.recent_calls[0].push(deferred.clone());
        state.takeovers += 1;
        state.is_active = true;
        if std::mem::take(&mut state.is_watchdog_idle) {
            self.activated.notify_one();
        }
        DEFERRED.set(Some(deferred.clone()));
        Some(Call { standby: self, deferred })
    }

    fn watch(&self) {
        // A wake-up can spawn work.
        let _workers = self.workers.enter();
        let mut gate: Option<Arc<OnceLock<()>>> = None;
        loop {
            if self.tick() {
                gate.take().inspect(|gate| _ = gate.set(()));
            } else {
                gate.get_or_insert_with(|| self.close_gate());
            }
        }
    }

    /// Waits for the end of a tick. Returns whether the gate must be open during the next one.
    fn tick(&self) -> bool {
        let mut state = self.state.lock();
        state.is_watchdog_idle =
            !std::mem::take(&mut state.is_active) && state.recent_calls.iter().all(Vec::is_empty);
        drop(self.activated.wait_while(state, |state| state.is_watchdog_idle));
        std::thread::sleep(TICK);
        let mut state = self.state.lock();
        let late = std::mem::take(&mut state.recent_calls[1]);
        state.recent_calls.swap(0, 1);
        let opens = !late.is_empty() || state.takeovers >= TAKEOVERS_MAX;
        if opens {
            state.takeovers = 0;
        }
        drop(state);
        late.iter().for_each(|deferred| deferred.wake_all());
        opens
    }

    fn close_gate(&self) -> Arc<OnceLock<()>> {
        let gate = Arc::new(OnceLock::new());
        for gate in std::iter::repeat_n(gate.clone(), self.threads) {
            self.pool.spawn_blocking(move || *gate.wait());
        }
        gate
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        let mut state = self.standby.state.lock();
        state.calls -= 1;
        for calls in &mut state.recent_calls {
            calls.retain(|call| !Arc::ptr_eq(call, &self.deferred));
        }
        drop(state);
        DEFERRED.set(None);
        self.deferred.wake_all();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn call_that_blocks_does_not_delay_its_wake_ups() {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let standby = Standby::start(runtime.handle().clone()).unwrap();
        let (sender, results) = mpsc::channel();
        standby.spawn(async {}, move || {
            for _ in 0..2 {
                let (wake, woken) = mpsc::channel();
                after_brief(move || wake.send(()).unwrap());
                sender.send(woken.recv_timeout(Duration::from_secs(60))).unwrap();
            }
        });
        assert_eq!(results.iter().collect::<Vec<_>>(), [Ok(()), Ok(())]);
    }

    #[test]
    fn call_that_blocks_does_not_hold_back_a_call_that_has_yielded() {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let standby = Standby::start(runtime.handle().clone()).unwrap();
        let ((wake, woken), (sender, result), other) = (mpsc::channel(), mpsc::channel(), standby.clone());
        let before = async move {
            other.spawn(async {}, move || sender.send(woken.recv_timeout(Duration::from_secs(60))).unwrap());
            tokio::task::yield_now().await;
        };
        standby.spawn(before, move || wake.send(()).unwrap());
        assert_eq!(result.recv(), Ok(Ok(())));
    }

    #[test]
    fn tasks_and_timers_of_the_only_worker_run_while_any_number_of_calls_block() {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let standby = Standby::start(runtime.handle().clone()).unwrap();
        let (sender, receiver) = mpsc::channel();
        let next = || receiver.recv_timeout(Duration::from_secs(60)).unwrap();
        for _ in 0..5 {
            let (released, count) = (Arc::new(OnceLock::<()>::new()), 2 * standby.threads);
            for _ in 0..count {
                let (released, blocked, served) = (released.clone(), sender.clone(), sender.clone());
                standby.spawn(async {}, move || {
                    blocked.send("blocked").unwrap();
                    released.wait();
                    after_brief(move || blocked.send("ended").unwrap());
                });
                assert_eq!(next(), "blocked");
                runtime.spawn(async move {
                    tokio::time::sleep(2 * TICK).await;
                    served.send("served").unwrap();
                });
                assert_eq!(next(), "served");
            }
            released.set(()).unwrap();
            (0..count).for_each(|_| assert_eq!(next(), "ended"));
        }
    }
}
