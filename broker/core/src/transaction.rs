//! The coordinator of the transactional ids of one `__transaction_state` partition (KIP-98, KIP-890).
//!
//! | state | from | caused by |
//! |---|---|---|
//! | Empty | nothing, Empty, Complete* | [`Request::Init`] |
//! | Ongoing | Empty, Ongoing, Complete* | [`Request::Add`] |
//! | PrepareCommit, PrepareAbort | Ongoing; an abort of version 2 also from Empty and Complete* | [`Request::End`], a time-out, [`Request::Init`] over an open transaction |
//! | CompleteCommit, CompleteAbort | its Prepare* | [`Request::Marked`]: every marker is written |
//!
//! Prepare* is the decision: once its record is committed, the outcome never changes. The markers are an effect of that
//! record, and an effect of every load that finds it.
//!
//! Two protocols meet here. In the older one a producer keeps its epoch from transaction to transaction. In version 2 each
//! transaction ends with the next epoch, so that what is late cannot touch the next transaction. Epochs up to 32,766 are
//! given to producers; the last one fences.
//!
//! Source: `TransactionCoordinator` and `TransactionMetadata` of Apache Kafka 4.3. Deliberate differences: the state follows
//! an append at once, so only Prepare* is CONCURRENT_TRANSACTIONS; InitProducerId with an old epoch cannot abort the
//! transaction of a newer one; an abort without partitions completes in one step.

use std::collections::BTreeMap;

use bytestring::ByteString;
use milena_protocol::{ErrorCode, ProducerEpoch, ProducerId, Timestamp};

use crate::machine::{Machine, Outcome, Ticket};

mod end;
mod init;
mod list;
mod record;
mod request;
mod settings;
mod state;

pub use record::TransactionRecord;
pub use request::*;
pub use settings::TransactionSettings;
pub use state::{State, Transaction};

use settings::{EXPIRED_PER_STEP_MAX, EXPIRY_PAUSE_MS, IDS_MAX};

/// What a step yields.
pub type TransactionOutcome = Outcome<TransactionRecord, Reply, Effect>;

/// The first version of the protocol in which every transaction ends with the next epoch.
pub const VERSION_WITH_EPOCHS: i16 = 2;

/// The transactional ids of one partition.
#[derive(Debug, Clone, PartialEq)]
pub struct Transactions {
    settings: TransactionSettings,
    ids: BTreeMap<ByteString, Transaction>,
    /// The epoch of this leader, by which partitions recognise markers of an earlier one.
    coordinator_epoch: i32,
    next_search: Timestamp,
    next_expiry: Timestamp,
}

/// What becomes of an id, and what the caller hears.
struct Step {
    next: Option<Transaction>,
    reply: Reply,
}

impl Step {
    fn answer(reply: Reply) -> Self {
        Self { next: None, reply }
    }
}

impl Transactions {
    /// A coordinator of nothing; `replay` fills it.
    pub fn new(settings: TransactionSettings) -> Self {
        Self {
            settings,
            ids: BTreeMap::new(),
            coordinator_epoch: -1,
            next_search: Timestamp(0),
            next_expiry: Timestamp(0),
        }
    }

    /// Ends the replay of the log. Every decided transaction that may lack markers gets them again.
    pub fn loaded(&mut self, now: Timestamp, coordinator_epoch: i32) -> TransactionOutcome {
        self.coordinator_epoch = coordinator_epoch;
        self.next_search = now.plus_ms(self.settings.search_interval_ms);
        self.next_expiry = now.plus_ms(self.settings.expiry_interval_ms);
        let decided = self.ids.iter().filter(|(_, transaction)| transaction.state.is_decided());
        let effects = decided.map(|(id, transaction)| self.markers(id, transaction)).collect();
        Outcome { effects, ..Outcome::default() }
    }

    fn markers(&self, id: &ByteString, transaction: &Transaction) -> Effect {
        Effect::WriteMarkers(Markers {
            id: id.clone(),
            producer_id: transaction.producer_id,
            epoch: transaction.epoch,
            coordinator_epoch: self.coordinator_epoch,
            is_commit: transaction.state == State::PrepareCommit,
            version: transaction.version,
            partitions: transaction.partitions.clone(),
        })
    }

    /// The id as the producer means it.
    fn owned(&self, id: &ByteString, producer: Producer) -> Result<&Transaction, ErrorCode> {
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
        let refused = |code| Step::answer(Reply::Add(Err(code)));
        if self.ids.get(&request.id).is_some_and(|transaction| transaction.state.is_decided()) {
            return refused(ErrorCode::ConcurrentTransactions);
        }
        let transaction = match self.owned(&request.id, request.producer) {
            Ok(transaction) => transaction,
            Err(code) => return refused(code),
        };
        if transaction.state == State::Ongoing && request.partitions.is_subset(&transaction.partitions) {
            return Step::answer(Reply::Add(Ok(())));
        }
        Step {
            next: Some(transaction.with(request.partitions, request.version, now)),
            reply: Reply::Add(Ok(())),
        }
    }

    fn verify(&self, request: &AddPartitions) -> Result<Vec<(TopicPartition, ErrorCode)>, ErrorCode> {
        let transaction = self.owned(&request.id, request.producer)?;
        if transaction.state.is_decided() {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        let is_in = |partition: &TopicPartition| match transaction.partitions.contains(partition) {
            true => ErrorCode::None,
            false => ErrorCode::TransactionAbortable,
        };
        Ok(request.partitions.iter().map(|partition| (partition.clone(), is_in(partition))).collect())
    }

    /// The transaction has run for longer than its producer allowed.
    fn time_out(&self, now: Timestamp, request: &TimeOut) -> Option<Transaction> {
        let transaction = self.owned(&request.id, request.producer).ok()?;
        let is_late = transaction.state == State::Ongoing && transaction.is_timed_out(now);
        is_late.then(|| transaction.fenced(request.level, request.fresh, now))
    }

    fn complete(&self, now: Timestamp, id: &ByteString, producer: Producer) -> Option<Transaction> {
        let transaction = self.owned(id, producer).ok()?;
        transaction.state.is_decided().then(|| transaction.completed(now))
    }

    /// Changes an id, and names what follows from its decision.
    fn write(&self, id: ByteString, next: Transaction, out: &mut TransactionOutcome) {
        if next.state.is_decided() {
            out.effects.push(self.markers(&id, &next));
        }
        out.records.push(TransactionRecord { id, value: Some(next) });
    }

    fn find_late(&mut self, now: Timestamp) -> TransactionOutcome {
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

    fn handle(&mut self, now: Timestamp, ticket: Ticket, request: Request) -> TransactionOutcome {
        let mut out = Outcome::default();
        let (id, step) = match request {
            Request::Init(request) => (request.id.clone(), self.init(now, &request)),
            Request::Add(request) => (request.id.clone(), self.add(now, request)),
            Request::End(request) => (request.id.clone(), self.end(now, &request)),
            Request::Verify(request) => {
                (request.id.clone(), Step::answer(Reply::Verify(self.verify(&request))))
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
                (id, Step::answer(Reply::Describe(found)))
            }
            Request::List(filter) => (ByteString::new(), Step::answer(Reply::List(self.list(now, &filter)))),
        };
        if let Some(next) = step.next {
            let is_idle = next.state.is_decided() && next.partitions.is_empty();
            let completed = is_idle.then(|| next.completed(now));
            if let Some(completed) = completed {
                // Nobody has to be told: the decision and its end are one step.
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
        match &record.value {
            Some(transaction) => drop(self.ids.insert(record.id.clone(), transaction.clone())),
            None => drop(self.ids.remove(&record.id)),
        }
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        (!self.ids.is_empty()).then(|| self.next_search.min(self.next_expiry))
    }

    fn on_deadline(&mut self, now: Timestamp) -> TransactionOutcome {
        if now >= self.next_search { self.find_late(now) } else { self.expire(now) }
    }
}

/// Whether there is room for another id.
fn has_room(ids: usize) -> Result<(), ErrorCode> {
    if ids < IDS_MAX { Ok(()) } else { Err(ErrorCode::CoordinatorNotAvailable) }
}

/// Whether no producer may get the epoch after this one.
fn is_exhausted(epoch: ProducerEpoch) -> bool {
    epoch.0 >= i16::MAX - 1
}

/// No id of a producer.
const NO_ID: ProducerId = ProducerId(-1);

#[cfg(test)]
mod tests;
