//! A work queue keyed by cluster. Each key is queued at most once and is processed by one worker at a time.
//!
//! An event that arrives while its key is being processed queues the key again. The queue's size is bounded by the number of
//! clusters that resources refer to.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use milena_sync::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::names::ClusterKey;

const BACKOFF_FIRST: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// How long an empty queue sleeps before it checks again.
const IDLE: Duration = Duration::from_secs(3600);

/// When to reconcile a key again if no event arrives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Requeue {
    /// Only an event queues the key again.
    Never,
    After(Duration),
    /// The reconcile failed. Retry with exponential backoff until it succeeds.
    Backoff,
}

impl Requeue {
    /// Limits the requeue delay to at most `delay`. A backoff is not changed.
    pub(crate) fn within(self, delay: Duration) -> Self {
        match self {
            Self::Never => Self::After(delay),
            Self::After(other) => Self::After(other.min(delay)),
            Self::Backoff => Self::Backoff,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Queue {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    due: HashMap<ClusterKey, Instant>,
    running: HashSet<ClusterKey>,
    failures: HashMap<ClusterKey, u32>,
}

impl Queue {
    /// Makes `key` due now.
    pub(crate) fn push(&self, key: ClusterKey) {
        self.state.lock().due.insert(key, Instant::now());
        self.changed.notify_waiters();
    }

    /// Waits for a key that is due and is not being processed. The caller must call `done` for each returned key.
    pub(crate) async fn next(&self) -> ClusterKey {
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            let wake_at = match self.state.lock().take(Instant::now()) {
                Ok(key) => return key,
                Err(wake_at) => wake_at,
            };
            tokio::select! {
                () = changed => {}
                () = sleep_until(wake_at) => {}
            }
        }
    }

    pub(crate) fn done(&self, key: &ClusterKey, requeue: Requeue) {
        self.state.lock().finish(key, requeue, Instant::now());
        self.changed.notify_waiters();
    }
}

impl State {
    /// Takes a due key, or returns the time at which to check again.
    fn take(&mut self, now: Instant) -> Result<ClusterKey, Instant> {
        let waiting = self.due.iter().filter(|(key, _)| !self.running.contains(*key));
        let Some((key, at)) = waiting.min_by_key(|(_, at)| **at).map(|(key, at)| (key.clone(), *at)) else {
            return Err(now + IDLE);
        };
        if at > now {
            return Err(at);
        }
        self.due.remove(&key);
        self.running.insert(key.clone());
        Ok(key)
    }

    fn finish(&mut self, key: &ClusterKey, requeue: Requeue, now: Instant) {
        self.running.remove(key);
        let delay = match requeue {
            Requeue::Never => None,
            Requeue::After(delay) => Some(delay),
            Requeue::Backoff => {
                let failures = self.failures.entry(key.clone()).or_default();
                *failures = failures.saturating_add(1);
                Some(backoff(*failures))
            }
        };
        if requeue != Requeue::Backoff {
            self.failures.remove(key);
        }
        if let Some(delay) = delay {
            let at = self.due.entry(key.clone()).or_insert(now + delay);
            *at = (*at).min(now + delay);
        }
    }
}

fn backoff(failures: u32) -> Duration {
    milena_client::backoff_delay(BACKOFF_FIRST, BACKOFF_MAX, failures.saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> ClusterKey {
        ClusterKey::new("ns", name)
    }

    #[tokio::test]
    async fn an_event_during_work_brings_the_key_back_once() {
        let queue = Queue::default();
        queue.push(key("a"));
        queue.push(key("a"));
        let taken = queue.next().await;
        queue.push(key("a"));
        queue.push(key("a"));
        assert!(
            queue.state.lock().take(Instant::now()).is_err(),
            "a running key is not given to a second worker"
        );
        queue.done(&taken, Requeue::Never);
        assert_eq!(queue.next().await, key("a"));
        queue.done(&taken, Requeue::Never);
        assert!(queue.state.lock().due.is_empty());
    }

    #[tokio::test]
    async fn backoff_grows_with_failures_and_resets_on_success() {
        let queue = Queue::default();
        let now = Instant::now();
        for expected in [500, 1000, 2000] {
            queue.state.lock().due.clear();
            queue.state.lock().finish(&key("a"), Requeue::Backoff, now);
            assert_eq!(queue.state.lock().due[&key("a")], now + Duration::from_millis(expected));
        }
        queue.state.lock().finish(&key("a"), Requeue::Never, now);
        assert!(queue.state.lock().failures.is_empty());
        assert_eq!(backoff(40), BACKOFF_MAX);
    }

    #[tokio::test]
    async fn event_is_not_delayed_by_a_later_requeue() {
        let queue = Queue::default();
        queue.push(key("a"));
        let taken = queue.next().await;
        queue.push(key("a"));
        queue.done(&taken, Requeue::After(Duration::from_secs(30)));
        assert_eq!(queue.next().await, key("a"));
    }
}
