//! InitProducerId: assigns the producer id and epoch of a transactional id. "Idle" below means Empty, CompleteCommit or
//! CompleteAbort.
//!
//! | state of the id | epoch in the request | result |
//! |---|---|---|
//! | new | any | a new producer id, epoch 0 |
//! | idle | none | the next epoch |
//! | idle | the current epoch | the next epoch: the producer is recovering from an error |
//! | idle | the previous epoch | the current epoch: a response was lost |
//! | idle, epochs exhausted | none, or the current epoch | a new producer id, epoch 0 |
//! | Ongoing | none, or the current epoch | CONCURRENT_TRANSACTIONS, and the transaction is aborted |
//! | Prepare* | any | CONCURRENT_TRANSACTIONS |
//! | any | another producer id or epoch | PRODUCER_FENCED |

use milena_protocol::{ErrorCode, ProducerEpoch, ProducerId, Timestamp};

use super::request::{Init, Producer, Reply};
use super::settings::ID_BYTES_MAX;
use super::{NO_ID, State, Step, Transaction, Transactions, check_id_limit, is_exhausted};

impl Transactions {
    pub(super) fn init(&self, now: Timestamp, request: &Init) -> Step {
        match self.initialized(now, request, request.fresh.unwrap_or(NO_ID)) {
            Ok(next) if request.fresh.is_none() && self.needs_id(&request.id, &next) => {
                Step::reply_only(Reply::Init(Ok(None)))
            }
            Ok(next) => {
                let producer = Producer { id: next.producer_id, epoch: next.epoch };
                // The client retries until the abort markers of the old transaction are written.
                let is_busy = next.state.is_decided();
                let result =
                    if is_busy { Err(ErrorCode::ConcurrentTransactions) } else { Ok(Some(producer)) };
                Step { next: Some(next), reply: Reply::Init(result) }
            }
            Err(code) => Step::reply_only(Reply::Init(Err(code))),
        }
    }

    /// Returns whether the transactional id needs a new producer id, either now or after its open transaction is aborted.
    fn needs_id(&self, id: &str, next: &Transaction) -> bool {
        let runs_out = || self.ids.get(id).is_some_and(|known| is_exhausted(known.epoch));
        next.producer_id == NO_ID || next.state.is_decided() && runs_out()
    }

    fn initialized(
        &self,
        now: Timestamp,
        request: &Init,
        fresh: ProducerId,
    ) -> Result<Transaction, ErrorCode> {
        if !(1..=self.settings.timeout_ms_max).contains(&request.timeout_ms) {
            return Err(ErrorCode::InvalidTransactionTimeout);
        }
        let Some(known) = self.ids.get(&request.id) else {
            if request.id.len() > ID_BYTES_MAX {
                return Err(ErrorCode::InvalidRequest);
            }
            check_id_limit(self.ids.len())?;
            return Ok(Transaction::new(fresh, request.timeout_ms, now));
        };
        if known.state.is_decided() {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        let is_same_producer = |producer: Producer| {
            producer.id == known.producer_id
                || producer.id == known.previous_producer_id && is_exhausted(producer.epoch)
        };
        if !request.expected.is_none_or(is_same_producer) {
            return Err(ErrorCode::ProducerFenced);
        }
        let epoch = request.expected.map(|producer| producer.epoch);
        if known.state == State::Ongoing {
            // A fenced producer must not abort the transaction of its successor.
            let is_current = epoch.is_none_or(|epoch| epoch == known.epoch);
            return if is_current {
                Ok(known.fenced(request.level, fresh, now))
            } else {
                Err(ErrorCode::ProducerFenced)
            };
        }
        let last = if epoch.is_some() { known.epoch } else { ProducerEpoch::NONE };
        let assign = |id, epochs| known.with_producer(id, epochs, request.timeout_ms, now);
        match epoch {
            Some(epoch) if epoch != known.epoch && epoch != known.last_epoch => {
                Err(ErrorCode::ProducerFenced)
            }
            Some(epoch) if epoch != known.epoch => {
                Ok(assign(known.producer_id, (known.epoch, known.last_epoch)))
            }
            _ if is_exhausted(known.epoch) => Ok(assign(fresh, (ProducerEpoch(0), last))),
            _ => Ok(assign(known.producer_id, (ProducerEpoch(known.epoch.0 + 1), last))),
        }
    }
}
