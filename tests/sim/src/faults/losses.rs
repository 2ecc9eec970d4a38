//! Loss of disks. Only one disk is lost at a time, and only while all replicas are in sync, so other nodes still have the lost
//! data.
//!
//! | event on a killed node | state at its next start |
//! |---|---|
//! | the disk was replaced | the second disk is empty, or the metadata log is missing |
//! | the logs were removed | everything except the partition directories |
//! | the disk is not mounted | an empty directory; the disk returns unchanged some time later |
//! | a backup or a snapshot was restored | an earlier state of one disk, in new files or in the same files |
//!
//! Sometimes all other processes are killed, too.

use std::path::Path;

use super::{Faults, Undo};
use crate::counters::count;
use crate::disk::{DATA, SECOND, remove_logs};

impl Faults {
    pub(super) async fn lose_disk(&mut self, at: usize) {
        let is_free = self.nodes.borrow().iter().all(|node| node.saved_volume.is_none());
        if !is_free || !self.permit_data_loss() {
            return;
        }
        let shape = self.node(at, |node| node.shape.clone());
        let way = self.random.below(if shape.has_second_disk { 8 } else { 3 });
        // Lose a metadata log only if there are at least three voters and the voter set never changes.
        if [0, 7].contains(&way) && (shape.voters < 3 || shape.is_changing) {
            return;
        }
        let second = Path::new(SECOND);
        if way >= 6 {
            // The backup is made now.
            let dir = if way == 7 { DATA } else { SECOND };
            let mut saved = self.node(at, |node| node.disk.volume(Path::new(dir)));
            match self.random.one_in(2) {
                true => count("snapshots of disks", 1),
                false => saved = saved.copied(),
            }
            self.node(at, |node| node.saved_volume = Some((dir, saved)));
            return self.later(500, 5_000, Undo::Remount(at));
        }
        self.kill(at).await;
        tracing::info!(node = at + 1, way, "simulation: disk is lost");
        self.node(at, |node| match way {
            0 => {
                count("disks without a metadata log", 1);
                node.disk.mount(Path::new(DATA), None);
            }
            1 | 2 => {
                count("disks whose logs were removed", 1);
                remove_logs(&node.disk, if way == 1 { DATA } else { SECOND });
            }
            3 | 4 => {
                count("disks replaced", 1);
                node.disk.mount(second, None);
            }
            _ => {
                count("disks not mounted", 1);
                node.saved_volume = Some((SECOND, node.disk.volume(second)));
                node.disk.mount(second, None);
            }
        });
        if way == 5 {
            self.later(3_000, 9_000, Undo::Remount(at));
        }
        self.end_loss(at).await;
    }

    /// Restores the saved disk of a node, once no data exists only on its current disk.
    pub(super) async fn remount(&mut self, at: usize) {
        if !self.permit_data_loss() {
            return self.later(500, 1_000, Undo::Remount(at));
        }
        count("disks that came back as they were", 1);
        self.kill(at).await;
        self.node(at, |node| {
            if let Some((dir, saved)) = node.saved_volume.take() {
                tracing::info!(node = node.id, dir, "simulation: earlier disk is mounted");
                node.disk.mount(Path::new(dir), Some(&saved));
            }
        });
        self.end_loss(at).await;
    }

    async fn end_loss(&mut self, at: usize) {
        if self.random.one_in(3) {
            self.crash_all().await;
        }
        self.later(1, 2_000, Undo::Start(at));
    }
}
