//! The mover tasks: they copy the moving logs and replace each log with its copy. A move pauses while one of its directories is
//! stalled.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use milena_core::config::broker::server;
use milena_protocol::{Offset, Uuid};
use milena_storage::StorageError;
use milena_sync::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::replica::log_dir::{File, LogDir};
use crate::replica::partition::{Partition, Step};
use crate::replica::registry::Partitions;
use crate::replica::registry::checkpoints::store_offsets;
use crate::replica::registry::stalls::run_unless_stalled;
use crate::runtime::task;

/// How long an idle mover task sleeps.
const PAUSE: Duration = Duration::from_millis(100);

impl Partitions {
    /// Starts the mover tasks. They run until `stop` is cancelled.
    pub(in crate::replica::registry) fn move_in_background(
        &self,
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) {
        if self.dirs().len() < 2 {
            return;
        }
        let configured = self.0.properties.integer(&server::NUM_REPLICA_ALTER_LOG_DIRS_THREADS);
        let movers = configured.and_then(|count| usize::try_from(count).ok()).unwrap_or(self.dirs().len());
        for _ in 0..movers {
            task::spawn_essential(
                "log mover",
                tasks.track_future(self.clone().move_logs(tasks.clone(), stop.clone())),
            );
        }
    }

    async fn move_logs(self, tasks: TaskTracker, stop: CancellationToken) {
        while !stop.is_cancelled() {
            let mut has_more = false;
            for partition in self.0.moves.partitions() {
                let Some(target) = partition.future_dir() else { continue };
                if self.0.moves.throttle.is_exceeded() {
                    break;
                }
                let (worker, token, dirs) = (self.clone(), tasks.token(), [partition.dir(), target]);
                let advance = move || {
                    let _running = token;
                    worker.advance_move(&partition)
                };
                has_more |= run_unless_stalled("log mover", dirs, advance).await.unwrap_or(false);
            }
            if !has_more {
                stop.run_until_cancelled(tokio::time::sleep(PAUSE)).await;
            }
        }
    }

    /// Runs one step of a move. Returns true if the copy is still behind.
    pub(in crate::replica::registry) fn advance_move(&self, partition: &Partition) -> bool {
        let Some(target) = partition.future_dir().filter(|dir| dir.health.check_write().is_ok()) else {
            return false;
        };
        if partition.future().is_some_and(|it| it.is_closed()) {
            self.move_failed(partition, &target, &StorageError::Closed { path: target.path.clone() });
            return false;
        }
        let step = partition.future().map_or(Ok(Step::Idle), |it| it.copy_some(partition));
        let stepped = step.and_then(|step| match step {
            Step::Copied(bytes) => {
                self.0.moves.throttle.record(bytes);
                Ok(true)
            }
            Step::CaughtUp(bytes) => {
                self.0.moves.throttle.record(bytes);
                self.complete_move(partition, &target).map(|()| false)
            }
            Step::Idle => Ok(false),
        });
        stepped.inspect_err(|error| self.move_failed(partition, &target, error)).unwrap_or(false)
    }

    /// Reports a caught-up copy to the controller. Once the metadata shows the target directory, replaces the log with the copy.
    fn complete_move(&self, partition: &Partition, target: &LogDir) -> Result<(), StorageError> {
        if !self.is_assigned_to(partition, target) {
            return self.report_target(partition, target);
        }
        partition.future().map_or(Ok(()), |it| it.flush())?;
        let source = partition.dir();
        // The hung disk of an idle directory is not detected until the first write. That write must not be under the locks below.
        if !source.probe_disk(&*self.0.disk) || !target.probe_disk(&*self.0.disk) {
            return Ok(());
        }
        // Waiting for one directory while holding a lock of the other would spread a stall. The next step tries again.
        let locks = [&source.changes, &target.changes, &source.truncations].map(Mutex::try_lock);
        if locks.iter().any(Option::is_none) || !self.may_promote(partition, &source, target) {
            return Ok(());
        }
        // A call that hangs now blocks both directories, so both must detect it.
        let promote = || target.io.depend_on(&source.io, || self.promote(partition, target));
        if !source.io.depend_on(&target.io, promote)? {
            return Ok(());
        }
        drop(locks);
        let written = self.0.write_current(target, &File::ALL);
        written.and(source.write_checkpoints(&*self.0.disk, &[File::HighWatermarks]))
    }

    fn is_assigned_to(&self, partition: &Partition, target: &LogDir) -> bool {
        let hosted = self.0.hosted.load();
        let assignment = self.0.assignment(&hosted.image, &partition.id());
        assignment.and_then(|(_, assigned)| assigned.directory(self.0.node_id)) == Some(target.id)
    }

    fn report_target(&self, partition: &Partition, target: &LogDir) -> Result<(), StorageError> {
        let key = partition.id();
        if self.0.moves.has_reported(&key, false) {
            return Ok(());
        }
        // Sync the target directory before it is reported. Otherwise, a log that moved out of the target earlier could reappear
        // there after a power loss.
        let failed =
            |source| StorageError::Io { action: "sync directory", path: target.path.clone(), source };
        self.0.disk.sync_dir(&target.path).map_err(failed)?;
        if let Some(moving) =
            self.0.moves.moving.lock().get_mut(&key).filter(|_| is_moving_to(partition, target))
        {
            moving.is_reported = true;
            self.0.assignments.submit(key, target.id);
        }
        Ok(())
    }

    /// Neither directory may have queued updates, because the job of the source skips a log that has moved.
    fn may_promote(&self, partition: &Partition, source: &LogDir, target: &LogDir) -> bool {
        let _changes = self.0.changes.lock();
        partition.is_in(source)
            && is_moving_to(partition, target)
            && self.is_assigned_to(partition, target)
            && [source, target].iter().all(|dir| self.0.job(dir).with_updates(|updates| updates.is_empty()))
    }

    /// Returns true if the copy has replaced the log.
    fn promote(&self, partition: &Partition, target: &LogDir) -> Result<bool, StorageError> {
        debug_assert!(target.changes.is_locked(), "no log is created in the target during the rename");
        let renamed = partition.name().deleted_dir_name(Uuid::new_v4());
        // After a crash, the checkpoint lines must describe the copy and not an earlier log with the same name.
        let mut checkpoints = target.checkpoints();
        store_offsets(&mut checkpoints, &File::ALL, partition);
        checkpoints.set(File::RecoveryPoints, partition.name(), Offset::ZERO);
        drop(checkpoints);
        let written = target.write_checkpoints(&*self.0.disk, &File::ALL);
        let former = match written.and_then(|()| partition.promote(&self.0.disk, &renamed)) {
            Ok(Some(former)) => former,
            not_promoted => {
                target.checkpoints().remove(partition.name());
                return not_promoted.map(|_| false);
            }
        };
        former.checkpoints().remove(partition.name());
        former.activity.add(partition.id());
        target.activity.add(partition.id());
        self.0.moves.moving.lock().remove(&partition.id());
        former.decrement_log_count();
        self.0.pending_deletes.add(former.path.join(renamed), partition.config().file_delete_delay_ms);
        let (from, to) = (former.path.display(), target.path.display());
        tracing::info!(topic = %partition.topic(), partition = partition.index().0, %from, %to, "replica moved");
        Ok(true)
    }

    /// Handles a failed move step. A transient failure is retried in the next step; any other failure cancels the move.
    fn move_failed(&self, partition: &Partition, target: &LogDir, error: &StorageError) {
        let is_moving = is_moving_to(partition, target);
        let path = match error {
            // A copy that was cancelled during a stall can be removed before its last step ends.
            StorageError::Io { source, .. } if !is_moving && source.kind() == ErrorKind::NotFound => return,
            // The removal of deleted logs may free enough space.
            StorageError::LowSpace { .. } if self.0.pending_deletes.has_logs_in(target) => return,
            StorageError::Io { path, .. } => path.as_path(),
            _ => Path::new(""),
        };
        let dir = self.dirs().iter().find(|dir| path.starts_with(&dir.path));
        if partition.log().report(error) {
            partition.damage().forward_report();
        } else if let Some(dir) = dir {
            dir.health.report(error);
        }
        if is_moving && (!error.is_transient() || partition.future().is_some_and(|it| it.is_closed())) {
            tracing::error!(topic = %partition.topic(), partition = partition.index().0, %error, "cancelling the move to another log directory");
            self.0.while_hosted(partition, || self.0.cancel_move(partition));
        }
    }
}

fn is_moving_to(partition: &Partition, target: &LogDir) -> bool {
    partition.future_dir().is_some_and(|dir| std::ptr::eq(&*dir, target))
}
