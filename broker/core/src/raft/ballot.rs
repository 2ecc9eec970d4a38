//! Counts the granted and rejected votes of an election.

use std::collections::BTreeSet;

use milena_protocol::NodeId;

use super::voters::VoterSet;

/// The votes of one election.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Ballot {
    granting: BTreeSet<NodeId>,
    rejecting: BTreeSet<NodeId>,
}

impl Ballot {
    /// Creates a ballot that has only the local node's vote.
    pub(super) fn new(local: NodeId) -> Self {
        Self { granting: BTreeSet::from([local]), rejecting: BTreeSet::new() }
    }

    pub(super) fn record(&mut self, from: NodeId, granted: bool) {
        let (into, other) = if granted {
            (&mut self.granting, &mut self.rejecting)
        } else {
            (&mut self.rejecting, &mut self.granting)
        };
        other.remove(&from);
        into.insert(from);
    }

    pub(super) fn has_granted(&self, id: NodeId) -> bool {
        self.granting.contains(&id)
    }

    pub(super) fn is_open(&self, id: NodeId) -> bool {
        !self.granting.contains(&id) && !self.rejecting.contains(&id)
    }

    pub(super) fn is_won(&self, voters: &VoterSet) -> bool {
        debug_assert!(self.granting.is_disjoint(&self.rejecting), "each voter is counted once");
        count(&self.granting, voters) >= voters.majority()
    }

    pub(super) fn is_lost(&self, voters: &VoterSet) -> bool {
        count(&self.rejecting, voters) > voters.voters.len() - voters.majority()
    }
}

fn count(ids: &BTreeSet<NodeId>, voters: &VoterSet) -> usize {
    voters.keys().filter(|key| ids.contains(&key.id)).count()
}
