//! The simulation runtime: hosts, their tasks and the network between them. Everything runs on one thread, in one tokio runtime
//! with a paused clock.
//!
//! A host is a machine with at most one process. A new task inherits the host of the task that spawned it ([`task`]), so the
//! simulated code needs no changes. A host can be stopped (its tasks are not polled, but time and its kernel continue), killed
//! (its tasks are dropped and its kernel closes their sockets) or powered off (its peers are not notified). [`net`] simulates
//! TCP: bytes arrive in order or not at all. A network partition applies to one direction, and delays bytes until the partition
//! ends.
//!
//! All randomness comes from one seed. Each task poll and each delivery is an event. [`trace`] is a hash over all events with
//! their order and times, so two runs with the same seed have the same trace.
//!
//! The state is thread-local. Only functions of this crate borrow it, and they call no outside code while it is borrowed.

use std::cell::{Cell, RefCell};
use std::net::Ipv4Addr;
use std::task::Waker;
use std::time::Duration;

use tokio::task::AbortHandle;
use tokio::time::Instant;

pub mod net;
mod random;
pub mod task;

pub use random::Random;

use net::Network;

/// Identifies a host by its index in creation order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostId(pub usize);

/// The run state of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// The host's tasks are polled.
    Running,
    /// The host's tasks are not polled, as after SIGSTOP.
    Stopped,
    /// The host is powered off.
    Off,
}

#[derive(Debug)]
struct Host {
    name: String,
    address: Ipv4Addr,
    state: State,
    /// The number of the current process. Tasks of earlier processes never run again.
    process: u64,
    tasks: Vec<AbortHandle>,
    live_tasks: usize,
    /// Tasks that were woken while the host was stopped.
    pending_wakers: Vec<Waker>,
    skew_ms: i64,
    /// The skew at the last call of [`start_process_clock`].
    start_skew_ms: Option<i64>,
}

#[derive(Debug)]
struct World {
    started_at: Instant,
    hosts: Vec<Host>,
    network: Network,
    random: Random,
    events: u64,
    trace: u64,
}

type Hook = Box<dyn FnMut()>;

thread_local! {
    static STEP: RefCell<Vec<Hook>> = const { RefCell::new(Vec::new()) };
    static WORLD: RefCell<Option<World>> = const { RefCell::new(None) };
    static CURRENT: Cell<Option<HostId>> = const { Cell::new(None) };
    static SKEW_MS: Cell<i64> = const { Cell::new(0) };
}

/// The wall-clock time at which every simulation starts: 2026-01-01 12:00 UTC.
const START_TIME: Duration = Duration::from_secs(1_767_268_800);

fn with<R>(act: impl FnOnce(&mut World) -> R) -> R {
    WORLD.with_borrow_mut(|world| act(world.as_mut().expect("the simulation has been started")))
}

/// Starts a simulation without hosts, replacing any previous one. Call it inside the runtime that will run the simulation.
pub fn begin(seed: u64) {
    let network = Network::default();
    let world = World {
        started_at: Instant::now(),
        hosts: Vec::new(),
        random: Random::new(seed),
        events: 0,
        trace: seed,
        network,
    };
    WORLD.set(Some(world));
    tokio::spawn(net::deliver());
}

/// Registers `hook` to be called at every instant at which the network delivers something.
pub fn on_step(hook: impl FnMut() + 'static) {
    STEP.with_borrow_mut(|hooks| hooks.push(Box::new(hook)));
}

/// Calls the hooks in the order of their registration.
fn step() {
    let mut hooks = STEP.take();
    hooks.iter_mut().for_each(|hook| hook());
    STEP.set(hooks);
}

/// Adds a running host.
pub fn add_host(name: &str) -> HostId {
    with(|world| {
        let number = world.hosts.len();
        let address = Ipv4Addr::new(10, 0, 0, u8::try_from(number + 1).expect("at most 255 hosts"));
        world.hosts.push(Host {
            name: name.to_owned(),
            address,
            state: State::Running,
            process: 0,
            tasks: Vec::new(),
            live_tasks: 0,
            pending_wakers: Vec::new(),
            skew_ms: 0,
            start_skew_ms: None,
        });
        HostId(number)
    })
}

/// Returns the run state of the host.
pub fn state(host: HostId) -> State {
    with(|world| world.hosts[host.0].state)
}

/// Stops polling the host's tasks until [`resume`].
pub fn stop(host: HostId) {
    with(|world| world.hosts[host.0].state = State::Stopped);
}

/// Polls the tasks of a stopped host again.
pub fn resume(host: HostId) {
    let wakers = with(|world| {
        let host = &mut world.hosts[host.0];
        host.state = State::Running;
        std::mem::take(&mut host.pending_wakers)
    });
    wakers.into_iter().for_each(Waker::wake);
}

/// Kills the host's process: its tasks are dropped and its sockets are closed. Resolves when all tasks are dropped.
pub async fn kill(host: HostId) {
    end_process(host);
    wait_for_tasks(host).await;
}

/// Powers the host off. The process ends without notifying its peers.
pub async fn power_off(host: HostId) {
    with(|world| {
        world.hosts[host.0].state = State::Off;
        world.network.drop_host(host);
    });
    end_process(host);
    wait_for_tasks(host).await;
}

/// Powers the host on, or resumes it if it is stopped. Peers that still send on the old connections get a reset.
pub fn power_on(host: HostId) {
    resume(host);
    with(World::release);
}

fn end_process(host: HostId) {
    let tasks = with(|world| {
        let host = &mut world.hosts[host.0];
        host.process += 1;
        if host.state == State::Stopped {
            host.state = State::Running;
        }
        host.pending_wakers.clear();
        std::mem::take(&mut host.tasks)
    });
    tasks.iter().for_each(AbortHandle::abort);
}

async fn wait_for_tasks(host: HostId) {
    while with(|world| world.hosts[host.0].live_tasks > 0) {
        tokio::task::yield_now().await;
    }
}

/// Sets the offset of the host's wall clock from the true time, in milliseconds.
pub fn skew(host: HostId, skew_ms: i64) {
    with(|world| world.hosts[host.0].skew_ms = skew_ms);
}

/// Sets the host's process clock to its wall clock. Later calls of [`skew`] do not move the process clock.
pub fn start_process_clock(host: HostId) {
    with(|world| world.hosts[host.0].start_skew_ms = Some(world.hosts[host.0].skew_ms));
}

/// Returns the process clock of the current task's host in milliseconds since 1970, if it was started. A real process keeps the
/// origin of such a clock in a static variable, which all simulated hosts would share.
pub fn process_time_ms() -> Option<i64> {
    let host = CURRENT.get()?;
    let skew_ms = with(|world| world.hosts[host.0].start_skew_ms)?;
    Some(i64::try_from((START_TIME + elapsed()).as_millis()).ok()? + skew_ms)
}

/// Blocks traffic from one host to another until [`heal`].
pub fn cut(from: HostId, to: HostId) {
    with(|world| world.network.cuts.insert((from, to)));
}

/// Unblocks traffic from one host to another. Delayed segments are delivered first.
pub fn heal(from: HostId, to: HostId) {
    with(|world| {
        world.network.cuts.remove(&(from, to));
        world.release();
    });
}

/// Sets the minimum and maximum network latency, in milliseconds.
pub fn set_latency_ms(min: u64, max: u64) {
    with(|world| world.network.latency_ms = (min, max.max(min)));
}

/// Resets every connection between two hosts. Returns the number of connections.
pub fn reset(a: HostId, b: HostId) -> usize {
    with(|world| world.reset(a, b))
}

/// Returns the number of polls and deliveries so far.
pub fn events() -> u64 {
    with(|world| world.events)
}

/// Returns the number of deliveries so far.
pub fn deliveries() -> u64 {
    with(|world| world.network.deliveries)
}

/// The hash over all events so far.
pub fn trace() -> u64 {
    with(|world| world.trace)
}

/// Returns the time since the simulation started.
pub fn elapsed() -> Duration {
    with(|world| world.started_at.elapsed())
}

/// Returns the wall-clock time of the current task's host, given the time elapsed since the simulation started.
pub fn time_of_day(since_start: Duration) -> Duration {
    let skew_ms = SKEW_MS.try_with(Cell::get).unwrap_or_default();
    let skew = Duration::from_millis(skew_ms.unsigned_abs());
    let true_time = START_TIME + since_start;
    if skew_ms < 0 { true_time - skew } else { true_time + skew }
}

impl World {
    fn now_ms(&self) -> u64 {
        u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Counts an event and adds it to the trace.
    fn record_event(&mut self, kind: u64, detail: u64) {
        self.events += 1;
        for word in [self.now_ms(), kind, detail] {
            self.trace = (self.trace ^ word).wrapping_mul(0x0100_0000_01b3).rotate_left(23);
        }
    }

    fn host_named(&self, name: &str) -> Option<HostId> {
        self.hosts.iter().position(|host| host.name == name).map(HostId)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn power_on_wakes_the_tasks_of_a_stopped_host() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            begin(1);
            let host = add_host("node");
            stop(host);
            let task = task::spawn_on(host, async {});
            while with(|world| world.hosts[host.0].pending_wakers.is_empty()) {
                tokio::task::yield_now().await;
            }
            power_on(host);
            assert!(with(|world| world.hosts[host.0].pending_wakers.is_empty()));
            task.await.unwrap();
        });
    }
}
