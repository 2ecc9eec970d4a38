//! Stores the log start offsets of followers, while fetching continues. DeleteRecords waits until a fetch reports them.

use milena_core::clamp;

use super::FetcherTask;
use crate::replica::registry::Partitions;
use crate::runtime::task;

/// The shortest pause between two writes. It also limits the wait of a fetch, so that the next one reports the new offsets soon.
pub(super) const INTERVAL_MS: i32 = 50;

impl FetcherTask {
    pub(super) async fn keep_storing_starts(&self, partitions: &Partitions) {
        loop {
            self.start_queued.notified().await;
            self.store_starts(partitions).await;
            tokio::time::sleep(clamp::millis(INTERVAL_MS)).await;
        }
    }

    /// After a failure, the fetcher's periodic check of all partitions queues them again.
    pub(super) async fn store_starts(&self, partitions: &Partitions) {
        let queued: Vec<_> = {
            let targets = &self.state.lock().targets;
            targets
                .unstored_starts
                .take()
                .iter()
                .filter_map(|key| targets.partitions.get(key).cloned())
                .collect()
        };
        for dir in partitions.dirs() {
            let in_dir: Vec<_> = queued.iter().filter(|it| it.is_in(dir)).cloned().collect();
            if in_dir.is_empty() || dir.io.is_stalled() {
                continue;
            }
            let (state, partitions, written) = (self.state.clone(), partitions.clone(), dir.clone());
            let store = move || {
                if partitions.store_starts(&written, &in_dir).is_ok() {
                    in_dir.iter().for_each(|partition| state.lock().fetcher.mark(partition.key()));
                }
            };
            dir.io
                .unless_stalled(task::spawn_blocking(task::report_panic("log start offsets", store)))
                .await
                .ok();
        }
    }
}
