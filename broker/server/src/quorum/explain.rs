//! Explains why the metadata quorum has no leader, for the log and for `/readyz`.

use milena_protocol::Offset;

use super::QuorumHandle;

impl QuorumHandle {
    /// Explains that this node has no contact with a leader of the metadata quorum.
    pub(crate) fn missing_leader(&self) -> Option<String> {
        let cause = match self.0.leader.borrow().id {
            None => "the metadata quorum has no leader, or this node cannot reach it".to_owned(),
            Some(_) if *self.0.loaded.borrow() => return None,
            Some(id) => format!(
                "this node has not caught up with node {id}, the last known leader of the metadata quorum"
            ),
        };
        Some(self.restricted_vote().unwrap_or_else(|| {
            format!(
                "{cause}; check that a majority of the voters runs, and their addresses; if a majority has lost its volumes, see \
                 docs/operations/recover-a-node.md"
            )
        }))
    }

    /// Returns the reason why this node's vote cannot give the quorum a leader, with the remedies.
    pub(crate) fn restricted_vote(&self) -> Option<String> {
        let (replica, node) = (self.0.replica.borrow(), self.0.identity.node_id);
        let others = Vec::from_iter(replica.voters.keys().map(|key| key.id.0).filter(|id| *id != node.0));
        let is_restricted = replica.is_recovering
            && replica.log_end.offset > Offset::ZERO
            && replica.voters.by_id(node).is_some();
        (is_restricted && !others.is_empty() && self.0.leader.borrow().id.is_none()).then(|| {
            let mut evidence = self.0.identity.examined.evidence.values();
            let reason = evidence.find(|it| it.may_be_old()).map(|it| it.verdict().1);
            format!(
                "this voter's metadata log may be old ({}), so an election waits for all of the voters {others:?}; start them; if \
                 the log is current, or one of them was removed, stop this node and run: milena recover current",
                reason.unwrap_or("it has not caught up since it was restored or damaged")
            )
        })
    }
}
