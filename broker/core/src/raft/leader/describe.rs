//! The leader's view of the quorum, for DescribeQuorum.

use milena_protocol::{Offset, Timestamp};

use super::{OBSERVER_SESSION_MS, Progress, QuorumView};
use crate::raft::{Raft, ReplicaKey, Role};

impl Raft {
    /// Returns true if this node is the leader and any replica has fetched from it.
    pub fn has_followers(&self) -> bool {
        matches!(&self.role, Role::Leader(leadership) if !leadership.replicas.is_empty())
    }

    /// Returns the state for DescribeQuorum, or `None` if this node is not the leader.
    pub fn view(&self, now: Timestamp) -> Option<QuorumView> {
        let Role::Leader(leadership) = &self.role else { return None };
        let progress_for = |key: ReplicaKey| match leadership.progress(&key) {
            _ if key.matches(&self.settings.local) => Progress {
                end: self.log_end.offset,
                last_fetch: now,
                last_caught_up: now,
                ..Progress::new(key)
            },
            Some(progress) => Progress { key, ..*progress },
            None => Progress::new(key),
        };
        let voters = self.voters.current();
        let observers = leadership.replicas.values().filter(|progress| {
            !voters.contains(&progress.key) && now.ms_since(progress.last_fetch) < OBSERVER_SESSION_MS
        });
        Some(QuorumView {
            leader: self.settings.local.id,
            epoch: self.election.epoch,
            high_watermark: leadership.high_watermark.unwrap_or(Offset::NONE),
            voters: voters.keys().map(progress_for).collect(),
            observers: observers.copied().collect(),
        })
    }
}
