//! Keeps the session timeout for a broker that takes records with `acks=0` or `acks=1`.
//!
//! A new leader can lack such records, so a short pause must not fence this broker as silent. Before it appends the first one, the
//! broker registers again without [`milena_core::controller::FAST_FENCING_FEATURE`]. Any later controller knows that too.

use std::time::Duration;

use milena_sync::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

/// The broker can be fenced as silent again after this time without such a write. Idle connections end before it.
const QUIET_TIME: Duration = Duration::from_mins(15);

#[derive(Debug)]
pub(crate) struct UnreplicatedWrites {
    /// The times of the first and the last write since the last quiet time.
    recent: Mutex<Option<(Instant, Instant)>>,
    pub(super) began: Notify,
    is_safe: watch::Sender<bool>,
    /// Without a controller, writes go on after this time, as in Kafka.
    wait_max: Duration,
}

impl UnreplicatedWrites {
    pub(super) fn new(wait_max: Duration) -> Self {
        Self { recent: Mutex::default(), began: Notify::new(), is_safe: watch::Sender::new(true), wait_max }
    }

    /// Records a write, and returns the time of the first recent one.
    pub(super) fn record(&self) -> Instant {
        let (now, mut recent) = (Instant::now(), self.recent.lock());
        let (first, last) = recent.get_or_insert((now, now));
        *last = now;
        *first
    }

    /// Records a write, and waits until it may be appended.
    pub(crate) async fn admit(&self) {
        let first = self.record();
        if !*self.is_safe.borrow() {
            self.began.notify_one();
            let mut is_safe = self.is_safe.subscribe();
            Box::pin(timeout_at(first + self.wait_max, is_safe.wait_for(|it| *it))).await.ok();
        }
    }

    pub(super) fn are_recent(&self, now: Instant) -> bool {
        let mut recent = self.recent.lock();
        recent.take_if(|(_, last)| now - *last >= QUIET_TIME);
        recent.is_some()
    }

    pub(super) fn set_safe(&self, is_safe: bool) {
        self.is_safe.send_if_modified(|it| std::mem::replace(it, is_safe) != is_safe);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn write_waits_until_it_is_safe_and_counts_until_the_quiet_time() {
        let writes = UnreplicatedWrites::new(QUIET_TIME);
        assert!(!writes.are_recent(Instant::now()));
        writes.set_safe(false);
        assert!(writes.admit().now_or_never().is_none());
        tokio::join!(writes.admit(), async { writes.set_safe(true) });
        assert!(writes.are_recent(Instant::now()) && !writes.are_recent(Instant::now() + QUIET_TIME));
    }

    #[tokio::test]
    async fn write_goes_on_without_a_controller() {
        let (writes, start) = (UnreplicatedWrites::new(Duration::from_millis(20)), Instant::now());
        writes.set_safe(false);
        writes.admit().await;
        assert!(start.elapsed() >= writes.wait_max);
    }
}
