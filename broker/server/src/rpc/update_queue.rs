//! What this broker tells the active controller of its partitions: all that waits at a time, one request under way.
//!
//! The newest of a partition is the one that is told. What was not taken is told again after a pause, unless there is
//! something newer by then; the pause doubles, up to [`PAUSE_MAX`], while nothing at all is taken. No more waits than there
//! are partitions.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use milena_protocol::{PartitionIndex, TopicId};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The longest pause before what was not taken is told again.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A partition.
pub(crate) type Key = (TopicId, PartitionIndex);

/// What waits; clones share it.
pub(crate) struct Exchange<V>(Arc<Shared<V>>);

struct Shared<V> {
    waiting: Mutex<BTreeMap<Key, V>>,
    arrived: Notify,
}

/// How much is told, and how often.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    /// Partitions in one request.
    pub(crate) partitions_max: usize,
    /// Before what was not taken is told again for the first time.
    pub(crate) pause: Duration,
}

impl<V> Exchange<V> {
    /// Tells the controller, in the background.
    pub(crate) fn submit(&self, key: Key, value: V) {
        self.waiting().insert(key, value);
        self.0.arrived.notify_one();
    }

    /// What waits to be told.
    pub(crate) fn waiting(&self) -> MutexGuard<'_, BTreeMap<Key, V>> {
        self.0.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tells what waits by `tell`, which yields what was not taken, until `stop`.
    pub(crate) async fn run<F>(
        &self,
        pace: Pace,
        tell: impl Fn(BTreeMap<Key, V>) -> F,
        stop: &CancellationToken,
    ) where
        F: Future<Output = BTreeMap<Key, V>>,
    {
        let mut pause = pace.pause;
        while stop.run_until_cancelled(self.0.arrived.notified()).await.is_some() {
            while let Some(told) = self.take(pace.partitions_max) {
                let count = told.len();
                let Some(again) = stop.run_until_cancelled(tell(told)).await else { return };
                if again.len() < count {
                    pause = pace.pause;
                }
                if again.is_empty() {
                    continue;
                }
                self.put_back(again);
                if stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_none() {
                    return;
                }
                pause = (pause * 2).min(PAUSE_MAX);
            }
        }
    }

    fn put_back(&self, again: BTreeMap<Key, V>) {
        let mut waiting = self.waiting();
        for (key, value) in again {
            waiting.entry(key).or_insert(value);
        }
    }

    fn take(&self, partitions_max: usize) -> Option<BTreeMap<Key, V>> {
        let mut waiting = self.waiting();
        let rest = waiting.keys().nth(partitions_max).copied();
        let rest = rest.map(|first| waiting.split_off(&first)).unwrap_or_default();
        let told = std::mem::replace(&mut *waiting, rest);
        (!told.is_empty()).then_some(told)
    }
}

impl<V> Clone for Exchange<V> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<V> Default for Exchange<V> {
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
    async fn what_was_not_taken_is_told_again_unless_something_newer_waits() {
        let (exchange, stop) = (Exchange::default(), CancellationToken::new());
        (0..3).for_each(|partition| exchange.submit(key(partition), "old"));
        let told = Mutex::new(Vec::new());
        let tell = |now: BTreeMap<Key, &'static str>| {
            let mut told = told.lock().unwrap();
            told.push(now.iter().map(|((_, index), value)| (index.0, *value)).collect::<Vec<_>>());
            match told.len() {
                1 => exchange.submit(key(0), "new"),
                3 => exchange.submit(key(9), "last"),
                4 => stop.cancel(),
                _ => {}
            }
            // The first request is not taken.
            std::future::ready(if told.len() == 1 { now } else { BTreeMap::new() })
        };
        let pace = Pace { partitions_max: 2, pause: Duration::from_millis(1) };
        exchange.run(pace, tell, &stop).await;
        let told = told.into_inner().unwrap();
        let expected =
            [vec![(0, "old"), (1, "old")], vec![(0, "new"), (1, "old")], vec![(2, "old")], vec![(9, "last")]];
        assert_eq!(told, expected);
    }

    #[tokio::test]
    async fn what_is_never_taken_is_told_again_after_longer_and_longer_pauses() {
        let (exchange, stop) = (Exchange::default(), CancellationToken::new());
        exchange.submit(key(0), ());
        let told = Mutex::new(Vec::new());
        let tell = |now: BTreeMap<Key, ()>| {
            let mut told = told.lock().unwrap();
            told.push(tokio::time::Instant::now());
            if told.len() == 5 {
                stop.cancel();
            }
            std::future::ready(now)
        };
        let pace = Pace { partitions_max: 2, pause: Duration::from_millis(5) };
        exchange.run(pace, tell, &stop).await;
        let told = told.into_inner().unwrap();
        for (pair, pause_ms) in told.windows(2).zip([5, 10, 20, 40]) {
            assert!(pair[1] - pair[0] >= Duration::from_millis(pause_ms), "{told:?}");
        }
    }
}
