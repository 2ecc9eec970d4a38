//! Faults of disks that stay attached to their nodes.
//!
//! | fault | allowed | ends |
//! |---|---|---|
//! | one call fails with ENOSPC or EMFILE | at any time | at once; the broker must recover without a restart |
//! | the disk is full | at any time | after a while; the broker must recover without a restart |
//! | a new disk has no space for `meta.properties` | at any time | with a restart |
//! | one call, or every call of one kind, fails with EIO | while all replicas are in sync | with a restart |
//! | a byte of a log changes while its broker is down | while all replicas are in sync | with log recovery or a repair |
//! | a file of a log is damaged on two of three replicas | while all replicas are in sync | with a repair |
//! | a checkpoint file or a file of the metadata log is damaged | while all replicas are in sync | with a repair or a restart |

use std::path::Path;

use libc::{EIO, EMFILE, ENOSPC};
use milena_core::metadata::topic_name::CLUSTER_METADATA;

use super::{Faults, Undo};
use crate::counters::count;
use crate::disk::{Call, DATA, Full, damage_file, damage_in, damage_recent_file, damage_record};
use crate::features::Feature;
use crate::node::LogDamage;

impl Faults {
    /// Starts some of the faults that the storage workload adds to the others.
    pub(super) async fn begin_storage_fault(&mut self) {
        let at = self.random.below(self.count() as u64) as usize;
        match self.random.below(17) {
            0..=7 if self.features.has(Feature::FailedCalls) => self.fail_one_call(at),
            8 | 9 => self.fill(at),
            10 | 11 if self.features.has(Feature::Damage) => self.damage(at).await,
            12 | 13 if self.features.has(Feature::Damage) => self.damage_replicas(),
            14 if self.random.one_in(2) => self.leave(at),
            15 | 16 => self.lose_power(at).await,
            _ => {}
        }
        match self.random.below(9) {
            0 if self.features.has(Feature::Stalls) => self.stall(at),
            1 if self.features.has(Feature::SyncedWrites) => self.lose_power_everywhere().await,
            2 if self.features.has(Feature::Damage) => self.damage_metadata().await,
            _ => {}
        }
    }

    fn fail_one_call(&mut self, at: usize) {
        let errno = match self.random.below(7) {
            0 if self.permit_data_loss() => EIO,
            0..=3 => EMFILE,
            _ => ENOSPC,
        };
        self.node(at, |node| node.injector.fail_once(errno));
        if errno == EIO {
            self.later(1_000, 2_000, Undo::RestartAfterEio(at));
        }
    }

    pub(super) fn fill(&mut self, at: usize) {
        if !self.features.has(Feature::FullDisk) {
            return;
        }
        count("full disks", 1);
        let parts = [Full::Everything, Full::Partitions, Full::FirstDisk, Full::SecondDisk];
        let choices = if self.node(at, |node| node.shape.has_second_disk) { 4 } else { 3 };
        let full = parts[self.random.below(choices) as usize];
        self.node(at, |node| node.injector.fill(full));
        self.later(50, 4_000, Undo::RepairDisk(at));
    }

    /// Fails a disk with EIO. Its contents are then uncertain, as after a power loss, and its directory is offline until the next
    /// start.
    pub(super) fn fail_disk(&mut self, at: usize) {
        if !self.permit_data_loss() {
            return;
        }
        count("failing disks", 1);
        let call =
            *self.random.pick(&[Call::Write, Call::Sync, Call::Rename, Call::Open]).unwrap_or(&Call::Write);
        self.node(at, |node| node.injector.break_calls(call));
        self.later(50, 3_000, Undo::RepairDisk(at));
        self.later(3_000, 6_000, Undo::RestartAfterEio(at));
    }

    pub(super) async fn restart_after_eio(&mut self, at: usize) {
        self.node(at, |node| node.injector.clear_faults());
        if self.node(at, |node| node.injector.had_eio()) {
            self.bounce(at).await;
        }
    }

    /// Damages two replicas of a storage topic, or one of the group coordinator's log, while their brokers run.
    pub(crate) fn damage_replicas(&mut self) {
        let Some(topic) = self.random.pick(&self.workload.topics).map(|it| it.name.clone()) else { return };
        if !self.permit_data_loss() {
            return;
        }
        let (nodes, is_coordinator) = (self.nodes.borrow(), self.random.one_in(8));
        let (topic, wanted) = if is_coordinator { ("__consumer_offsets", 1) } else { (&*topic, 2) };
        let mut damaged = 0;
        for node in nodes.iter().cycle().skip(self.random.below(8) as usize).take(nodes.len()) {
            let inflicted = match is_coordinator {
                _ if damaged == wanted => break,
                true => damage_record(&node.disk, topic, &mut self.random),
                false if damaged == 0 && self.random.one_in(4) => {
                    damage_recent_file(&node.disk, topic, &mut self.random)
                }
                false => damage_file(&node.disk, topic, damaged > 0, &mut self.random),
            };
            if inflicted.is_some() {
                tracing::info!(node = node.id, topic, "simulation: log is damaged");
                node.damage.replace(LogDamage::inflicted(topic));
                damaged += 1;
            }
        }
        count("logs damaged on two replicas", u64::from(damaged == 2));
    }

    /// Damages a checkpoint file or the metadata log of one node. Half of the nodes are killed before they can find that.
    pub(crate) async fn damage_metadata(&mut self) {
        if !self.permit_data_loss() {
            return;
        }
        let at = self.random.below(self.count() as u64) as usize;
        let (disk, shape) = self.node(at, |node| (node.disk.clone(), node.shape.clone()));
        // As for a lost disk, the voters must not change.
        if shape.voters < 3 || shape.is_changing || self.random.one_in(4) {
            count("damaged checkpoint files", 1);
            damage_in(&disk, Path::new(DATA), |name| name.ends_with("-checkpoint"), &mut self.random);
        } else {
            count("damaged metadata logs", 1);
            let end = *self.random.pick(&["", ".log", ".checkpoint"]).unwrap_or(&"");
            damage_in(
                &disk,
                &Path::new(DATA).join(format!("{CLUSTER_METADATA}-0")),
                |name| name.ends_with(end),
                &mut self.random,
            );
        }
        self.node(at, |node| node.damage.replace(LogDamage::inflicted(CLUSTER_METADATA)));
        if self.random.one_in(2) {
            self.crash_briefly(at).await;
        }
    }

    /// Stops or kills a broker and damages one of its logs before it restarts. Often the other brokers are stopped too, so that
    /// the damaged replica can be the first to return.
    pub(crate) async fn damage(&mut self, at: usize) {
        let Some(topic) = self.random.pick(&self.workload.topics).map(|topic| topic.name.clone()) else {
            return;
        };
        if !self.permit_data_loss() {
            return;
        }
        let seed = self.random.draw();
        self.node(at, |node| *node.damage.get_mut() = LogDamage::Planned { topic, seed });
        let stops_all = self.random.one_in(2);
        for node in (0..self.count()).filter(|node| stops_all || *node == at) {
            let is_clean = self.features.has(Feature::CleanStops)
                && (self.random.one_in(3) || !self.features.has(Feature::Kills));
            if is_clean { self.leave(node) } else { self.crash_briefly(node).await }
        }
    }
}
