//! A queue of per-partition updates for the active controller. Pending updates are sent in batches, with one request in flight.
//!
//! Only the latest update of a partition is sent, so the queue has at most one entry per partition. A failed update is retried
//! after a pause, unless a newer one has replaced it. The pause doubles, up to [`PAUSE_MAX`], while all updates fail.
//!
//! The batches pass through the queue in key order. Failed updates wait for the next pass, so that they cannot block the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use milena_protocol::{PartitionIndex, TopicId};
use milena_sync::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::runtime::backoff::Backoff;

/// Maximum pause before failed updates are retried.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Identifies a partition by topic id and index.
pub(crate) type Key = (TopicId, PartitionIndex);

/// Pending controller updates. Clones share the queue.
pub(crate) struct UpdateQueue<V>(Arc<Shared<V>>);

struct Shared<V> {
    waiting: Mutex<BTreeMap<Key, V>>,
    arrived: Notify,
}

/// Batch size and retry backoff of an update queue.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchLimits {
    /// Maximum number of partitions in one request.
    pub(crate) partitions_max: usize,
    /// Pause before the first retry.
    pub(crate) pause: Duration,
}

impl<V> UpdateQueue<V> {
    /// Queues an update, replacing any pending update of the same partition.
    pub(crate) fn submit(&self, key: Key, value: V) {
        self.waiting().insert(key, value);
        self.0.arrived.notify_one();
    }

    /// Returns the pending updates.
    pub(crate) fn waiting(&self) -> MutexGuard<'_, BTreeMap<Key, V>> {
        self.0.waiting.lock()
    }

    /// Sends the pending updates with `send_batch` until `stop` is cancelled. `send_batch` returns the updates to retry.
    pub(crate) async fn run<F>(
        &self,
        limits: BatchLimits,
        send_batch: impl Fn(BTreeMap<Key, V>) -> F,
        stop: &CancellationToken,
    ) where
        F: Future<Output = BTreeMap<Key, V>>,
    {
        let mut backoff = Backoff::new(limits.pause, PAUSE_MAX);
        while stop.run_until_cancelled(self.0.arrived.notified()).await.is_some() {
            let (mut next, mut has_retries) = (None, false);
            while let Some(batch) = self.take(&mut next, limits.partitions_max) {
                let count = batch.len();
                let Some(retries) = stop.run_until_cancelled(send_batch(batch)).await else { return };
                let has_progress = retries.len() < count;
                if has_progress {
                    backoff.reset(Duration::ZERO);
                }
                has_retries |= !retries.is_empty();
                self.put_back(retries);
                if !has_retries || (has_progress && next.is_some()) {
                    continue;
                }
                if stop.run_until_cancelled(self.back_off(limits.pause, backoff.advance())).await.is_none() {
                    return;
                }
                has_retries = false;
            }
        }
    }

    /// Waits for `pause`. A new update shortens the wait to `pause_min`.
    async fn back_off(&self, pause_min: Duration, pause: Duration) {
        tokio::time::sleep(pause_min).await;
        tokio::time::timeout(pause.saturating_sub(pause_min), self.0.arrived.notified()).await.ok();
    }

    fn put_back(&self, retries: BTreeMap<Key, V>) {
        let mut waiting = self.waiting();
        for (key, value) in retries {
            waiting.entry(key).or_insert(value);
        }
    }

    /// Takes a batch that starts at `next`, and sets `next` to the key after the batch. `None` starts a new pass.
    fn take(&self, next: &mut Option<Key>, partitions_max: usize) -> Option<BTreeMap<Key, V>> {
        let mut waiting = self.waiting();
        let (first, last) = (*waiting.first_key_value()?.0, *waiting.last_key_value()?.0);
        let start = next.filter(|next| *next <= last).unwrap_or(first);
        let mut rest = waiting.range(start..).map(|(key, _)| *key);
        let keys: Vec<Key> = rest.by_ref().take(partitions_max).collect();
        *next = rest.next();
        let batch: BTreeMap<Key, V> = keys.iter().filter_map(|key| waiting.remove_entry(key)).collect();
        (!batch.is_empty()).then_some(batch)
    }
}

impl<V> Clone for UpdateQueue<V> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<V> Default for UpdateQueue<V> {
    fn default() -> Self {
        Self(Arc::new(Shared { waiting: Mutex::default(), arrived: Notify::new() }))
    }
}

#[cfg(test)]
mod tests {
    use milena_protocol::Uuid;

    use super::*;

    fn key(partition: i32) -> Key {
        (TopicId(Uuid::max()), PartitionIndex(partition))
    }

    #[tokio::test]
    async fn failed_update_is_retried_unless_a_newer_one_is_queued() {
        let (queue, stop) = (UpdateQueue::default(), CancellationToken::new());
        (0..3).for_each(|partition| queue.submit(key(partition), "old"));
        let sent = Mutex::new(Vec::new());
        let send_batch = |now: BTreeMap<Key, &'static str>| {
            let mut sent = sent.lock();
            sent.push(now.iter().map(|((_, index), value)| (index.0, *value)).collect::<Vec<_>>());
            match sent.len() {
                1 => queue.submit(key(0), "new"),
                3 => queue.submit(key(9), "last"),
                4 => stop.cancel(),
                _ => {}
            }
            // The first request fails.
            std::future::ready(if sent.len() == 1 { now } else { BTreeMap::new() })
        };
        let limits = BatchLimits { partitions_max: 2, pause: Duration::from_millis(1) };
        queue.run(limits, send_batch, &stop).await;
        let sent = sent.into_inner();
        let expected =
            [vec![(0, "old"), (1, "old")], vec![(2, "old")], vec![(0, "new"), (1, "old")], vec![(9, "last")]];
        assert_eq!(sent, expected);
    }

    #[tokio::test]
    async fn long_queue_is_sent_without_a_pause_although_some_updates_fail() {
        let (queue, stop) = (UpdateQueue::default(), CancellationToken::new());
        (0..100_000).for_each(|partition| queue.submit(key(partition), partition % 1000 == 0));
        let send_batch = |mut batch: BTreeMap<Key, bool>| {
            batch.retain(|_, fails| *fails);
            std::future::ready(batch)
        };
        let limits = BatchLimits { partitions_max: 2_250, pause: PAUSE_MAX };
        let mut running = Box::pin(queue.run(limits, send_batch, &stop));
        assert!(futures::poll!(&mut running).is_pending());
        assert_eq!(queue.waiting().len(), 100);
    }

    #[tokio::test]
    async fn failing_update_is_retried_with_growing_pauses() {
        let (queue, stop) = (UpdateQueue::default(), CancellationToken::new());
        queue.submit(key(0), ());
        let sent = Mutex::new(Vec::new());
        let send_batch = |now: BTreeMap<Key, ()>| {
            let mut sent = sent.lock();
            sent.push(tokio::time::Instant::now());
            if sent.len() == 5 {
                stop.cancel();
            }
            std::future::ready(now)
        };
        let limits = BatchLimits { partitions_max: 2, pause: Duration::from_millis(5) };
        queue.run(limits, send_batch, &stop).await;
        let sent = sent.into_inner();
        for (pair, pause_ms) in sent.windows(2).zip([5, 10, 20, 40]) {
            assert!(pair[1] - pair[0] >= Duration::from_millis(pause_ms), "{sent:?}");
        }
    }
}
