//! Tracks the partitions of a directory that need periodic work, so that idle partitions cost nothing.
//!
//! A partition adds itself to a list at its first change. Each periodic task first moves that list into one set for each kind of
//! [`Work`]. A partition stays in a set while it needs the work.

use std::collections::BTreeSet;
use std::mem::take;
use std::sync::Arc;

use milena_sync::Mutex;

use super::{Inner, LogDir};
use crate::replica::partition::{Partition, Work};
use crate::rpc::update_queue::Key;
use crate::runtime::turn::with_yields;

#[derive(Debug, Default)]
pub(crate) struct Activity {
    changed: Mutex<Vec<Key>>,
    /// Indexed by [`Work`].
    due: Mutex<[BTreeSet<Key>; Work::ALL.len()]>,
}

impl Activity {
    /// Records that a partition has changed, has been published in this directory, or has left it.
    pub(crate) fn add(&self, partition: &Partition) {
        self.changed.lock().push((partition.topic_id, partition.index));
    }
}

impl Inner {
    /// Returns the partitions of `dir` that need `work`. Can block while `dir` is stalled.
    pub(super) fn due(&self, dir: &LogDir, work: Work) -> Vec<Arc<Partition>> {
        let mut due = dir.activity.due.lock();
        let changed = take(&mut *dir.activity.changed.lock());
        // Loaded after the list was taken, so that it has every new partition of the list.
        let hosted = self.hosted.load_full();
        for id in with_yields(changed.into_iter()) {
            let Some(partition) = hosted.get_in(dir, &id) else {
                due.iter_mut().for_each(|set| _ = set.remove(&id));
                continue;
            };
            partition.mark_unchanged();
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
