//! Disk calls that hang, are slow, or miss the page cache. A hang or a slow disk survives a restart of the process.

use std::io;
use std::path::Path;
use std::time::Duration;

use milena_storage::disk::is_nonblocking;
use tokio::time::Instant;

use super::{Call, Injector, State};
use crate::counters::count;
use crate::features::{Feature, occur};
use crate::{blocking, disk_waits};

/// With [`Feature::ColdReads`], one in this many read calls misses the page cache. A fetch makes several calls.
const COLD_ONE_IN: u64 = 8;

/// The calls that a hang blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Blocked {
    All,
    /// All calls that change the disk, and syncs.
    Writes,
    Syncs,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Hang {
    /// The directory that hangs; `/` for all of them.
    pub(crate) dir: &'static str,
    pub(crate) calls: Blocked,
    /// The hang begins after this many of these calls.
    pub(crate) after_calls: u64,
}

impl Hang {
    fn includes(&self, call: Call, path: &Path) -> bool {
        let is_blocked = match self.calls {
            Blocked::All => true,
            Blocked::Writes => !matches!(call, Call::Open | Call::List | Call::Read | Call::Stat),
            Blocked::Syncs => call == Call::Sync,
        };
        is_blocked && path.starts_with(self.dir)
    }
}

#[derive(Debug, Default)]
pub(super) struct Delays {
    hang: Option<Hang>,
    blocked_at: Option<Instant>,
    /// The longest call of a slow disk.
    call_ms_max: Option<u64>,
    ended_at: Option<Instant>,
}

impl Injector {
    pub(crate) fn hang(&self, hang: Hang) {
        let mut state = self.state();
        tracing::info!(node = state.node.0, ?hang, "simulation: disk hangs");
        state.delays = Delays { hang: Some(hang), ..Delays::default() };
    }

    pub(crate) fn slow_down(&self, call_ms_max: u64) {
        let mut state = self.state();
        tracing::info!(node = state.node.0, call_ms_max, "simulation: disk is slow");
        state.delays.call_ms_max = Some(call_ms_max);
    }

    pub(crate) fn end_delays(&self) {
        let mut state = self.state();
        tracing::info!(node = state.node.0, "simulation: disk responds normally");
        state.delays = Delays { ended_at: Some(Instant::now()), ..Delays::default() };
    }

    /// Whether the disk hangs or is slow, or did so during the last `period`.
    pub(crate) fn was_delayed_within(&self, period: Duration) -> bool {
        let Delays { hang, call_ms_max, ended_at, .. } = self.state().delays;
        hang.is_some() || call_ms_max.is_some() || ended_at.is_some_and(|at| at.elapsed() < period)
    }

    /// Returns when the current hang blocked its first call.
    pub(crate) fn blocked_at(&self) -> Option<Instant> {
        self.state().delays.blocked_at
    }

    /// Like [`Injector::wait_for_disk`], but a nonblocking read never waits. It fails if it misses the page cache.
    pub(super) fn delay(&self, call: Call, path: &Path) -> io::Result<()> {
        if call != Call::Read || !is_nonblocking() {
            self.wait_for_disk(call, path);
            return Ok(());
        }
        let mut state = self.state();
        if state.features.has(Feature::ColdReads) && state.random.one_in(COLD_ONE_IN) {
            occur(Feature::ColdReads, "reads that missed the page cache");
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(())
    }

    /// Suspends a job while the disk is slow or hangs. An async task cannot be suspended, so it is reported and continues.
    pub(crate) fn wait_for_disk(&self, call: Call, path: &Path) {
        if !blocking::is_job() {
            return disk_waits::report(format_args!("the disk call {call:?} on {}", path.display()));
        }
        let slow_ms = self.state().slow_ms();
        if let Some(slow_ms) = slow_ms {
            count("slow disk calls", 1);
            blocking::pause(Duration::from_millis(slow_ms));
        }
        let mut state = self.state();
        if state.is_blocked(call, path) {
            state.delays.blocked_at.get_or_insert_with(Instant::now);
            if state.features.has(Feature::Stalls) {
                occur(Feature::Stalls, "hung disk calls");
            }
            drop(state);
            blocking::hang_while(|| self.state().is_blocked(call, path));
        } else if let Some(hang) = state.delays.hang.as_mut().filter(|hang| hang.includes(call, path)) {
            hang.after_calls = hang.after_calls.saturating_sub(1);
        }
    }
}

impl State {
    fn slow_ms(&mut self) -> Option<u64> {
        let longest = self.delays.call_ms_max.filter(|_| self.process.is_running)?;
        Some(self.random.between(1, longest))
    }

    fn is_blocked(&self, call: Call, path: &Path) -> bool {
        self.process.is_running
            && self.delays.hang.is_some_and(|hang| hang.after_calls == 0 && hang.includes(call, path))
    }
}
