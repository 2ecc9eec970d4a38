//! The failover cases: the fault, the node that it affects, and the allowed delay for clients.

use crate::report::Goal;

/// A fault that is injected into a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// SIGTERM.
    Stop,
    /// SIGKILL.
    Kill,
    /// SIGSTOP, and SIGCONT after [`super::OUTAGE`].
    Pause,
    /// Blocks all network traffic to and from the process for [`super::OUTAGE`].
    Cut,
}

impl Fault {
    /// Returns true if the fault terminates the process, which must then be restarted.
    pub(super) fn ends_process(self) -> bool {
        matches!(self, Self::Stop | Self::Kill)
    }
}

/// The process that the fault affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Victim {
    /// A partition leader that is not the active controller.
    Leader,
    /// The active controller, which leads no partition.
    Controller,
    /// The active controller, which also leads partitions.
    Both,
}

/// A row of the table.
#[derive(Debug, Clone, Copy)]
pub(super) struct Case {
    /// The name that selects this case on the command line.
    pub(super) key: &'static str,
    pub(super) name: &'static str,
    pub(super) fault: Fault,
    pub(super) victim: Victim,
    /// The longest gap of each client, in ms, in the order of [`crate::load::client::FAMILIES`].
    pub(super) goals: [Goal; 2],
}

/// librdkafka waits `retry.backoff.ms` before it requests the new leaders.
const CLEAN_SHUTDOWN: [Goal; 2] = [Goal::AtMost(50.0), Goal::AtMost(130.0)];
const KILLED: [Goal; 2] = [Goal::AtMost(1000.0); 2];
const BOTH_KILLED: [Goal; 2] = [Goal::AtMost(2000.0); 2];
/// Without a bootstrap Service, the Java client waits for its own timeout, as with Kafka.
const SILENT: [Goal; 2] = [Goal::AtMostTimesKafka(1.1), Goal::AtMost(3000.0)];

/// All cases, in the order in which they run.
pub(super) const CASES: [Case; 7] = [
    case("stop", "clean shutdown of a leader", Fault::Stop, Victim::Leader, CLEAN_SHUTDOWN),
    case(
        "stop-both",
        "clean shutdown of leader and active controller",
        Fault::Stop,
        Victim::Both,
        CLEAN_SHUTDOWN,
    ),
    case("kill", "SIGKILL of a leader", Fault::Kill, Victim::Leader, KILLED),
    case("kill-controller", "SIGKILL of the active controller", Fault::Kill, Victim::Controller, KILLED),
    case("kill-both", "SIGKILL of leader and active controller", Fault::Kill, Victim::Both, BOTH_KILLED),
    case("pause", "SIGSTOP of a leader for 20 s", Fault::Pause, Victim::Leader, SILENT),
    case("cut", "network cut of a leader for 20 s", Fault::Cut, Victim::Leader, SILENT),
];

const fn case(key: &'static str, name: &'static str, fault: Fault, victim: Victim, goals: [Goal; 2]) -> Case {
    Case { key, name, fault, victim, goals }
}
