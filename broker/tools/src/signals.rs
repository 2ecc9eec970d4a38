//! SIGINT, SIGTERM and SIGHUP, for the tools that must commit or flush before they exit.

use std::io;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::sleep;

/// Shells report an exit by signal as this number plus the number of the signal.
const EXIT_CODE_BASE: i32 = 128;

/// Listens for the signals, and remembers the first one.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// `None` under `nohup`, whose effect a handler would undo.
    hangup: Option<Signal>,
    received: Option<SignalKind>,
}

impl Signals {
    /// Installs the handlers. The signals then no longer end the process, so every later wait must go through this type.
    pub(crate) fn new() -> io::Result<Self> {
        let (interrupt, terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        let is_fatal =
            std::fs::read_to_string("/proc/self/status").is_ok_and(|status| receives_hangup(&status));
        let hangup = is_fatal.then(|| signal(SignalKind::hangup())).transpose()?;
        Ok(Self { interrupt, terminate, hangup, received: None })
    }

    /// Returns the signal that a wait has seen.
    pub(crate) fn received(&self) -> Option<SignalKind> {
        self.received
    }

    /// Waits for a signal. Returns immediately if one has already arrived.
    pub(crate) async fn wait(&mut self) {
        if self.received.is_none() {
            let hangup = self.hangup.as_mut();
            let hangup = async move { hangup?.recv().await };
            self.received = Some(tokio::select! {
                _ = self.interrupt.recv() => SignalKind::interrupt(),
                _ = self.terminate.recv() => SignalKind::terminate(),
                Some(()) = hangup => SignalKind::hangup(),
            });
        }
    }

    /// Runs `work` until a signal arrives, and then returns `None`.
    pub(crate) async fn cancel<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.wait() => None,
            result = work => Some(result),
        }
    }

    /// Like `cancel`, but lets `work` continue for `grace_period` after the signal.
    pub(crate) async fn cancel_after<T>(
        &mut self,
        grace_period: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let expired = async {
            self.wait().await;
            sleep(grace_period).await;
        };
        tokio::select! {
            biased;
            result = work => Some(result),
            () = expired => None,
        }
    }

    /// If a signal has arrived, exits with its code, so that a script does not treat the work as complete.
    pub(crate) fn exit_if_received(&self) {
        if let Some(signal) = self.received {
            std::process::exit(EXIT_CODE_BASE + signal.as_raw_value());
        }
    }
}

/// Returns whether a Linux process with this status receives SIGHUP, which is the lowest bit in the mask of ignored signals.
fn receives_hangup(status: &str) -> bool {
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    ignored.is_some_and(|mask| u64::from_str_radix(mask.trim(), 16).is_ok_and(|mask| mask & 1 == 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hangup_stays_ignored_under_nohup() {
        assert!(receives_hangup("SigIgn:\t0000000000001000\nSigCgt:\t0000000000000001\n"));
        assert!(!receives_hangup("SigBlk:\t0000000000000000\nSigIgn:\t0000000000001001\n"));
    }
}
