//! Reports the replicas of a stalled directory to the controller. Takes no lock that is held during disk calls.
//!
//! | directory | a replica is [`CLOSED`] if |
//! |---|---|
//! | stalled | another replica can lead, or it is already [`CLOSED`] |
//! | unstable after a stall | it is already [`CLOSED`], another replica leads, and the ISR has `min.insync.replicas` without it |
//!
//! The table is evaluated when the status of the directory changes, and by [`Partitions::apply`] when the metadata changes.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_core::metadata::directory::CLOSED;
use milena_core::metadata::{MetadataImage, PartitionImage};
use tokio_util::sync::CancellationToken;

use super::{HostedPartitions, Inner, LogDir, Partitions};
use crate::replica::partition::Partition;
use crate::rpc::update_queue::Key;
use crate::runtime::task;

impl Partitions {
    /// Starts a task for each directory. They run until `stop` is cancelled. `committed` returns the quorum's committed image.
    pub(crate) fn watch_stalls(
        &self,
        committed: impl Fn() -> Arc<MetadataImage> + Clone + Send + 'static,
        stop: &CancellationToken,
    ) {
        self.0.watches_stalls.store(true, Ordering::Release);
        for dir in self.dirs() {
            let (watch, stop) = (self.clone().watch_dir(dir.clone(), committed.clone()), stop.clone());
            task::spawn_essential("stalled log directory", async move {
                stop.run_until_cancelled(watch).await;
            });
        }
    }

    async fn watch_dir(
        self,
        dir: Arc<LogDir>,
        committed: impl Fn() -> Arc<MetadataImage> + Clone + Send + 'static,
    ) {
        let (mut statuses, mut reported) = (dir.io.watch(), (0, false, false));
        statuses.mark_changed();
        while statuses.changed().await.is_ok() {
            let status = *statuses.borrow_and_update();
            let current = (dir.io.stall_count(), status.is_stalled, status.is_unstable);
            if std::mem::replace(&mut reported, current) == current {
                continue;
            }
            if status.is_stalled {
                self.0.job(&dir).on_stall();
            }
            for leads in [true, false] {
                let (inner, dir, committed) = (self.0.clone(), dir.clone(), committed.clone());
                let report = move || {
                    let _changes = inner.changes.lock();
                    let is_selected = |it: &PartitionImage| (it.leader == inner.node_id) == leads;
                    inner.report_replicas_in(&dir, &inner.hosted.load_full(), &committed(), is_selected);
                };
                task::spawn_blocking(task::report_panic("stalled log directory", report)).await.ok();
                if leads {
                    self.0.assignments.await_short_queue().await;
                }
            }
        }
    }
}

impl Inner {
    /// Reports the selected replicas of `dir` where `image` has another value. The caller must hold the registry's lock.
    pub(super) fn report_replicas_in(
        &self,
        dir: &LogDir,
        hosted: &HostedPartitions,
        image: &MetadataImage,
        is_selected: impl Fn(&PartitionImage) -> bool,
    ) {
        debug_assert!(self.changes.is_locked(), "the caller holds the registry's lock");
        let selected = |id: Key| self.assignment(image, &id).map(|(_, it)| it).filter(|it| is_selected(it));
        for partition in hosted.partitions().filter(|it| it.is_in(dir)) {
            let id = partition.id();
            if let Some(assigned) = selected(id) {
                self.assignments.cancel(&id, CLOSED);
                self.report_assigned(image, partition, assigned);
            }
        }
        for id in self.job(dir).with_updates(|updates| updates.created.clone()) {
            if let Some(assigned) = selected(id) {
                self.report_uncreated(dir, image, id, assigned);
            }
        }
    }

    /// Reports a replica as [`CLOSED`] if the creation of its log waits for a stalled directory.
    pub(super) fn report_uncreated(
        &self,
        dir: &LogDir,
        image: &MetadataImage,
        id: Key,
        assigned: &PartitionImage,
    ) {
        if dir.io.is_stalled() && !self.is_closed(assigned) && self.can_another_lead(image, assigned) {
            self.assignments.submit(id, CLOSED);
        }
    }

    pub(super) fn is_closed_by_stall(
        &self,
        image: &MetadataImage,
        partition: &Partition,
        assigned: &PartitionImage,
    ) -> bool {
        let dir = partition.dir();
        if dir.io.is_stalled() {
            return self.is_closed(assigned) || self.can_another_lead(image, assigned);
        }
        self.is_closed(assigned)
            && dir.io.status().is_unstable
            && self.can_another_lead(image, assigned)
            && assigned.isr.len() >= partition.min_insync_replicas()
    }

    pub(super) fn is_closed(&self, assigned: &PartitionImage) -> bool {
        assigned.directory(self.node_id) == Some(CLOSED)
    }
}

/// Runs `work`, which uses both directories, on a blocking thread. Returns `None` if it panics, or if one of the directories is
/// stalled or stalls first. Started work continues after the stall.
pub(super) async fn run_unless_stalled<T: Send + 'static>(
    name: &'static str,
    dirs: [Arc<LogDir>; 2],
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    if dirs.iter().any(|dir| dir.io.is_stalled()) {
        return None;
    }
    let done = task::spawn_blocking(task::report_panic(name, work));
    dirs[0].io.unless_stalled(dirs[1].io.unless_stalled(done)).await.ok()?.ok()?.ok()
}

/// Reports each stall of `dir` to the watchers of its partitions. Runs until the future is dropped.
pub(crate) async fn wake_fetches_on_stalls(partitions: Partitions, dir: Arc<LogDir>) {
    let mut status = dir.io.watch();
    while status.changed().await.is_ok() {
        if dir.io.is_stalled() {
            let (partitions, dir) = (partitions.clone(), dir.clone());
            let report = move || {
                partitions.all().iter().filter(|it| it.is_in(&dir)).for_each(|it| it.report_unreadable())
            };
            task::spawn_blocking(task::report_panic("stalled fetches", report)).await.ok();
        }
    }
}
