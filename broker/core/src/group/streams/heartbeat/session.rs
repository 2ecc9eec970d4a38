//! The in-memory state of a member between its heartbeats. It is reset when the member joins and when the group is loaded.
//!
//! Kafka's client applies an assignment while it continues to send heartbeats. It reports its tasks only if they differ from its
//! last report, or after an error. A task that is missing from a report may therefore be about to start. And if a task is assigned
//! and revoked between two reports, the client never confirms the revocation. To exclude both cases, a revocation starts only after
//! the member has reported its assigned tasks. New tasks and promotions do not wait.
//!
//! A report can be outdated: a request can arrive after its retry, and a client that leaves and rejoins reports its former tasks
//! until it has applied an assignment. A revocation therefore ends only with a report of exactly the remaining tasks. Reports have
//! no sequence number, so an outdated one that equals the assigned tasks is not detected.

use milena_protocol::Timestamp;

use crate::group::streams::tasks::Tasks;

/// Whether a member has reported its assigned tasks since they last changed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::group::streams) enum Acknowledgement {
    /// The member may never report them by itself, because it may have reported the same tasks before a load or a rejoin.
    #[default]
    Unknown,
    /// The member has reported other tasks at this time, so it should report again when it has applied its assignment.
    Pending(Timestamp),
    Received,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::group::streams) struct MemberSession {
    pub(in crate::group::streams) acknowledgement: Acknowledgement,
    endpoints_sent_at: Option<Timestamp>,
}

impl MemberSession {
    pub(super) fn record_report(&mut self, reported: &Tasks, assigned: &Tasks, now: Timestamp) {
        self.acknowledgement = match self.acknowledgement {
            _ if reported == assigned => Acknowledgement::Received,
            // The request may be an old one that arrives after its retry.
            Acknowledgement::Received => Acknowledgement::Unknown,
            _ => Acknowledgement::Pending(now),
        };
    }

    /// Returns true while the member is expected to report by itself. This ends after `interval_ms`, because no report follows
    /// one that has arrived late.
    pub(super) fn expects_report(&self, now: Timestamp, interval_ms: i32) -> bool {
        matches!(self.acknowledgement, Acknowledgement::Pending(at) if is_recent(at, now, interval_ms))
    }

    /// Returns false if the endpoints were sent in the last `interval_ms`. Otherwise records that they are sent now.
    pub(super) fn try_send_endpoints(&mut self, now: Timestamp, interval_ms: i32) -> bool {
        if self.endpoints_sent_at.is_some_and(|at| is_recent(at, now, interval_ms)) {
            return false;
        }
        self.endpoints_sent_at = Some(now);
        true
    }
}

fn is_recent(at: Timestamp, now: Timestamp, interval_ms: i32) -> bool {
    (0..i64::from(interval_ms)).contains(&now.ms_since(at))
}
