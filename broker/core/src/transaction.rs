//! The coordinator of the transactional ids of one `__transaction_state` partition (KIP-98, KIP-890).
//!
//! | state | from | caused by |
//! |---|---|---|
//! | Empty | a new id, Empty, Complete* | [`Request::Init`] |
//! | Ongoing | Empty, Ongoing, Complete* | [`Request::Add`] |
//! | PrepareCommit, PrepareAbort | Ongoing; a version 2 abort also from Empty and Complete* | see below |
//! | CompleteCommit, CompleteAbort | its Prepare* | [`Request::Marked`]: every marker is written |
//!
//! A transaction enters Prepare* through [`Request::End`], a timeout, or [`Request::Init`] while it is open. Prepare* is the
//! decision: once its record is committed, the outcome never changes. Markers are written after that record is committed, and a
//! new coordinator writes them again if it loads the transaction in a Prepare* state.
//!
//! Two protocol versions are supported. In the older one, a producer keeps its epoch across transactions. In version 2, the end
//! of each transaction bumps the epoch, so that a delayed request cannot affect the next transaction. Producers get epochs up to
//! 32,766. Epoch 32,767 is reserved, so that the coordinator can always bump the epoch to fence a producer.
//!
//! Source: `TransactionCoordinator` and `TransactionMetadata` of Apache Kafka 4.3. Deliberate differences:
//!
//! - The state changes as soon as a record is appended, so only Prepare* causes CONCURRENT_TRANSACTIONS.
//! - InitProducerId with an old epoch cannot abort the transaction of a newer epoch.
//! - The abort of a transaction without partitions completes in one step.
//! - In the older protocol, a retry writes the unchanged state again.

use std::collections::BTreeMap;

use bytestring::ByteString;
use milena_protocol::{ErrorCode, ProducerEpoch, ProducerId, Timestamp};

use crate::machine::{CallId, EntrySize, Machine, MemoryUse, Outcome};

mod commits;
mod end;
mod init;
mod list;
mod record;
mod request;
mod settings;
mod state;

pub use commits::{CommitReport, DecidedCommit, ReportCommits};
pub use record::TransactionRecord;
pub use request::*;
pub use settings::TransactionSettings;
pub use state::{State, Transaction};

use settings::{EXPIRED_PER_STEP_MAX, EXPIRY_PAUSE_MS, IDS_MAX};

/// The records, replies and effects of one coordinator step.
pub type TransactionOutcome = Outcome<TransactionRecord, Reply, Effect>;

/// The first transaction protocol version in which the end of every transaction bumps the producer epoch.
pub const VERSION_WITH_EPOCHS: i16 = 2;

/// The transactional ids of one partition.
#[derive(Debug, Clone, PartialEq)]
pub struct Transactions {
    settings: TransactionSettings,
    ids: BTreeMap<ByteString, Transaction>,
    /// The leader epoch of this coordinator. Partitions use it to reject markers from an earlier coordinator.
    coordinator_epoch: i32,
    next_search: Timestamp,
    next_expiry: Timestamp,
    commits: commits::Commits,
}

/// The result of one request: the state to write for the transactional id, if any, and the reply.
struct Step {
    next: Option<Transaction>,
    reply: Reply,
}

impl Step {
    fn reply_only(reply: Reply) -> Self {
        Self { next: None, reply }
    }

    /// Confirms a request that the state `known` already satisfies.
    ///
    /// In the older protocol, a request of a later transaction looks like a retry to a coordinator that was replaced without
    /// noticing. The reply therefore waits for a copy of the state's record, which such a coordinator cannot commit.
    fn confirm_retry(known: &Transaction, version: i16, reply: Reply) -> Self {
        Self { next: (version < VERSION_WITH_EPOCHS).then(|| known.clone()), reply }
    }
}

impl Transactions {
    /// Creates an empty coordinator. Call `replay` to load its state.
    pub fn new(settings: TransactionSettings) -> Self {
        Self {
            settings,
            ids: BTreeMap::new(),
            coordinator_epoch: -1,
            next_search: Timestamp(0),
            next_expiry: Timestamp(0),
            commits: commits::Commits::default(),
        }
    }

    /// Finishes the log replay. Returns an effect that writes the markers again for every transaction in a Prepare* state.
    pub fn loaded(&mut self, now: Timestamp, coordinator_epoch: i32) -> TransactionOutcome {
        self.coordinator_epoch = coordinator_epoch;
        self.next_search = now.plus_ms(self.settings.search_interval_ms);
        self.next_expiry = now.plus_ms(self.settings.expiry_interval_ms);
        let decided = self.ids.iter().filter(|(_, transaction)| transaction.state.is_decided());
        let effects = decided.map(|(id, transaction)| self.markers(id, transaction)).collect();
        Outcome { effects, ..Outcome::default() }
    }

    fn markers(&self, id: &ByteString, transaction: &Transaction) -> Effect {
        assert!(transaction.state.is_decided(), "markers follow a decision");
        Effect::WriteMarkers(Markers {
            id: id.clone(),
            producer_id: transaction.producer_id,
            epoch: transaction.epoch,
            coordinator_epoch: self.coordinator_epoch,
            is_commit: transaction.state == State::PrepareCommit,
            version: transaction.version,
            partitions: transaction.partitions.clone(),
            decided: self.settings.backs_up.then_some(transaction.updated_at),
        })
    }

    /// Returns the transaction of `id` after checking that the producer id and epoch match `producer`.
    fn checked_transaction(&self, id: &ByteString, producer: Producer) -> Result<&Transaction, ErrorCode> {
        let transaction = self.ids.get(id).ok_or(ErrorCode::InvalidProducerIdMapping)?;
        if transaction.producer_id != producer.id {
            return Err(ErrorCode::InvalidProducerIdMapping);
        }
        if transaction.epoch != producer.epoch {
            return Err(ErrorCode::ProducerFenced);
        }
        Ok(transaction)
    }

    fn add(&self, now: Timestamp, request: AddPartitions) -> Step {
        let reject = |code| Step::reply_only(Reply::Add(Err(code)));
        if self.ids.get(&request.id).is_some_and(|transaction| transaction.state.is_decided()) {
            return reject(ErrorCode::ConcurrentTransactions);
        }
        let transaction = match self.checked_transaction(&request.id, request.producer) {
            Ok(transaction) => transaction,
            Err(code) => return reject(code),
        };
        if transaction.state == State::Ongoing && request.partitions.is_subset(&transaction.partitions) {
            return Step::confirm_retry(transaction, request.version, Reply::Add(Ok(())));
        }
        Step {
            next: Some(transaction.with_partitions(request.partitions, request.version, now)),
            reply: Reply::Add(Ok(())),
        }
    }

    fn verify(&self, request: &AddPartitions) -> Result<Vec<(TopicPartition, ErrorCode)>, ErrorCode> {
        let transaction = self.checked_transaction(&request.id, request.producer)?;
        if transaction.state.is_decided() {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        let is_in = |partition: &TopicPartition| match transaction.partitions.contains(partition) {
            true => ErrorCode::None,
            false => ErrorCode::TransactionAbortable,
        };
        Ok(request.partitions.iter().map(|partition| (partition.clone(), is_in(partition))).collect())
    }

    /// Returns the aborted state if the transaction is open and has exceeded its timeout.
    fn time_out(&self, now: Timestamp, request: &TimeOut) -> Option<Transaction> {
        let transaction = self.checked_transaction(&request.id, request.producer).ok()?;
        let is_timed_out = transaction.state == State::Ongoing && transaction.is_timed_out(now);
        is_timed_out.then(|| transaction.fenced(request.level, request.fresh, now))
    }

    fn complete(&self, now: Timestamp, id: &ByteString, producer: Producer) -> Option<Transaction> {
        let transaction = self.checked_transaction(id, producer).ok()?;
        transaction.state.is_decided().then(|| transaction.completed(now))
    }

    /// Appends the record for the new state. For a Prepare* state, also adds the effect that writes the markers.
    fn write(&self, id: ByteString, next: Transaction, out: &mut TransactionOutcome) {
        if next.state.is_decided() {
            out.effects.push(self.markers(&id, &next));
        }
        out.records.push(TransactionRecord { id, value: Some(next) });
    }

    fn find_timed_out(&mut self, now: Timestamp) -> TransactionOutcome {
        self.next_search = now.plus_ms(self.settings.search_interval_ms);
        let late =
            |transaction: &Transaction| transaction.state == State::Ongoing && transaction.is_timed_out(now);
        let late = self.ids.iter().filter(|(_, transaction)| late(transaction));
        let effect = |(id, transaction): (&ByteString, &Transaction)| {
            Effect::TimeOut(id.clone(), Producer { id: transaction.producer_id, epoch: transaction.epoch })
        };
        Outcome { effects: late.map(effect).collect(), ..Outcome::default() }
    }

    fn expire(&mut self, now: Timestamp) -> TransactionOutcome {
        let is_old = |transaction: &Transaction| {
            !transaction.state.is_open()
                && now.ms_since(transaction.updated_at) >= self.settings.id_expiration_ms
        };
        let old = self.ids.iter().filter(|(_, transaction)| is_old(transaction)).take(EXPIRED_PER_STEP_MAX);
        let records: Vec<_> = old.map(|(id, _)| TransactionRecord { id: id.clone(), value: None }).collect();
        let is_all = records.len() < EXPIRED_PER_STEP_MAX;
        self.next_expiry =
            now.plus_ms(if is_all { self.settings.expiry_interval_ms } else { EXPIRY_PAUSE_MS });
        Outcome { records, ..Outcome::default() }
    }
}

impl Machine for Transactions {
    type Request = Request;
    type Record = TransactionRecord;
    type Reply = Reply;
    type Effect = Effect;

    fn handle(&mut self, now: Timestamp, ticket: CallId, request: Request) -> TransactionOutcome {
        let mut out = Outcome::default();
        let (id, step) = match request {
            Request::Init(request) => (request.id.clone(), self.init(now, &request)),
            Request::Add(request) => (request.id.clone(), self.add(now, request)),
            Request::End(request) => (request.id.clone(), self.end(now, &request)),
            Request::Verify(request) => {
                (request.id.clone(), Step::reply_only(Reply::Verify(self.verify(&request))))
            }
            Request::TimeOut(request) => {
                let next = self.time_out(now, &request);
                (request.id, Step { next, reply: Reply::Done })
            }
            Request::Marked(id, producer) => {
                let next = self.complete(now, &id, producer);
                (id, Step { next, reply: Reply::Done })
            }
            Request::Describe(id) => {
                let found = self.ids.get(&id).cloned();
                (id, Step::reply_only(Reply::Describe(found)))
            }
            Request::List(filter) => {
                (ByteString::new(), Step::reply_only(Reply::List(self.list(now, &filter))))
            }
            Request::Commits(ReportCommits) => {
                (ByteString::new(), Step::reply_only(Reply::Commits(self.report_commits())))
            }
        };
        if let Some(mut next) = step.next {
            match self.ids.get(&id) {
                Some(known) => known.check_transition(&next),
                None => debug_assert_eq!(next.state, State::Empty, "a new id has no transaction"),
            }
            if self.settings.backs_up {
                self.keep_order(now, &id, &mut next);
            }
            let is_idle = next.state.is_decided() && next.partitions.is_empty();
            let completed = is_idle.then(|| next.completed(next.updated_at));
            if let Some(completed) = completed {
                // There are no partitions to write markers to, so the transaction completes in the same step.
                out.records.push(TransactionRecord { id: id.clone(), value: Some(next) });
                out.records.push(TransactionRecord { id, value: Some(completed) });
            } else {
                self.write(id, next, &mut out);
            }
        }
        out.replies.push((ticket, step.reply));
        out
    }

    fn replay(&mut self, record: &TransactionRecord) {
        let replaced = match &record.value {
            Some(transaction) => self.ids.insert(record.id.clone(), transaction.clone()),
            None => self.ids.remove(&record.id),
        };
        if self.settings.backs_up {
            self.commits.replay(record, replaced);
        }
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        (!self.ids.is_empty()).then(|| self.next_search.min(self.next_expiry))
    }

    fn on_deadline(&mut self, now: Timestamp) -> TransactionOutcome {
        if now >= self.next_search { self.find_timed_out(now) } else { self.expire(now) }
    }
}

impl MemoryUse for Transactions {
    fn entry_sizes(TransactionRecord { id, value }: &TransactionRecord, sizes: &mut Vec<EntrySize>) {
        const ID_BYTES: usize = 512;
        const PARTITION_BYTES: usize = 128;
        let bytes = value.as_ref().map(|it| ID_BYTES + id.len() + it.partitions.len() * PARTITION_BYTES);
        sizes.push(EntrySize::new(id, bytes));
    }
}

/// Fails with COORDINATOR_NOT_AVAILABLE if the limit on transactional ids is reached.
fn check_id_limit(ids: usize) -> Result<(), ErrorCode> {
    if ids < IDS_MAX { Ok(()) } else { Err(ErrorCode::CoordinatorNotAvailable) }
}

/// Returns true if `epoch` has reached the highest value that a producer may use. The next bump then needs a new producer id.
fn is_exhausted(epoch: ProducerEpoch) -> bool {
    epoch.0 >= i16::MAX - 1
}

/// The value that means "no producer id".
const NO_ID: ProducerId = ProducerId(-1);

#[cfg(test)]
mod tests;
