//! The ways in which a stage ends: when and how the broker process is stopped or killed.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use milena_tests::{Random, TestBroker};

use crate::events::{Event, Events};
use crate::files;

/// Maximum time to wait for a file that indicates ongoing background work.
const WATCH_MAX: Duration = Duration::from_secs(4);
/// Maximum delay before the broker is killed during startup or shutdown.
const KILL_DELAY_MS_MAX: usize = 300;

/// The method that ends the broker process.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Ending {
    Stop,
    Kill,
    /// Kill the process when a file with this suffix appears.
    KillOnFile(&'static str),
    /// Send SIGTERM, and kill the process after this delay.
    KillWhileStopping(Duration),
}

impl Ending {
    pub(crate) fn random(random: &mut Random) -> Self {
        match random.below(100) {
            0..25 => Self::Stop,
            25..45 => Self::Kill,
            45..65 => Self::KillOnFile(".cleaned"),
            65..75 => Self::KillOnFile(".swap"),
            75..80 => Self::KillOnFile(".deleted"),
            80..85 => Self::KillOnFile(".tmp"),
            85..90 => Self::KillOnFile("-delete"),
            _ => Self::KillWhileStopping(random_delay(random)),
        }
    }

    pub(crate) fn is_clean(self) -> bool {
        matches!(self, Self::Stop)
    }

    /// Ends the process.
    pub(crate) fn execute(self, broker: &mut TestBroker, events: &Events) {
        match self {
            Self::Stop => broker.stop(),
            Self::Kill => broker.kill(),
            Self::KillOnFile(suffix) => {
                wait_for_file(&broker.data(), suffix);
                broker.kill();
            }
            Self::KillWhileStopping(after) => {
                broker.process().signal("TERM");
                thread::sleep(after);
                broker.kill();
                events.count(Event::KilledWhileStopping);
            }
        }
        events.count(if self.is_clean() { Event::CleanShutdown } else { Event::Kill });
    }
}

/// Starts the process and kills it at a random point during startup.
pub(crate) fn kill_during_start(broker: &mut TestBroker, random: &mut Random, events: &Events) {
    broker.launch().unwrap();
    thread::sleep(random_delay(random));
    broker.kill();
    events.count(Event::Kill);
    events.count(Event::KilledWhileStarting);
}

/// Returns a random delay. A sleep is needed here, because a random moment is not a condition that can be awaited.
fn random_delay(random: &mut Random) -> Duration {
    Duration::from_millis(random.below(KILL_DELAY_MS_MAX) as u64)
}

fn wait_for_file(data: &Path, suffix: &str) {
    let deadline = Instant::now() + WATCH_MAX;
    while Instant::now() < deadline && !files::any(data, |name| name.ends_with(suffix)) {
        thread::sleep(Duration::from_millis(1));
    }
}
