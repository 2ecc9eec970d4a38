//! Reports commit decisions to the backup, so that a restore can complete a transaction whose markers are only partly written.
//!
//! The time of a decision identifies its transaction. It is stored in the Prepare* record, so a new coordinator uses the same.

use std::collections::BTreeSet;

use bytestring::ByteString;
use milena_protocol::{ProducerId, Timestamp};

use super::{State, TopicPartition, Transaction, TransactionRecord, Transactions};

/// A stored time that is further ahead comes from a wrong clock. The next decision may then have an earlier time.
const AHEAD_MS_MAX: i64 = 1_000;
/// Maximum number of partitions in the completed commits between two reports. Above it, the next report is not continuous.
pub(super) const COMPLETED_PARTITIONS_MAX: usize = 100_000;

/// Requests a [`CommitReport`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReportCommits;

/// The commits that are pending, and those that have completed since the previous report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitReport {
    /// False if completed commits may be missing, as in the first report of a coordinator.
    pub is_continuous: bool,
    /// The commits of one producer are in the order of their decisions.
    pub commits: Vec<DecidedCommit>,
}

/// A decision to commit a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecidedCommit {
    /// The producer id of the transaction's batches.
    pub producer: ProducerId,
    /// The time of the decision.
    pub decided: Timestamp,
    /// When the coordinator learned that all markers are committed.
    pub completed: Option<Timestamp>,
    /// The partitions of the transaction.
    pub partitions: BTreeSet<TopicPartition>,
}

/// The contents of the next report. Stays empty without backups.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Commits {
    /// The ids in PrepareCommit.
    pending: BTreeSet<ByteString>,
    /// `None` before the first report, and above the limit.
    completed: Option<Vec<DecidedCommit>>,
    completed_partitions: usize,
    /// The time of the last change. The time in its record can be ahead of the clock.
    changed_at: Timestamp,
}

impl Transactions {
    /// Raises the time of the state `next`, so that each decision of an id is later than the previous one.
    pub(super) fn keep_order(&mut self, now: Timestamp, id: &str, next: &mut Transaction) {
        self.commits.changed_at = now;
        if let Some(known) = self.ids.get(id).filter(|known| known.updated_at.ms_since(now) <= AHEAD_MS_MAX) {
            next.updated_at = now.max(known.updated_at.plus_ms(i64::from(next.state.is_decided())));
        }
    }

    pub(super) fn report_commits(&mut self) -> CommitReport {
        let completed = self.commits.completed.replace(Vec::new());
        self.commits.completed_partitions = 0;
        let pending = self.commits.pending.iter().filter_map(|id| self.ids.get(id));
        let pending = pending.map(|transaction| commit(transaction.clone(), None));
        CommitReport {
            is_continuous: completed.is_some(),
            commits: completed.into_iter().flatten().chain(pending).collect(),
        }
    }
}

impl Commits {
    /// `replaced` is the state of the id before `record`.
    pub(super) fn replay(&mut self, record: &TransactionRecord, replaced: Option<Transaction>) {
        if record.value.as_ref().is_some_and(|next| next.state == State::PrepareCommit) {
            self.pending.insert(record.id.clone());
        } else if self.pending.remove(&record.id)
            && let Some((completed, replaced)) = self.completed.as_mut().zip(replaced)
        {
            self.completed_partitions += replaced.partitions.len().max(1);
            completed.push(commit(replaced, Some(self.changed_at)));
            if self.completed_partitions > COMPLETED_PARTITIONS_MAX {
                self.completed = None;
            }
        }
    }
}

fn commit(prepared: Transaction, completed: Option<Timestamp>) -> DecidedCommit {
    debug_assert_eq!(prepared.state, State::PrepareCommit, "the backup learns only of commits");
    DecidedCommit {
        producer: prepared.producer_id,
        decided: prepared.updated_at,
        completed,
        partitions: prepared.partitions,
    }
}
