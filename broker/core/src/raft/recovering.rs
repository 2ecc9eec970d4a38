//! A voter with a new log, or one that was put back from a copy. Something may be missing that it once acknowledged, and its
//! vote could elect a leader that lacks committed records. It cannot see by itself whether the quorum is new, too.
//!
//! | a newcomer is asked for | by | it grants |
//! |---|---|---|
//! | a pre-vote | any voter | as every voter does: it only compares the logs |
//! | a vote | a voter without records | while it has none either, and has met no voter with records |
//! | a vote | a voter with records | if it has met all other voters, and none of them has more |
//!
//! The answers to its own pre-votes, and what others ask for, show it how far their logs reach. It becomes a candidate only
//! where it would vote for itself. It is an ordinary voter once it leads, once a leader without records that it voted for leads, or
//! once it has everything that its leader has committed.
//!
//! Apache Kafka has nothing like it: static voters, and controllers formatted under their former directory id, vote with
//! whatever log they have.

use std::collections::BTreeMap;

use milena_protocol::{LeaderEpoch, NodeId, Offset};

use super::{LogEnd, Output, Raft, Turn, VoteRequest};

/// How far the log of another voter reaches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reach {
    /// At most so far.
    UpTo(LogEnd),
    /// Further than that of the newcomer.
    Further,
    /// No answer came.
    Unknown,
}

/// What a newcomer has learned.
#[derive(Debug, Clone, Default)]
pub(super) struct Newcomer {
    others: BTreeMap<NodeId, Reach>,
    /// It voted in this epoch for a voter without records.
    founded: Option<LeaderEpoch>,
}

fn has_no_more(reach: Option<Reach>, than: LogEnd) -> bool {
    matches!(reach, Some(Reach::UpTo(end)) if than.is_up_to_date_with(end))
}

fn is_empty(log: LogEnd) -> bool {
    log.offset == Offset::ZERO
}

impl Raft {
    /// A voter has answered a pre-vote.
    pub(super) fn met(&mut self, id: NodeId, granted: bool) {
        let own = self.log_end;
        let Some(newcomer) = &mut self.newcomer else { return };
        let reach = newcomer.others.entry(id).or_insert(Reach::Unknown);
        match *reach {
            Reach::UpTo(end) if !granted && !own.is_up_to_date_with(end) => {}
            _ => *reach = if granted { Reach::UpTo(own) } else { Reach::Further },
        }
    }

    /// A voter has not answered a pre-vote.
    pub(super) fn missed(&mut self, id: NodeId) {
        if let Some(newcomer) = &mut self.newcomer {
            newcomer.others.entry(id).or_insert(Reach::Unknown);
        }
    }

    /// Another replica says where its log ends.
    pub(super) fn shown(&mut self, id: NodeId, log_end: LogEnd) {
        if let Some(newcomer) = &mut self.newcomer
            && self.voters.current().by_id(id).is_some()
        {
            newcomer.others.insert(id, Reach::UpTo(log_end));
        }
    }

    /// How far the logs of all other voters reach.
    fn reaches(&self, newcomer: &Newcomer) -> Vec<(NodeId, Option<Reach>)> {
        let reach = |id| (id, newcomer.others.get(&id).copied());
        self.others().into_iter().map(|(key, _)| reach(key.id)).collect()
    }

    fn has_met_records(&self, newcomer: &Newcomer) -> bool {
        self.reaches(newcomer).iter().any(|(_, reach)| match reach {
            Some(Reach::UpTo(end)) => !is_empty(*end),
            Some(Reach::Further) => true,
            Some(Reach::Unknown) | None => false,
        })
    }

    /// Whether this voter's log lets it vote for the candidate; every log but a newcomer's does.
    pub(super) fn may_judge(&self, request: &VoteRequest) -> bool {
        let Some(newcomer) = &self.newcomer else { return true };
        if is_empty(request.log_end) {
            return is_empty(self.log_end) && !self.has_met_records(newcomer);
        }
        let reaches = self.reaches(newcomer);
        reaches.iter().all(|(id, reach)| *id == request.candidate.id || has_no_more(*reach, request.log_end))
    }

    /// Whether a majority of pre-votes makes this voter a candidate. `is_over`: nobody else will answer.
    pub(super) fn may_be_candidate(&self, is_over: bool) -> bool {
        let Some(newcomer) = &self.newcomer else { return true };
        let reaches = self.reaches(newcomer);
        if !is_empty(self.log_end) {
            return reaches.iter().all(|(_, reach)| has_no_more(*reach, self.log_end));
        }
        !self.has_met_records(newcomer) && (is_over || reaches.iter().all(|(_, reach)| reach.is_some()))
    }

    /// This voter votes for a candidate.
    pub(super) fn votes(&mut self, request: &VoteRequest) {
        if let Some(newcomer) = &mut self.newcomer {
            newcomer.founded = Some(request.epoch).filter(|_| is_empty(request.log_end));
        }
    }

    /// This voter follows a leader of `epoch` that it voted for.
    pub(super) fn follows_its_choice(&mut self, turn: &mut Turn<'_>, epoch: LeaderEpoch) {
        if self.newcomer.as_ref().is_some_and(|newcomer| newcomer.founded == Some(epoch)) {
            self.end_as_newcomer(turn);
        }
    }

    /// The leader had nothing further to send, and says what is committed.
    pub(super) fn has_all_of(&mut self, turn: &mut Turn<'_>, high_watermark: Offset) {
        if high_watermark > Offset::ZERO && high_watermark <= self.log_end.offset {
            self.end_as_newcomer(turn);
        }
    }

    pub(super) fn end_as_newcomer(&mut self, turn: &mut Turn<'_>) {
        if self.newcomer.take().is_some() {
            turn.outputs.push(Output::CaughtUp);
        }
    }
}
