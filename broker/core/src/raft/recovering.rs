//! Voting rules for a recovering voter, whose log is new or was restored from a copy. Such a voter may lack records that it once
//! acknowledged, so its vote could elect a leader that lacks committed records. On its own, the voter cannot tell whether the
//! whole quorum is new too.
//!
//! | request | from | granted |
//! |---|---|---|
//! | pre-vote | any voter | by the normal rule, which compares the logs |
//! | vote | a voter without records | if the recovering voter has an empty log too, and has seen no voter with records |
//! | vote | a voter with records | if the recovering voter knows all other voters' log ends, and none is after the candidate's |
//!
//! A recovering voter learns the log ends of the other voters from their requests and from the responses to its own pre-votes. It
//! becomes a candidate only if it would vote for itself. It becomes an ordinary voter in any of these cases:
//!
//! - It is elected.
//! - It voted for a candidate without records, and that candidate is elected.
//! - It has all records that its leader has committed.
//!
//! Its voter set can be outdated too. The caller can therefore ask other controllers, and pass the result as a [`Survey`].
//!
//! Apache Kafka has no such protection: static voters, and controllers that were formatted with their previous directory id, vote
//! with whatever log they have.

use std::collections::BTreeMap;

use milena_protocol::{LeaderEpoch, NodeId, Offset};

use super::{LogEnd, Output, Raft, StepContext, VoteRequest};

/// The recovering voter's knowledge of where another voter's log ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LogExtent {
    /// The log ends here or earlier.
    UpTo(LogEnd),
    /// The log is longer than the recovering voter's log.
    Further,
    /// The voter did not respond.
    Unknown,
}

/// The result of asking all known controllers for their logs, including those that are not in this node's voter set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Survey {
    /// True if this node may become a candidate.
    pub may_lead: bool,
    /// The end of the longest log, if all have responded. A candidate must have it, unless the voter set has both nodes.
    pub longest: Option<LogEnd>,
}

/// The state of a recovering voter.
#[derive(Debug, Clone, Default)]
pub(super) struct RecoveringVoter {
    others: BTreeMap<NodeId, LogExtent>,
    /// The epoch in which this voter voted for a candidate without records.
    bootstrap_epoch: Option<LeaderEpoch>,
    survey: Option<Survey>,
}

fn has_no_more(extent: Option<LogExtent>, than: LogEnd) -> bool {
    matches!(extent, Some(LogExtent::UpTo(end)) if than.is_up_to_date_with(end))
}

fn is_empty(log: LogEnd) -> bool {
    log.offset == Offset::ZERO
}

impl Raft {
    /// Returns true while the log may lack records that this node once acknowledged.
    pub fn is_recovering(&self) -> bool {
        self.recovering.is_some()
    }

    /// Forgets the commit offset of a follower that has emptied its log. [`super::Input::Truncated`] must be the next input.
    pub fn begin_recovery(&mut self) {
        (self.committed, self.settings.committed) = (Offset::ZERO, Offset::ZERO);
        self.recovering.get_or_insert_default();
    }

    /// Restricts a recovering voter from the next step on.
    pub fn set_survey(&mut self, survey: Survey) {
        if let Some(recovering) = &mut self.recovering {
            recovering.survey = Some(survey);
        }
    }

    /// Records a voter's response to a pre-vote.
    pub(super) fn record_pre_vote(&mut self, id: NodeId, granted: bool) {
        let own = self.log_end;
        let Some(recovering) = &mut self.recovering else { return };
        let extent = recovering.others.entry(id).or_insert(LogExtent::Unknown);
        match *extent {
            LogExtent::UpTo(end) if !granted && !own.is_up_to_date_with(end) => {}
            _ => *extent = if granted { LogExtent::UpTo(own) } else { LogExtent::Further },
        }
    }

    /// Records that a voter did not respond to a pre-vote.
    pub(super) fn record_pre_vote_failure(&mut self, id: NodeId) {
        if let Some(recovering) = &mut self.recovering {
            recovering.others.entry(id).or_insert(LogExtent::Unknown);
        }
    }

    /// Records the log end from another voter's request.
    pub(super) fn record_log_end(&mut self, id: NodeId, log_end: LogEnd) {
        if let Some(recovering) = &mut self.recovering
            && self.voters.current().by_id(id).is_some()
        {
            recovering.others.insert(id, LogExtent::UpTo(log_end));
        }
    }

    /// Returns where the log of each other voter ends, as far as this node knows.
    fn log_extents(&self, recovering: &RecoveringVoter) -> Vec<(NodeId, Option<LogExtent>)> {
        let extent = |id| (id, recovering.others.get(&id).copied());
        self.others().into_iter().map(|(key, _)| extent(key.id)).collect()
    }

    fn has_seen_records(&self, recovering: &RecoveringVoter) -> bool {
        self.log_extents(recovering).iter().any(|(_, extent)| match extent {
            Some(LogExtent::UpTo(end)) => !is_empty(*end),
            Some(LogExtent::Further) => true,
            Some(LogExtent::Unknown) | None => false,
        })
    }

    /// Returns true if the recovery rules allow a vote for the candidate. It is always true for a voter that is not recovering.
    pub(super) fn may_vote_for(&self, request: &VoteRequest) -> bool {
        let Some(recovering) = &self.recovering else { return true };
        if is_empty(request.log_end) {
            return is_empty(self.log_end) && !self.has_seen_records(recovering);
        }
        let is_outdated = [request.candidate.id, self.settings.local.id]
            .iter()
            .any(|id| self.voters.current().by_id(*id).is_none());
        let survey = recovering.survey.filter(|_| is_outdated);
        if survey.is_some_and(|it| it.longest.is_none_or(|end| !request.log_end.is_up_to_date_with(end))) {
            return false;
        }
        let extents = self.log_extents(recovering);
        extents
            .iter()
            .all(|(id, extent)| *id == request.candidate.id || has_no_more(*extent, request.log_end))
    }

    /// Returns true if this voter may become a candidate after winning the pre-vote. `is_over` is true once the pre-vote has
    /// timed out.
    pub(super) fn may_be_candidate(&self, is_over: bool) -> bool {
        let Some(recovering) = &self.recovering else { return true };
        if recovering.survey.is_some_and(|survey| !survey.may_lead) {
            return false;
        }
        let extents = self.log_extents(recovering);
        if !is_empty(self.log_end) {
            return extents.iter().all(|(_, extent)| has_no_more(*extent, self.log_end));
        }
        !self.has_seen_records(recovering) && (is_over || extents.iter().all(|(_, extent)| extent.is_some()))
    }

    /// Records that this voter voted for a candidate.
    pub(super) fn record_own_vote(&mut self, request: &VoteRequest) {
        if let Some(recovering) = &mut self.recovering {
            recovering.bootstrap_epoch = is_empty(request.log_end).then_some(request.epoch);
        }
    }

    /// Called when this voter's chosen candidate has won the election of `epoch`. Ends recovery if that candidate had no records.
    pub(super) fn on_voted_leader(&mut self, context: &mut StepContext<'_>, epoch: LeaderEpoch) {
        if self.recovering.as_ref().is_some_and(|recovering| recovering.bootstrap_epoch == Some(epoch)) {
            self.end_recovery(context);
        }
    }

    /// Handles an empty fetch response. Ends recovery if this log has reached the leader's high watermark.
    pub(super) fn end_recovery_if_caught_up(
        &mut self,
        context: &mut StepContext<'_>,
        high_watermark: Offset,
    ) {
        if high_watermark > Offset::ZERO && high_watermark <= self.log_end.offset {
            self.end_recovery(context);
        }
    }

    pub(super) fn end_recovery(&mut self, context: &mut StepContext<'_>) {
        if self.recovering.take().is_some() {
            context.outputs.push(Output::CaughtUp);
        }
    }
}
