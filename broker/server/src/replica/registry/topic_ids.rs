//! Makes the topic ids of many new logs durable with one sync of the file system.
//!
//! This only saves time. A log that gets its first record earlier syncs its own topic id.

use std::sync::{Arc, Weak};

use super::{Inner, LogDir, Partitions};
use crate::replica::partition::Partition;
use crate::runtime::turn::with_yields;

/// Fewer new logs do not justify the sync, which also writes the records of all other logs. Tests have few logs.
const NEW_LOGS_MIN: usize = match (cfg!(test), cfg!(feature = "simulation")) {
    (true, _) => 1,
    (false, true) => 4,
    (false, false) => 256,
};
/// Maximum number of logs that wait for the next sync.
const NEW_LOGS_MAX: usize = 100_000;

impl Inner {
    /// Call this after the topic id was written.
    pub(super) fn add_new_log(&self, dir: &LogDir, partition: &Arc<Partition>) {
        let mut logs = self.job(dir).new_logs.lock();
        if logs.len() < NEW_LOGS_MAX {
            logs.push(Arc::downgrade(partition));
        }
    }
}

impl Partitions {
    /// Blocks, also for other directories, because they can share the file system.
    pub(super) fn sync_topic_ids_in(&self, dir: &LogDir) {
        let logs = std::mem::take(&mut *self.0.job(dir).new_logs.lock());
        let has_failed = || self.0.disk_sync_error.get().is_some();
        if logs.len() < NEW_LOGS_MIN || !dir.is_online() || has_failed() {
            return;
        }
        match self.0.sync_disk_of(dir) {
            Ok(()) => {
                // A concurrent sync may have received the error for these files.
                self.0.dirs.online().for_each(|dir| drop(dir.disk_sync.lock()));
                if !has_failed() {
                    with_yields(logs.iter())
                        .filter_map(Weak::upgrade)
                        .for_each(|it| it.mark_topic_id_durable());
                }
            }
            Err(error) if error.is_out_of_files() => {}
            // The error can belong to another program's file. If it belongs to a log, the sync of that log fails its directory.
            Err(error) => {
                tracing::warn!(
                    %error,
                    "a write to the file system has failed; syncing each log separately; the next shutdown will be unclean"
                );
                self.scan(|partition| {
                    if partition.log().durable_end() < partition.log_end_offset() {
                        partition.flush().ok();
                    }
                });
            }
        }
    }
}
