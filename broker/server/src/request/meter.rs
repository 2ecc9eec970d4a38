//! Measures the processing time of a connection, and stores the time until which it is muted.
//!
//! A connection's task reads, handles and writes for one client, so the duration of its polls is the client's CPU usage. With
//! each response, the time used since the previous charge is charged to the client's quota.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use milena_sync::Mutex;
use tokio::time;

/// The meter of a connection. Clones share the state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Meter(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    is_muted: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Poll time that has not been charged yet, excluding the current poll.
    spent: Duration,
    /// The time when the current poll started or was last charged.
    since: Option<Instant>,
    muted_until: Option<time::Instant>,
}

impl State {
    fn end_poll(&mut self, now: Instant) {
        self.spent += self.since.take().map_or(Duration::ZERO, |since| now.saturating_duration_since(since));
    }

    fn charge(&mut self, now: Instant) -> Duration {
        let is_polled = self.since.is_some();
        self.end_poll(now);
        self.since = is_polled.then_some(now);
        std::mem::take(&mut self.spent)
    }

    fn mute(&mut self, until: Option<time::Instant>) {
        self.muted_until = self.muted_until.max(until);
    }
}

impl Meter {
    /// Runs the connection's task, and measures its polls while `is_enabled` returns true.
    pub(crate) async fn run<F: Future>(
        &self,
        is_enabled: impl Fn() -> bool,
        mut task: Pin<&mut F>,
    ) -> F::Output {
        let poll = std::future::poll_fn(|context| {
            let is_measured = is_enabled();
            if is_measured {
                self.0.state.lock().since = Some(Instant::now());
            }
            let polled = task.as_mut().poll(context);
            if is_measured {
                self.0.state.lock().end_poll(Instant::now());
            }
            polled
        });
        poll.await
    }

    /// Returns the time that has not been charged yet, and resets it.
    pub(crate) fn charge(&self) -> Duration {
        self.0.state.lock().charge(Instant::now())
    }

    /// Mutes the connection for at least `pause`.
    pub(crate) fn mute(&self, pause: Duration) {
        self.0.state.lock().mute(time::Instant::now().checked_add(pause));
        self.0.is_muted.store(true, Ordering::Relaxed);
    }

    /// Returns the time until which the connection is muted, or `None` if it is not muted.
    pub(crate) fn muted_until(&self) -> Option<time::Instant> {
        if !self.0.is_muted.load(Ordering::Relaxed) {
            return None;
        }
        let until = self.0.state.lock().muted_until.filter(|until| *until > time::Instant::now());
        if until.is_none() {
            self.unmute();
        }
        until
    }

    /// Lets the connection read again.
    pub(crate) fn unmute(&self) {
        self.0.state.lock().muted_until = None;
        self.0.is_muted.store(false, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_are_charged_once_and_time_between_polls_is_not() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut state = State::default();
        let begin = |state: &mut State, ms| state.since = Some(at(ms));
        begin(&mut state, 0);
        state.end_poll(at(10));
        assert_eq!(state.charge(at(500)), Duration::from_millis(10));
        assert_eq!(state.charge(at(900)), Duration::ZERO);
        begin(&mut state, 1_000);
        assert_eq!(state.charge(at(1_003)), Duration::from_millis(3));
        state.end_poll(at(1_010));
        assert_eq!(state.charge(at(2_000)), Duration::from_millis(7), "the rest of the poll");
    }

    #[test]
    fn longest_pause_counts() {
        let mut state = State::default();
        let start = time::Instant::now();
        state.mute(Some(start + Duration::from_secs(5)));
        state.mute(Some(start + Duration::from_secs(2)));
        assert_eq!(state.muted_until, Some(start + Duration::from_secs(5)));
    }

    #[tokio::test]
    async fn task_is_measured_only_when_enabled() {
        let meter = Meter::default();
        for is_enabled in [false, true] {
            meter
                .run(
                    || is_enabled,
                    std::pin::pin!(async { assert_eq!(meter.0.state.lock().since.is_some(), is_enabled) }),
                )
                .await;
            assert_eq!(meter.charge().is_zero(), !is_enabled);
        }
    }
}
