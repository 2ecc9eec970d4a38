//! Makes the topic ids of many new logs durable with one sync of the file system.
//!
//! This only saves time. A log that gets its first record earlier syncs its own topic id.

use std::sync::{Arc, Weak};

use super::{LogDir, Partitions};
use crate::replica::partition::Partition;
use crate::runtime::turn::with_yields;

/// Fewer new logs do not justify the sync, which also writes the records of all other logs.
const NEW_LOGS_MIN: usize = if cfg!(any(test, feature = "simulation")) { 1 } else { 256 };

impl LogDir {
    /// Call this after the topic id was written. The list has each log once, until the next [`Partitions::sync_topic_ids_in`].
    pub(super) fn add_new_log(&self, partition: &Partition) {
        self.new_logs.lock().push(Arc::downgrade(&partition.log()));
    }
}

impl Partitions {
    /// Blocks.
    pub(super) fn sync_topic_ids_in(&self, dir: &LogDir) {
        let logs = std::mem::take(&mut *dir.new_logs.lock());
        if logs.len() < NEW_LOGS_MIN || !dir.is_online() {
            return;
        }
        // Another directory on the same file system may have received the error for these files.
        if self.0.sync_disk_of(dir).is_ok() && self.0.disk_sync_error.get().is_none() {
            with_yields(logs.iter()).filter_map(Weak::upgrade).for_each(|log| log.mark_topic_id_durable());
        }
    }
}
