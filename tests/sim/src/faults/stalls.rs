//! Disks that hang or are slow, and power losses of all nodes.
//!
//! | fault | allowed | ends |
//! |---|---|---|
//! | one directory or all of them hang, on one node or on all | at any time | before or after `log.dir.stall.timeout.ms` |
//! | every call of a node's disks is slow | at any time | after a while |
//! | all nodes lose power | with `flush.messages=1`, unless a disk has lost data since all replicas were in sync | restarts |

use std::time::Duration;

use tokio::time::sleep;

use super::{Faults, Undo};
use crate::checks;
use crate::counters::count;
use crate::disk::{Blocked, DATA, Hang, SECOND};
use crate::features::{Feature, occur};
use crate::node::Node;

/// Maximum number of calls before a hang begins, so that it can begin in the middle of an operation.
const AFTER_CALLS_MAX: u64 = 8;
/// Time for a voter to catch up after its disk responds normally again.
const CATCH_UP_TIME: Duration = Duration::from_secs(1);

impl Faults {
    pub(super) fn stall(&mut self, at: usize) {
        let timeout_ms = self.node(at, |node| node.shape.stall_timeout_ms);
        if self.random.one_in(4) {
            let call_ms_max = self.random.between(2, timeout_ms / 4);
            self.node(at, |node| node.injector.slow_down(call_ms_max));
            return self.later(500, 4_000, Undo::EndDelays(at));
        }
        let (shortest, longest) =
            if self.random.one_in(3) { (20, timeout_ms) } else { (timeout_ms, timeout_ms + 4_000) };
        let hangs_all = self.random.one_in(5);
        count(if hangs_all { "hangs on all nodes" } else { "hangs on one node" }, 1);
        for node in (0..self.count()).filter(|node| hangs_all || *node == at) {
            self.hang(node);
            self.later(shortest, longest, Undo::EndDelays(node));
        }
        if self.random.one_in(3) {
            self.later(1, longest, Undo::EndStalledProcess(at));
        }
    }

    fn hang(&mut self, at: usize) {
        let dirs = if self.node(at, |node| node.shape.has_second_disk) { 3 } else { 1 };
        let hang = Hang {
            dir: [DATA, SECOND, "/"][self.random.below(dirs) as usize],
            calls: [Blocked::All, Blocked::Writes, Blocked::Syncs][self.random.below(3) as usize],
            after_calls: self.random.between(0, AFTER_CALLS_MAX),
        };
        self.node(at, |node| node.injector.hang(hang));
    }

    pub(super) async fn end_stalled_process(&mut self, at: usize) {
        if !self.node(at, |node| node.is_up && node.injector.blocked_at().is_some()) {
            return;
        }
        if self.features.has(Feature::Kills) && self.random.one_in(2) {
            count("kills during a hang", 1);
            self.crash_briefly(at).await;
        } else if self.features.has(Feature::CleanStops) {
            count("shutdowns during a hang", 1);
            self.leave(at);
        }
    }

    pub(super) async fn lose_power_everywhere(&mut self) {
        if !self.may_lack_synced_data {
            occur(Feature::SyncedWrites, "losses of power on all nodes");
            self.lose_power_during_hang(&Vec::from_iter(0..self.count())).await;
        }
    }

    /// Most disks first hang at a random call. The power then fails inside that call, and a response that did not wait for the
    /// call has time to reach its client.
    pub(crate) async fn lose_power_during_hang(&mut self, nodes: &[usize]) {
        for at in nodes.iter().copied() {
            if !self.random.one_in(4) {
                self.hang(at);
            }
        }
        sleep(Duration::from_millis(self.random.between(1, 300))).await;
        self.handle_exited_processes().await;
        for at in nodes.iter().copied() {
            if self.node(at, |node| node.is_up && node.injector.blocked_at().is_some()) {
                count("losses of power inside a disk call", 1);
            }
            let survival = self.survival();
            self.power_off(at, survival).await;
            self.node(at, |node| node.injector.end_delays());
            self.later(1, 1_000, Undo::Start(at));
        }
    }

    /// Returns whether a fault may destroy synced data on one node now. If so, records that such data may be missing.
    pub(super) fn permit_data_loss(&mut self) -> bool {
        let is_healthy = Self::tolerates_data_loss(&self.nodes.borrow());
        self.may_lack_synced_data |= is_healthy;
        is_healthy
    }

    pub(crate) fn tolerates_data_loss(nodes: &[Node]) -> bool {
        // A voter with a slow disk can have a current metadata image while its metadata log is behind.
        !nodes.iter().any(|node| node.injector.was_delayed_within(CATCH_UP_TIME)) && checks::is_healthy(nodes)
    }
}
