//! Background maintenance of logs: flushing finished segments, checkpoints, retention and compaction.
//!
//! Each directory has its own tasks, and each task uses at most one thread. A stalled directory therefore blocks only its own,
//! and the optional sync of topic ids.

use std::sync::Arc;
use std::time::Duration;

use milena_core::config::broker::{coordinators, log, server};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::{Inner, LogDir, NewStart, Partitions};
use crate::replica::log_dir::{File, Logs, Work};
use crate::replica::partition::{Partition, Trim};
use crate::runtime::clock::now;
use crate::runtime::task;
use crate::runtime::turn::with_yields;

/// Interval at which segments are flushed and deleted files are removed. It is the resolution of `flush.ms` and
/// `file.delete.delay.ms`.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);

/// The periodic work of one directory.
type DirTask = fn(&Partitions, &Arc<LogDir>);

/// How often full log directories are probed, and offline replicas are reported and opened again.
const RESUME_INTERVAL: Duration = Duration::from_secs(1);

impl Partitions {
    /// Starts the background tasks. They run until `stop` is cancelled.
    pub(crate) fn maintain(&self, tasks: &TaskTracker, stop: &CancellationToken) {
        let properties = &self.0.properties;
        let retention = millis(properties.long(&log::LOG_RETENTION_CHECK_INTERVAL_MS));
        let interval = |key| millis(properties.int(key).into());
        let recovery_points = interval(&log::LOG_FLUSH_OFFSET_CHECKPOINT_INTERVAL_MS);
        let start_offsets = interval(&log::LOG_FLUSH_START_OFFSET_CHECKPOINT_INTERVAL_MS);
        let high_watermarks = millis(properties.long(&server::REPLICA_HIGH_WATERMARK_CHECKPOINT_INTERVAL_MS));
        // A failed checkpoint write is retried after the next interval.
        let dir_tasks: [(&str, Duration, DirTask); 10] = [
            ("log flush", SCAN_INTERVAL, |it, dir| it.flush_and_sweep_in(dir)),
            ("topic ids", SCAN_INTERVAL, |it, dir| it.sync_topic_ids_in(dir)),
            ("offline replicas", RESUME_INTERVAL, Self::report_failures_in),
            ("log recovery", RESUME_INTERVAL, Self::reopen_logs_in),
            ("checkpoints", recovery_points, |it, dir| _ = it.checkpoint_in(dir, File::RecoveryPoints)),
            ("checkpoints", start_offsets, |it, dir| _ = it.checkpoint_in(dir, File::StartOffsets)),
            ("checkpoints", high_watermarks, |it, dir| _ = it.checkpoint_in(dir, File::HighWatermarks)),
            ("checkpoints", recovery_points, |it, dir| _ = it.checkpoint_in(dir, File::CleanerOffsets)),
            ("retention", retention, |it, dir| it.clean_in(dir)),
            ("disk space", SCAN_INTERVAL, |it, dir| it.free_space_in(dir)),
        ];
        for (name, interval, work) in dir_tasks {
            for dir in self.dirs() {
                let dir = dir.clone();
                self.every(name, interval, tasks, stop, move |partitions| work(partitions, &dir));
            }
        }
        let expiry = millis(properties.int(&coordinators::PRODUCER_ID_EXPIRATION_CHECK_INTERVAL_MS).into());
        self.every("producer expiry", expiry, tasks, stop, Self::expire_producers);
        self.compact_in_background(tasks, stop);
        self.move_in_background(tasks, stop);
    }

    /// Runs `work` periodically. A panic aborts only the current call of `work`.
    fn every(
        &self,
        name: &'static str,
        interval: Duration,
        tasks: &TaskTracker,
        stop: &CancellationToken,
        work: impl Fn(&Self) + Send + Sync + 'static,
    ) {
        let (partitions, stop) = (self.clone(), stop.clone());
        let mut ticks = tokio::time::interval_at(tokio::time::Instant::now() + interval, interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let work = Arc::new(work);
        let repeat = async move {
            loop {
                tokio::select! {
                    () = stop.cancelled() => return,
                    _ = ticks.tick() => {}
                }
                let (work, partitions) = (work.clone(), partitions.clone());
                task::spawn_blocking(task::report_panic(name, move || work(&partitions))).await.ok();
            }
        };
        task::spawn_essential(name, tasks.track_future(repeat));
    }

    /// Removes the producers that have been idle for `producer.id.expiration.ms`.
    fn expire_producers(&self) {
        let silence_ms_max = i64::from(self.0.live.current().int(&coordinators::PRODUCER_ID_EXPIRATION_MS));
        self.scan(|partition| partition.expire_producers(silence_ms_max));
    }

    pub(super) fn flush_and_sweep_in(&self, dir: &LogDir) {
        self.sweep_logs_in(dir);
        for partition in self.0.due(dir, Work::FlushAndSweep) {
            // Ignore errors: if the log is still open, the next scan retries the failed step.
            partition.flush_if_old().ok();
            partition.sweep().ok();
        }
    }

    /// Measures the disk, and applies the retention limits that were lowered.
    pub(super) fn free_space_in(&self, dir: &LogDir) {
        let space = self.0.disk.space(&dir.path).ok().filter(|it| it.total_bytes > 0);
        let change = space.map(|space| dir.usage.lock().measure(space)).unwrap_or_default();
        if space.is_some() && dir.usage.lock().is_count_due(now()) {
            let mut logs = Logs::default();
            self.scan(|it| {
                logs.count += 1;
                logs.bytes += if it.is_in(dir) { it.size_bytes() } else { 0 };
            });
            dir.usage.lock().count(now(), logs);
        }
        if change.has_filled || change.has_become_short {
            self.scan(|partition| {
                if change.has_filled && partition.is_in(dir) {
                    // The partition has handled a failure.
                    _ = Trim(partition).roll_if_large();
                }
                if change.has_become_short && partition.is_in(dir) {
                    Trim(partition).request();
                }
            });
        }
        self.0.due(dir, Work::Trim).iter().for_each(|partition| self.trim(partition));
    }

    pub(super) fn trim(&self, partition: &Arc<Partition>) {
        let start = |offset| Ok(NewStart { partition: partition.clone(), offset });
        Trim(partition).run(|offset| self.move_starts(vec![start(offset)]).remove(0));
    }

    pub(super) fn clean_in(&self, dir: &LogDir) {
        self.scan(|partition| {
            if partition.is_in(dir) {
                // The partition has handled the failure.
                partition.clean().ok();
            }
        });
    }
}

pub(super) fn millis(value: i64) -> Duration {
    Duration::from_millis(u64::try_from(value).unwrap_or(1).max(1))
}

impl Inner {
    /// Returns the partitions of `dir` that need `work`. Can block while `dir` is stalled.
    pub(super) fn due(&self, dir: &LogDir, work: Work) -> Vec<Arc<Partition>> {
        let mut due = dir.activity.due.lock();
        let changed = std::mem::take(&mut *dir.activity.changed.lock());
        // Loaded after the list was taken, so that it has every new partition of the list.
        let hosted = self.hosted.load_full();
        for id in with_yields(changed.into_iter()) {
            let Some(partition) = hosted.get_in(dir, &id) else {
                due.iter_mut().for_each(|set| _ = set.remove(&id));
                continue;
            };
            partition.mark_unchanged();
            partition.damage().forward_report();
            for work in Work::ALL.into_iter().filter(|work| partition.needs(*work)) {
                due[work as usize].insert(id);
            }
        }
        let mut partitions = Vec::new();
        due[work as usize].retain(|id| {
            let partition = hosted.get_in(dir, id).filter(|partition| partition.needs(work));
            partitions.extend(partition.cloned());
            partition.is_some() && work != Work::StoreOffsets
        });
        partitions
    }
}
