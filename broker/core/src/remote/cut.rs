//! Decides whether a restore commits or aborts each transaction. The outcome is the same in all partitions.
//!
//! Let T be the time of the point, and m its margin. The restore commits a transaction if its coordinator decided to commit it
//! by T - 2m. The records were replicated before that decision, and so before T on every clock. The point therefore has them all.
//!
//! - A commit marker has the time of the decision as its timestamp. If that is after T - 2m, it becomes an abort marker.
//! - A transaction without a marker commits only if a journal lists the coordinator's decision.
//!
//! A decision must be matched to its transaction. The producer epoch cannot do that: with transaction version 1, consecutive
//! transactions share it. This module compares times instead. That works because a producer cannot begin a transaction until
//! all markers of its previous one are replicated.

use std::collections::{BTreeMap, BTreeSet};

use milena_protocol::{Offset, ProducerId, Timestamp};

use super::run::{Chain, Track};
use super::{OpenTransaction, PartitionCut};
use crate::fetcher::Key;

/// A coordinator's decision to commit a transaction, merged from all journals that list it.
#[derive(Debug, Default)]
struct Decision {
    partitions: BTreeSet<Key>,
    /// True if all markers were replicated at least one margin before the point. The point then contains all of them.
    is_complete: bool,
    /// True if the commit was still unfinished at the point. Only the current coordinator's journals at or after T can show this.
    is_pending: bool,
}

/// The commit decisions up to T - 2m. The restore commits these transactions, even in partitions that lack the marker.
#[derive(Debug)]
pub(super) struct CommittedTransactions {
    time: Timestamp,
    margin_ms: i64,
    decisions: BTreeMap<ProducerId, BTreeMap<Timestamp, Decision>>,
}

impl CommittedTransactions {
    pub(super) fn new(time: Timestamp, margin_ms: i64) -> Self {
        Self { time, margin_ms, decisions: BTreeMap::new() }
    }

    /// Adds the commit decisions from one broker's chain. `has_deposed_coordinator` means that the broker has lost the leadership
    /// of a `__transaction_state` partition. Such a broker never sets `is_pending`: the new coordinator may have finished a
    /// commit that this broker lists as unfinished.
    pub(super) fn add_commits(&mut self, chain: &Chain<'_>, has_deposed_coordinator: bool) {
        let (earliest, deadline) = (self.earliest(), self.deadline());
        for journal in chain.journals.iter().filter(|it| it.taken.max(it.name.time) >= earliest) {
            let is_current = journal.name.time >= self.time && !has_deposed_coordinator;
            for commit in journal.commits.iter().filter(|it| it.decided <= deadline) {
                let decision =
                    self.decisions.entry(commit.producer).or_default().entry(commit.decided).or_default();
                decision.partitions.extend(&commit.partitions);
                decision.is_complete |= commit.completed.is_some_and(|it| it < earliest);
                decision.is_pending |= commit.completed.is_none() && is_current;
            }
        }
    }

    /// Returns the cut of the track's partition. Commit markers after T - 2m become abort markers, and each open transaction gets
    /// a new marker. Markers below `mirror_end` stay unchanged, because a mirror copied them from another cluster. Fails if the
    /// journals do not show the outcome of a transaction.
    pub(super) fn apply(&self, track: &Track<'_>, mirror_end: Offset) -> Result<PartitionCut, &'static str> {
        let (mut partition, mut seen) = (track.unchanged(), BTreeSet::new());
        for (ended, taken) in
            track.markers().into_iter().filter(|(it, _)| it.is_commit && it.marker >= mirror_end)
        {
            if ended.time <= self.deadline() {
                seen.insert((ended.producer, ended.time));
            } else if ended.time.ms_since(taken) > self.margin_ms {
                // The marker is newer than the journal that contains it, so a clock was wrong. In other partitions, this
                // transaction's markers can be in older journals that are not loaded. The restore would abort it only here.
                return Err("has a transaction marker with a future timestamp");
            } else if (partition.log_start..partition.end).contains(&ended.marker) {
                partition.reverted.push(ended);
            }
        }
        for open in &track.entry.open {
            let commits =
                self.commits(open, track, &seen).ok_or("has a transaction whose outcome is unknown")?;
            partition.added.push((*open, commits));
        }
        Ok(partition)
    }

    /// Returns whether the restore commits `open`. It does so only if the producer's last commit decision belongs to `open`.
    /// Returns `None` if the journals do not show whether the decision belongs to `open` or to the transaction before it.
    fn commits(
        &self,
        open: &OpenTransaction,
        track: &Track<'_>,
        seen: &BTreeSet<(ProducerId, Timestamp)>,
    ) -> Option<bool> {
        let last = self.decisions.get(&open.producer).and_then(|it| it.last_key_value());
        let Some((&decided, decision)) = last else { return Some(false) };
        if decision.is_complete
            || !decision.partitions.contains(&track.entry.key)
            || seen.contains(&(open.producer, decided))
        {
            return Some(false);
        }
        let lacks_marker = track.known_from() < decided.plus_ms(-self.margin_ms);
        (lacks_marker || (decision.is_pending && track.was_open(open, self.earliest()))).then_some(true)
    }

    /// Returns T - m. An event with an earlier timestamp, from any broker's clock, happened before the point.
    fn earliest(&self) -> Timestamp {
        self.time.plus_ms(-self.margin_ms)
    }

    fn deadline(&self) -> Timestamp {
        self.time.plus_ms(-2 * self.margin_ms)
    }
}
