//! Disks that are lost, one at a time and only while all replicas are in sync: what is lost is then elsewhere.
//!
//! | what happens to a killed node | its next start finds |
//! |---|---|
//! | the disk was replaced | an empty second disk, or no metadata log either |
//! | somebody removed the logs | everything but the folders of partitions |
//! | the disk is not mounted | an empty folder, and some time later the disk as it was before |
//! | a backup or a snapshot was put back | one of the disks as it was some time ago, in other files or in the same |
//!
//! Sometimes all other processes are killed, too.

use std::path::Path;

use super::{Faults, Undo};
use crate::checks;
use crate::counters::count;
use crate::disk::{DATA, SECOND, remove_logs};

impl Faults {
    pub(super) async fn lose_disk(&mut self, at: usize) {
        let is_free = self.nodes.borrow().iter().all(|node| node.kept.is_none());
        if !is_free || !checks::is_whole(&self.nodes.borrow()) {
            return;
        }
        let shape = self.node(at, |node| node.shape.clone());
        let way = self.random.below(if shape.has_second_disk { 8 } else { 3 });
        // The only log of the metadata is not to be lost, and who votes is known where that never changes.
        if [0, 7].contains(&way) && (shape.voters < 3 || shape.is_changing) {
            return;
        }
        let second = Path::new(SECOND);
        if way >= 6 {
            // The backup is made now.
            let folder = if way == 7 { DATA } else { SECOND };
            let mut kept = self.node(at, |node| node.disk.volume(Path::new(folder)));
            match self.random.one_in(2) {
                true => count("snapshots of disks", 1),
                false => kept = kept.copied(),
            }
            self.node(at, |node| node.kept = Some((folder, kept)));
            return self.later(500, 5_000, Undo::Remount(at));
        }
        self.kill(at).await;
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
                node.kept = Some((SECOND, node.disk.volume(second)));
                node.disk.mount(second, None);
            }
        });
        if way == 5 {
            self.later(3_000, 9_000, Undo::Remount(at));
        }
        self.end_loss(at).await;
    }

    /// Puts a disk of a node back as it was kept, once nothing depends on what is there now.
    pub(super) async fn remount(&mut self, at: usize) {
        if !checks::is_whole(&self.nodes.borrow()) {
            return self.later(500, 1_000, Undo::Remount(at));
        }
        count("disks that came back as they were", 1);
        self.kill(at).await;
        self.node(at, |node| {
            if let Some((folder, kept)) = node.kept.take() {
                node.disk.mount(Path::new(folder), Some(&kept));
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
