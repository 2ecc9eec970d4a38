//! Voting rules for a recovering voter, whose log is new or was restored from a copy. It may lack records that it once
//! acknowledged, so its vote could elect a leader without committed records. On its own, it cannot tell whether the whole quorum
//! is new too.
//!
//! | request | from | granted |
//! |---|---|---|
//! | pre-vote | any voter | as by every voter, by comparing the logs |
//! | vote | a voter without records | if its own log is empty too, and it has seen no voter with records |
//! | vote | a voter with records | if it has seen all other voters, and none of them has a longer log |
//!
//! It learns the log ends of the other voters from their requests and from the responses to its own pre-votes. It becomes a
//! candidate only if it would vote for itself. It becomes an ordinary voter when it is elected, when a candidate without records
//! that it voted for is elected, or when it has all records that its leader has committed.
//!
//! Apache Kafka has no such protection: static voters, and controllers that were formatted with their previous directory id, vote
//! with whatever log they have.

use std::collections::BTreeMap;

use milena_protocol::{LeaderEpoch, NodeId, Offset};

use super::{LogEnd, Output, Raft, Turn, VoteRequest};

/// The known extent of another voter's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reach {
    /// The log ends here or earlier.
    UpTo(LogEnd),
    /// The log is longer than the recovering voter's log.
    Further,
    /// The voter did not respond.
    Unknown,
}

/// The state of a recovering voter.
#[derive(Debug, Clone, Default)]
pub(super) struct Newcomer {
    others: BTreeMap<NodeId, Reach>,
    /// The epoch in which this voter voted for a candidate without records.
    founded: Option<LeaderEpoch>,
}

fn has_no_more(extent: Option<Reach>, than: LogEnd) -> bool {
    matches!(extent, Some(Reach::UpTo(end)) if than.is_up_to_date_with(end))
}

fn is_empty(log: LogEnd) -> bool {
    log.offset == Offset::ZERO
}

impl Raft {
    /// Records a voter's response to a pre-vote.
    pub(super) fn met(&mut self, id: NodeId, granted: bool) {
        let own = self.log_end;
        let Some(recovering) = &mut self.newcomer else { return };
        let extent = recovering.others.entry(id).or_insert(Reach::Unknown);
        match *extent {
            Reach::UpTo(end) if !granted && !own.is_up_to_date_with(end) => {}
            _ => *extent = if granted { Reach::UpTo(own) } else { Reach::Further },
        }
    }

    /// Records that a voter did not respond to a pre-vote.
    pub(super) fn missed(&mut self, id: NodeId) {
        if let Some(recovering) = &mut self.newcomer {
            recovering.others.entry(id).or_insert(Reach::Unknown);
        }
    }

    /// Records the log end from another voter's request.
    pub(super) fn shown(&mut self, id: NodeId, log_end: LogEnd) {
        if let Some(recovering) = &mut self.newcomer
            && self.voters.current().by_id(id).is_some()
        {
            recovering.others.insert(id, Reach::UpTo(log_end));
        }
    }

    /// Returns the known log extent of each other voter.
    fn reaches(&self, recovering: &Newcomer) -> Vec<(NodeId, Option<Reach>)> {
        let extent = |id| (id, recovering.others.get(&id).copied());
        self.others().into_iter().map(|(key, _)| extent(key.id)).collect()
    }

    fn has_met_records(&self, recovering: &Newcomer) -> bool {
        self.reaches(recovering).iter().any(|(_, extent)| match extent {
            Some(Reach::UpTo(end)) => !is_empty(*end),
            Some(Reach::Further) => true,
            Some(Reach::Unknown) | None => false,
        })
    }

    /// Returns true if the recovery rules allow a vote for the candidate. It is always true for a voter that is not recovering.
    pub(super) fn may_judge(&self, request: &VoteRequest) -> bool {
        let Some(recovering) = &self.newcomer else { return true };
        if is_empty(request.log_end) {
            return is_empty(self.log_end) && !self.has_met_records(recovering);
        }
        let extents = self.reaches(recovering);
        extents.iter().all(|(id, extent)| *id == request.candidate.id || has_no_more(*extent, request.log_end))
    }

    /// Returns true if this voter may become a candidate after winning the pre-vote. `is_over` is true once the pre-vote has
    /// timed out.
    pub(super) fn may_be_candidate(&self, is_over: bool) -> bool {
        let Some(recovering) = &self.newcomer else { return true };
        let extents = self.reaches(recovering);
        if !is_empty(self.log_end) {
            return extents.iter().all(|(_, extent)| has_no_more(*extent, self.log_end));
        }
        !self.has_met_records(recovering) && (is_over || extents.iter().all(|(_, extent)| extent.is_some()))
    }

    /// Records that this voter voted for a candidate.
    pub(super) fn votes(&mut self, request: &VoteRequest) {
        if let Some(recovering) = &mut self.newcomer {
            recovering.founded = Some(request.epoch).filter(|_| is_empty(request.log_end));
        }
    }

    /// Handles the election of the candidate that this voter voted for in `epoch`. This ends recovery if the candidate had no
    /// records.
    pub(super) fn follows_its_choice(&mut self, context: &mut Turn<'_>, epoch: LeaderEpoch) {
        if self.newcomer.as_ref().is_some_and(|recovering| recovering.founded == Some(epoch)) {
            self.end_as_newcomer(context);
        }
    }

    /// Handles an empty fetch response. Ends recovery if this log has reached the leader's high watermark.
    pub(super) fn has_all_of(&mut self, context: &mut Turn<'_>, high_watermark: Offset) {
        if high_watermark > Offset::ZERO && high_watermark <= self.log_end.offset {
            self.end_as_newcomer(context);
        }
    }

    pub(super) fn end_as_newcomer(&mut self, context: &mut Turn<'_>) {
        if self.newcomer.take().is_some() {
            context.outputs.push(Output::CaughtUp);
        }
    }
}
