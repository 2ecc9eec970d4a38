//! What a connection has cost in time, and until when nothing is read from it.
//!
//! The task of a connection reads, handles and writes for one client: what its polls take is what the client uses of a
//! processor. Each answer charges what has gathered by then.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::time;

/// The meter of a connection; clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Meter(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    is_muted: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Time of polls that nobody has charged yet, but for the one that goes on.
    spent: Duration,
    /// When the poll that goes on began, or was charged.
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
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the task of the connection, and measures its polls as long as `is_wanted`.
    pub(crate) async fn run<F: Future>(
        &self,
        is_wanted: impl Fn() -> bool,
        mut task: Pin<&mut F>,
    ) -> F::Output {
        let poll = std::future::poll_fn(|context| {
            let is_measured = is_wanted();
            if is_measured {
                self.state().since = Some(Instant::now());
            }
            let polled = task.as_mut().poll(context);
            if is_measured {
                self.state().end_poll(Instant::now());
            }
            polled
        });
        poll.await
    }

    /// The time that was not charged yet.
    pub(crate) fn charge(&self) -> Duration {
        self.state().charge(Instant::now())
    }

    /// Nothing more is to be read for so long.
    pub(crate) fn mute(&self, pause: Duration) {
        self.state().mute(time::Instant::now().checked_add(pause));
        self.0.is_muted.store(true, Ordering::Relaxed);
    }

    /// Until when nothing is read, if that lies ahead.
    pub(crate) fn muted_until(&self) -> Option<time::Instant> {
        if !self.0.is_muted.load(Ordering::Relaxed) {
            return None;
        }
        let until = self.state().muted_until.filter(|until| *until > time::Instant::now());
        if until.is_none() {
            self.unmute();
        }
        until
    }

    /// The client may go on.
    pub(crate) fn unmute(&self) {
        self.state().muted_until = None;
        self.0.is_muted.store(false, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_are_charged_once_and_what_lies_between_is_not() {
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
    async fn task_is_measured_only_where_that_is_wanted() {
        let meter = Meter::default();
        for is_wanted in [false, true] {
            meter
                .run(
                    || is_wanted,
                    std::pin::pin!(async { assert_eq!(meter.state().since.is_some(), is_wanted) }),
                )
                .await;
            assert_eq!(meter.charge().is_zero(), !is_wanted);
        }
    }
}
