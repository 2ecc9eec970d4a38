//! The log cleaner: `log.cleaner.threads` threads, each of which repeatedly compacts the dirtiest log.
//!
//! A log that cannot be cleaned is skipped until it is reopened, or its disk has more space. The end offset of each cleaning is
//! stored in `cleaner-offset-checkpoint`. A crash before that write repeats the cleaning, which is harmless.

use std::sync::Arc;
use std::time::{Duration, Instant};

use milena_core::config::broker::log;
use milena_core::partition::{CleaningPlan, dirtiest};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::stalls::run_unless_stalled;
use super::{LogDir, Partitions, maintain::millis};
use crate::memory::Budget;
use crate::replica::log_dir::{Failure, File, Work};
use crate::replica::partition::{CleanerGuard, CleaningLimits, CompactionStats, Partition};
use crate::runtime::clock::now;
use crate::runtime::task;

/// Maximum length of one throttle sleep. After each sleep, the cleaner checks whether it must stop.
const SLEEP_MAX: Duration = Duration::from_millis(100);

impl Partitions {
    /// Starts the cleaner threads. They run until `stop` is cancelled.
    pub(super) fn compact_in_background(&self, tasks: &TaskTracker, stop: &CancellationToken) {
        if !self.0.properties.boolean(&log::LOG_CLEANER_ENABLE) {
            return;
        }
        let threads = self.0.live.current().int(&log::LOG_CLEANER_THREADS).max(0).unsigned_abs();
        for _ in 0..threads {
            let (partitions, tracker, stop) = (self.clone(), tasks.clone(), stop.clone());
            let clean = async move {
                while !stop.is_cancelled() {
                    if partitions.compact_next(threads, &tracker, &stop).await {
                        continue;
                    }
                    let pause = millis(partitions.0.live.current().long(&log::LOG_CLEANER_BACKOFF_MS));
                    tokio::select! {
                        () = stop.cancelled() => {}
                        () = tokio::time::sleep(pause) => {}
                    }
                }
            };
            task::spawn_essential("log cleaner", tasks.track_future(clean));
        }
    }

    /// Cleans the dirtiest log. Returns false if no log needs cleaning or the cleaning failed, so that the caller pauses.
    async fn compact_next(&self, threads: u32, tasks: &TaskTracker, stop: &CancellationToken) -> bool {
        let mut candidates = Vec::new();
        for dir in self.dirs() {
            let (worker, searched) = (self.clone(), dir.clone());
            candidates.extend(dir.io.read(move || worker.dirtiest_in(&searched)).await.ok().flatten());
        }
        let Some((partition, plan)) = dirtiest(candidates) else { return false };
        let (worker, stop, token, dir) = (self.clone(), stop.clone(), tasks.token(), partition.dir());
        let clean = move || {
            let _running = token;
            worker.compact(&partition, &plan, threads, &stop)
        };
        run_unless_stalled("log cleaner", [dir.clone(), dir], clean).await.unwrap_or(false)
    }

    pub(super) fn dirtiest_in(&self, dir: &LogDir) -> Option<(Arc<Partition>, CleaningPlan)> {
        dir.health.check_write().ok()?;
        dirtiest(self.0.due(dir, Work::Compact).into_iter().filter_map(planned))
    }

    /// Returns false if the cleaning failed. Blocks.
    pub(super) fn compact(
        &self,
        partition: &Partition,
        plan: &CleaningPlan,
        threads: u32,
        stop: &CancellationToken,
    ) -> bool {
        // Another cleaner thread may have locked this partition first.
        let Some(_cleaner_guard) = CleanerGuard::try_new(partition) else { return true };
        let properties = self.0.live.current();
        let bytes_max = Budget::cleaner(&properties) / threads.max(1) as usize;
        let _reserved = self.0.metrics.cleaner.reserved_bytes.add(bytes_max);
        let limits = CleaningLimits {
            bytes_max: bytes_max as u64,
            load_factor: properties.real(&log::LOG_CLEANER_IO_BUFFER_LOAD_FACTOR),
            keeps_tombstones: self.assignment(partition).is_none_or(|it| it.isr.len() < it.replicas.len()),
        };
        let bytes_per_second =
            properties.real(&log::LOG_CLEANER_IO_MAX_BYTES_PER_SECOND) / f64::from(threads.max(1));
        let mut throttle = Throttle { started: Instant::now(), bytes: 0.0, bytes_per_second };
        let started = Instant::now();
        let prepared = partition.flush();
        let prepared = prepared.and_then(|()| {
            self.write_checkpoint_for(partition, File::RecoveryPoints).map_err(|_| Failure::Undone)
        });
        let done = prepared.and_then(|()| {
            partition.cleaner().compact(plan, limits, &mut |bytes| throttle.spend(bytes, stop))
        });
        partition.mark_changed();
        self.conclude(partition, plan, done, started.elapsed())
    }

    fn conclude(
        &self,
        partition: &Partition,
        plan: &CleaningPlan,
        done: Result<Option<CompactionStats>, Failure>,
        elapsed: Duration,
    ) -> bool {
        let (topic, index, from) = (partition.topic(), partition.index().0, plan.dirty.start.0);
        match done {
            Ok(Some(done)) if done.end > plan.dirty.start => {
                let CompactionStats { end, keys, bytes_before, bytes_after } = done;
                self.0.metrics.cleaner.cleaned(bytes_before, bytes_after, elapsed);
                let elapsed_ms = elapsed.as_millis();
                tracing::info!(%topic, partition = index, from, to = end.0, keys, bytes_before, bytes_after, elapsed_ms, "log compacted");
                // Ignore a failed write: with an outdated cleaner offset, the broker only repeats this cleaning after a restart.
                self.write_checkpoint_for(partition, File::CleanerOffsets).ok();
            }
            Ok(Some(_)) => {
                partition.cleaner().mark_uncleanable();
                tracing::error!(%topic, partition = index, from, "disabling compaction of this log: log.cleaner.dedupe.buffer.size is too small for the keys of one batch");
            }
            Ok(None) => {}
            Err(Failure::Undone | Failure::Closed) => return false,
        }
        true
    }
}

/// Returns the partition with its cleaning plan, if it needs cleaning.
fn planned(partition: Arc<Partition>) -> Option<(Arc<Partition>, CleaningPlan)> {
    partition.cleaner().plan(now()).ok()?.map(|plan| (partition, plan))
}

/// Enforces `log.cleaner.io.max.bytes.per.second`.
struct Throttle {
    started: Instant,
    bytes: f64,
    bytes_per_second: f64,
}

impl Throttle {
    /// Waits until `bytes` may be read. Returns false if `stop` is cancelled.
    fn spend(&mut self, bytes: u64, stop: &CancellationToken) -> bool {
        self.bytes += bytes as f64;
        let due = Duration::try_from_secs_f64(self.bytes / self.bytes_per_second).unwrap_or(Duration::MAX);
        while !stop.is_cancelled() {
            let ahead = due.saturating_sub(self.started.elapsed());
            if ahead.is_zero() {
                return true;
            }
            std::thread::sleep(ahead.min(SLEEP_MAX));
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttled_cleaning_takes_its_time_and_stops_at_once() {
        let (started, stop) = (Instant::now(), CancellationToken::new());
        let mut throttle = Throttle { started, bytes: 0.0, bytes_per_second: 100_000.0 };
        assert!((0..10).all(|_| throttle.spend(1_000, &stop)));
        assert!(started.elapsed() >= Duration::from_millis(100));
        stop.cancel();
        assert!(!throttle.spend(u64::MAX, &stop));
        let mut unbounded = Throttle { started, bytes: 0.0, bytes_per_second: f64::MAX };
        assert!(unbounded.spend(u64::MAX, &CancellationToken::new()));
    }
}
