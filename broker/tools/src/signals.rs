//! SIGINT and SIGTERM, for the tools that must commit or flush before they exit.

use std::io;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::sleep;

/// Shells report an exit by signal as this number plus the number of the signal.
const EXIT_CODE_BASE: i32 = 128;

/// Listens for both signals, and remembers the first one.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    received: Option<SignalKind>,
}

impl Signals {
    /// Installs the handlers. The signals then no longer end the process, so every later wait must go through this type.
    pub(crate) fn new() -> io::Result<Self> {
        let (interrupt, terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        Ok(Self { interrupt, terminate, received: None })
    }

    /// Returns the signal that a wait has seen.
    pub(crate) fn received(&self) -> Option<SignalKind> {
        self.received
    }

    /// Waits for a signal. Returns immediately if one has already arrived.
    pub(crate) async fn wait(&mut self) {
        if self.received.is_none() {
            self.received = Some(tokio::select! {
                _ = self.interrupt.recv() => SignalKind::interrupt(),
                _ = self.terminate.recv() => SignalKind::terminate(),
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
