//! Background maintenance of logs: flushing finished segments, checkpoints, retention and compaction.

use std::sync::Arc;
use std::time::Duration;

use milena_core::config::broker::{coordinators, log, server};
use milena_storage::StorageError;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::Partitions;
use crate::runtime::task;

/// Interval at which one scan checks all logs for segments to flush and deleted files to remove. This scan is most of an idle
/// broker's work. The interval is also the resolution of `flush.ms` and `file.delete.delay.ms`.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);

/// Writes one of the checkpoint files.
type Write = fn(&Partitions) -> Result<(), StorageError>;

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
        self.every("log flush", SCAN_INTERVAL, tasks, stop, Self::flush_and_sweep);
        self.every("offline replicas", RESUME_INTERVAL, tasks, stop, Self::report_failures);
        self.every("log recovery", RESUME_INTERVAL, tasks, stop, Self::reopen_logs);
        let checkpoints: [(Duration, Write); 3] = [
            (recovery_points, Self::write_recovery_points),
            (start_offsets, Self::write_start_offsets),
            (high_watermarks, Self::write_high_watermarks),
        ];
        for (interval, write) in checkpoints {
            // A failed write is retried after the next interval.
            self.every("checkpoints", interval, tasks, stop, move |partitions| drop(write(partitions)));
        }
        self.every("retention", retention, tasks, stop, Self::clean);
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
        for partition in self.all() {
            partition.expire_producers(silence_ms_max);
        }
    }

    pub(super) fn flush_and_sweep(&self) {
        self.sweep_logs();
        for partition in self.all() {
            // Ignore errors: if the log is still open, the next scan retries the failed step.
            partition.flush_if_old().ok();
            partition.sweep().ok();
        }
    }

    pub(super) fn clean(&self) {
        for partition in self.all() {
            if let Ok(segments @ 1..) = partition.clean() {
                let start = partition.log_start_offset().0;
                tracing::info!(topic = %partition.topic, partition = partition.index.0, segments, start, "deleted old segments");
            }
        }
    }
}

pub(super) fn millis(value: i64) -> Duration {
    Duration::from_millis(u64::try_from(value).unwrap_or(1).max(1))
}
