//! The loss of a whole cluster, and faults just before it and in the first moments of a restore.

use std::time::Duration;

use milena_storage::Survival;
use tokio::time::Instant;

use super::{Faults, LATENCY_MS};
use crate::counters::count;
use crate::features::Feature;

/// The longest pauses before a fault, in milliseconds: for the steps on disk, for the bucket, and for an election.
const PAUSES_MS: [u64; 4] = [20, 200, 800, 2_000];

impl Faults {
    /// Disconnects all nodes from each other, and returns after `length_ms`. The requests of clients are delayed as long.
    pub(crate) async fn suspend_network(&mut self, length_ms: u64) {
        count("suspended networks", 1);
        milena_sim_runtime::set_latency_ms(length_ms, length_ms);
        let hosts: Vec<_> = self.nodes.borrow().iter().map(|node| node.host).collect();
        let pairs = hosts.iter().flat_map(|from| hosts.iter().map(move |to| (*from, *to)));
        let links: Vec<_> = pairs.filter(|(from, to)| from != to).collect();
        links.iter().for_each(|(from, to)| milena_sim_runtime::cut(*from, *to));
        self.undo_until(Instant::now() + Duration::from_millis(length_ms)).await;
        milena_sim_runtime::set_latency_ms(LATENCY_MS.0, LATENCY_MS.1);
        links.iter().for_each(|(from, to)| milena_sim_runtime::heal(*from, *to));
    }

    /// Powers all nodes off for the rest of the run.
    pub(crate) async fn destroy(&mut self) {
        self.undo.clear();
        milena_sim_runtime::set_latency_ms(LATENCY_MS.0, LATENCY_MS.1);
        for at in 0..self.count() {
            self.power_off(at, Survival::None).await;
        }
    }

    /// Injects up to three crashes or disk faults in quick succession, and ends them.
    pub(crate) async fn interrupt_start(&mut self) {
        self.pause_briefly().await;
        for _ in 0..self.random.below(4) {
            if self.features.has(Feature::Kills) && !self.random.one_in(3) {
                count("crashes during a restore", 1);
                let at = self.random.below(self.count() as u64) as usize;
                self.crash_briefly(at).await;
            } else {
                self.begin_storage_fault().await;
            }
            self.pause_briefly().await;
        }
        self.heal().await;
    }

    async fn pause_briefly(&mut self) {
        let longest_ms = PAUSES_MS[self.random.below(PAUSES_MS.len() as u64) as usize];
        let until = Instant::now() + Duration::from_millis(self.random.below(longest_ms));
        self.undo_until(until).await;
    }
}
