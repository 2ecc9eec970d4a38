//! Injects faults into a cluster and undoes them.
//!
//! | fault | undone by |
//! |---|---|
//! | one process is killed; all are killed; the quorum leader and the voters in the next election are killed; a process shuts down | a restart |
//! | a node loses power, and with it all or some of its unsynced writes | power and a restart |
//! | a process is paused | resuming it |
//! | a node is disconnected from another node or from all, in one or both directions | reconnecting; data sent in the meantime then arrives |
//! | connections are reset | - |
//! | the network is slow | restoring the normal latency |
//! | a disk is full, fails, or holds a damaged log: see [`disks`] | freeing space; a restart |
//! | a disk is lost: see [`losses`] | a restart; an unmounted disk is mounted again later |
//! | a disk hangs or is slow; all nodes lose power: see [`stalls`] | restoring the disk; power and restarts |
//! | a clock is wrong | - |

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use milena_core::metadata::topic_name::CLUSTER_METADATA;
use milena_sim_runtime::Random;
use milena_storage::Survival;
use tokio::time::{Instant, sleep_until};

use crate::checks;
use crate::counters::count;
use crate::features::{Feature, Features, occur};
use crate::history::History;
use crate::node::Node;
use crate::scenario::Nodes;
use crate::storage::Workload;

mod disks;
mod interruptions;
mod losses;
mod restores;
mod stalls;

const LATENCY_MS: (u64, u64) = (1, 4);
/// Bounds of the time between two faults of the storage workload, in milliseconds.
const STORAGE_PAUSE_MS: (u64, u64) = (50, 900);
/// Maximum clock skew, in milliseconds, without a backup.
const SKEW_MS_MAX: u64 = 20_000;

/// The action that ends a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Undo {
    Start(usize),
    /// Kills and immediately restarts a node during an election, when it may just have voted.
    Bounce(usize),
    Resume(usize),
    Heal(usize, usize),
    RestoreLatency,
    RepairDisk(usize),
    EndDelays(usize),
    /// Kills or shuts down a process whose disk hangs.
    EndStalledProcess(usize),
    RestartAfterEio(usize),
    /// The second disk is mounted again, or restored to an earlier state.
    Remount(usize),
}

/// The fault injector and its active faults.
pub(crate) struct Faults {
    random: Random,
    nodes: Nodes,
    history: History,
    features: Features,
    workload: Workload,
    undo: BinaryHeap<Reverse<(Instant, Undo)>>,
    /// True if faults are very frequent, especially process faults.
    is_storm: bool,
    /// True if process and network faults are rare, so that logs grow and all replicas are often in sync.
    is_calm: bool,
    /// True if a disk may have lost synced data since all replicas were last in sync.
    may_lack_synced_data: bool,
}

impl Faults {
    /// Creates the injector. `forgets_votes` forces frequent faults, because a lost vote shows only with frequent elections.
    pub(crate) fn new(
        mut random: Random,
        nodes: Nodes,
        history: History,
        workload: Workload,
        forgets_votes: bool,
    ) -> Self {
        let is_storm = random.one_in(3) || forgets_votes;
        let is_calm = !is_storm && !workload.topics.is_empty() && random.one_in(3);
        let features = workload.features;
        Self {
            random,
            nodes,
            history,
            features,
            workload,
            undo: BinaryHeap::new(),
            is_storm,
            is_calm,
            may_lack_synced_data: false,
        }
    }

    /// Injects faults for the duration `length`.
    pub(crate) async fn run(&mut self, length: Duration) {
        milena_sim_runtime::set_latency_ms(LATENCY_MS.0, LATENCY_MS.1);
        let end = Instant::now() + length;
        let mut next = Instant::now() + self.pause();
        let mut next_storage = if self.workload.topics.is_empty() { end } else { next };
        while next.min(next_storage) < end {
            self.undo_until(next.min(next_storage)).await;
            self.may_lack_synced_data =
                self.may_lack_synced_data && !checks::is_healthy(&self.nodes.borrow());
            if next <= next_storage {
                self.begin_one().await;
                next += self.pause();
            } else {
                self.begin_storage_fault().await;
                next_storage +=
                    Duration::from_millis(self.random.between(STORAGE_PAUSE_MS.0, STORAGE_PAUSE_MS.1));
            }
        }
    }

    /// Kills a leader of `topic`, injects faults for the duration `length`, and ends them.
    pub(crate) async fn disrupt(&mut self, topic: &str, length: Duration) {
        let leads = |node: &mut Node| {
            let replicas = node.probe().map(|probe| probe.replicas()).unwrap_or_default();
            !node.is_stopping && replicas.iter().any(|replica| replica.is_leader && *replica.topic == *topic)
        };
        let leaders: Vec<usize> = (0..self.count()).filter(|at| self.node(*at, leads)).collect();
        if self.features.has(Feature::Kills)
            && let Some(at) = self.random.pick(&leaders).copied()
        {
            self.crash(at).await;
        }
        self.run_until_end(length).await;
        self.heal().await;
    }

    /// Like [`Self::run`], but also waits for the rest of `length` after the last fault.
    pub(crate) async fn run_until_end(&mut self, length: Duration) {
        let end = Instant::now() + length;
        self.run(length).await;
        self.undo_until(end).await;
    }

    fn pause(&mut self) -> Duration {
        let (low, high) = if self.is_storm {
            (5, 500)
        } else if self.is_calm {
            (500, 6_000)
        } else {
            (50, 2_500)
        };
        Duration::from_millis(self.random.between(low, high))
    }

    async fn undo_until(&mut self, until: Instant) {
        while let Some(Reverse((due, undo))) =
            self.undo.peek().copied().filter(|Reverse((due, _))| *due <= until)
        {
            sleep_until(due).await;
            self.undo.pop();
            self.end_one(undo).await;
        }
        sleep_until(until).await;
        self.handle_exited_processes().await;
    }

    /// Ends all faults except clock skew. The contents of the disks are not restored.
    pub(crate) async fn heal(&mut self) {
        self.undo.retain(|Reverse((_, undo))| !matches!(undo, Undo::Remount(_) | Undo::EndStalledProcess(_)));
        while let Some(Reverse((_, undo))) = self.undo.pop() {
            self.end_one(undo).await;
        }
        self.nodes.borrow().iter().for_each(|node| node.injector.clear_faults());
        for at in 0..self.count() {
            if self.node(at, |node| node.is_up && node.injector.needs_restart()) {
                self.kill(at).await;
                self.node(at, Node::start);
            }
        }
        self.handle_exited_processes().await;
    }

    fn later(&mut self, low_ms: u64, high_ms: u64, undo: Undo) {
        let after = Duration::from_millis(self.random.between(low_ms, high_ms));
        self.undo.push(Reverse((Instant::now() + after, undo)));
    }

    /// Handles processes that have exited. Those that were shut down or had a disk failure are restarted later.
    pub(crate) async fn handle_exited_processes(&mut self) {
        for at in 0..self.count() {
            let ended = self.node(at, |node| node.ended().filter(|_| node.is_up));
            let Some(end) = ended else { continue };
            let (is_leaving, had_errors) = self.node(at, |node| {
                (node.is_stopping, node.injector.had_errors() || node.has_damaged(CLUSTER_METADATA))
            });
            match end {
                Ok(()) => occur(Feature::CleanStops, "clean exits"),
                Err(_) if had_errors => count("ends for a failed disk", 1),
                Err(_) if is_leaving => count("ends of those that were leaving", 1),
                Err(error) => self.history.violated(format!("node {} exited unexpectedly: {error}", at + 1)),
            }
            self.kill(at).await;
            self.later(10, 2_000, Undo::Start(at));
            if self.undo.len() == 1 {
                // No other undo action is pending, so the undo loop may have ended. Restart the node now.
                self.heal_one().await;
            }
        }
    }

    async fn heal_one(&mut self) {
        if let Some(Reverse((_, undo))) = self.undo.pop() {
            self.end_one(undo).await;
        }
    }

    fn count(&self) -> usize {
        self.nodes.borrow().len()
    }

    fn node<R>(&self, at: usize, act: impl FnOnce(&mut Node) -> R) -> R {
        act(&mut self.nodes.borrow_mut()[at])
    }

    #[expect(
        clippy::await_holding_refcell_ref,
        reason = "concurrent observers use try_borrow and retry later"
    )]
    pub(crate) async fn kill(&self, at: usize) {
        self.nodes.borrow_mut()[at].kill().await;
    }

    #[expect(
        clippy::await_holding_refcell_ref,
        reason = "concurrent observers use try_borrow and retry later"
    )]
    async fn power_off(&self, at: usize, survival: Survival) {
        self.nodes.borrow_mut()[at].power_off(survival).await;
    }

    async fn end_one(&mut self, undo: Undo) {
        match undo {
            Undo::Start(at) => self.node(at, |node| {
                milena_sim_runtime::power_on(node.host);
                if !node.is_up {
                    node.start();
                }
            }),
            Undo::Bounce(at) => self.bounce(at).await,
            Undo::RestartAfterEio(at) => self.restart_after_eio(at).await,
            Undo::Resume(at) => self.node(at, |node| {
                if node.is_stopped() {
                    milena_sim_runtime::resume(node.host);
                }
            }),
            Undo::Heal(from, to) => milena_sim_runtime::heal(self.host(from), self.host(to)),
            Undo::Remount(at) => self.remount(at).await,
            Undo::RestoreLatency => milena_sim_runtime::set_latency_ms(LATENCY_MS.0, LATENCY_MS.1),
            Undo::EndDelays(at) => self.node(at, |node| node.injector.end_delays()),
            Undo::EndStalledProcess(at) => self.end_stalled_process(at).await,
            Undo::RepairDisk(at) => self.node(at, |node| node.injector.clear_faults()),
        }
    }

    async fn bounce(&mut self, at: usize) {
        if self.node(at, |node| node.is_up && !node.is_stopping) {
            self.kill(at).await;
            self.later(1, 10, Undo::Start(at));
        }
    }

    fn host(&self, at: usize) -> milena_sim_runtime::HostId {
        self.nodes.borrow()[at].host
    }

    async fn begin_one(&mut self) {
        let at = usize::try_from(self.random.below(self.count() as u64)).unwrap_or(0);
        let is_up = self.node(at, |node| node.is_up && !node.is_stopping);
        match if self.is_storm { self.random.below(12) } else { self.random.below(24) } {
            0..=2 | 11 | 19..=23 if !self.features.has(Feature::Kills) => {}
            10 if self.is_storm && self.features.has(Feature::Kills) => self.race_votes().await,
            11 if self.is_storm => self.lose_disk(at).await,
            20 => self.race_votes().await,
            21..=23 => self.lose_disk(at).await,
            0..=2 if is_up => self.crash(at).await,
            3 | 4 if is_up => self.stop(at),
            5 if is_up => self.lose_power(at).await,
            6 => self.cut(at, true),
            7 => self.cut(at, false),
            8 => self.isolate(at),
            9 => self.reset(at),
            10 => self.leave(at),
            11 => self.crash_all().await,
            12 => self.slow(),
            13 if is_up => self.fill(at),
            14 if is_up => self.fail_disk(at),
            15 => self.skew(at),
            16 | 17 if is_up => self.lose_power(at).await,
            18 if is_up => self.stop(at),
            19 if is_up => self.crash(at).await,
            _ => {}
        }
    }

    fn leave(&mut self, at: usize) {
        if self.features.has(Feature::CleanStops) && self.node(at, |node| node.is_up && !node.is_stopping) {
            count("clean shutdowns", 1);
            self.node(at, Node::request_shutdown);
        }
    }

    async fn crash(&mut self, at: usize) {
        occur(Feature::Kills, "crashes of processes");
        self.kill(at).await;
        let longest = if self.is_storm { 100 } else { 6_000 };
        self.later(1, longest, Undo::Start(at));
    }

    async fn crash_all(&mut self) {
        count("crashes of all processes", 1);
        for at in 0..self.count() {
            self.crash_briefly(at).await;
        }
    }

    async fn crash_briefly(&mut self, at: usize) {
        if self.node(at, |node| node.is_up) {
            occur(Feature::Kills, "crashes of processes");
            self.kill(at).await;
            self.later(1, 2_000, Undo::Start(at));
        }
    }

    /// Kills the quorum leader, then restarts the other nodes during the election, so that they lose any vote that they did not
    /// persist.
    async fn race_votes(&mut self) {
        let leads = |node: &Node| node.probe().is_some_and(|probe| probe.quorum().is_local);
        let leader = self.nodes.borrow().iter().position(leads);
        let Some(leader) = leader.filter(|at| self.node(*at, |node| node.is_up && !node.is_stopping)) else {
            return;
        };
        count("races for votes", 1);
        self.kill(leader).await;
        self.later(100, 3_000, Undo::Start(leader));
        for at in (0..self.count()).filter(|at| *at != leader) {
            self.later(1, 120, Undo::Bounce(at));
        }
    }

    async fn lose_power(&mut self, at: usize) {
        if !self.features.has(Feature::PowerLosses) || !checks::is_healthy(&self.nodes.borrow()) {
            return;
        }
        occur(Feature::PowerLosses, "losses of power");
        let survival = self.survival();
        self.power_off(at, survival).await;
        self.later(1, 8_000, Undo::Start(at));
    }

    fn survival(&mut self) -> Survival {
        let seed = self.random.draw();
        if self.random.one_in(4) { Survival::None } else { Survival::Some(seed) }
    }

    fn stop(&mut self, at: usize) {
        count("pauses", 1);
        milena_sim_runtime::stop(self.host(at));
        self.later(20, 9_000, Undo::Resume(at));
    }

    fn cut(&mut self, at: usize, both_ways: bool) {
        let other = usize::try_from(self.random.below(self.count() as u64)).unwrap_or(0);
        if other == at {
            return;
        }
        count(if both_ways { "cuts both ways" } else { "cuts one way" }, 1);
        let length = self.random.between(100, 9_000);
        milena_sim_runtime::cut(self.host(at), self.host(other));
        self.later(length, length, Undo::Heal(at, other));
        if both_ways {
            milena_sim_runtime::cut(self.host(other), self.host(at));
            self.later(length, length, Undo::Heal(other, at));
        }
    }

    fn isolate(&mut self, at: usize) {
        count("cuts from all", 1);
        let length = self.random.between(100, 9_000);
        for other in (0..self.count()).filter(|other| *other != at) {
            for (from, to) in [(at, other), (other, at)] {
                milena_sim_runtime::cut(self.host(from), self.host(to));
                self.later(length, length, Undo::Heal(from, to));
            }
        }
    }

    fn reset(&mut self, at: usize) {
        for other in 0..self.count() {
            let broken = milena_sim_runtime::reset(self.host(at), self.host(other));
            count("connections reset", broken as u64);
        }
    }

    fn slow(&mut self) {
        count("slow networks", 1);
        let worst = self.random.between(20, 400);
        milena_sim_runtime::set_latency_ms(1, worst);
        self.later(500, 4_000, Undo::RestoreLatency);
    }

    fn skew(&mut self, at: usize) {
        count("wrong clocks", 1);
        let limit_ms = self.node(at, |node| node.shape.backup()).map_or(SKEW_MS_MAX, |it| it.skew_ms_max);
        let skew_ms = self.random.below(2 * limit_ms).cast_signed() - limit_ms.cast_signed();
        tracing::info!(node = at + 1, skew_ms, "simulation: clock changes");
        self.workload.model.clock_skewed(skew_ms);
        milena_sim_runtime::skew(self.host(at), skew_ms);
    }
}
