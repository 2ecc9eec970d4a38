//! EndTxn: a producer commits or aborts its transaction.
//!
//! The table shows the result for each state and transaction protocol version. In a cell with two results, the first is for a
//! commit and the second is for an abort. "Invalid" is INVALID_TXN_STATE. "No-op" is success without a change. "An empty abort"
//! aborts a transaction without partitions, which bumps the epoch.
//!
//! | state | version 2, current epoch | version 2, previous epoch | older versions |
//! |---|---|---|---|
//! | Empty | invalid / an empty abort | PRODUCER_FENCED | invalid |
//! | Ongoing | moves to Prepare* | PRODUCER_FENCED | moves to Prepare* |
//! | Prepare* | CONCURRENT_TRANSACTIONS | CONCURRENT_TRANSACTIONS | CONCURRENT_TRANSACTIONS |
//! | CompleteCommit | invalid / an empty abort | no-op / invalid | no-op / invalid |
//! | CompleteAbort | invalid / an empty abort | invalid / no-op | invalid / no-op |
//!
//! A request has the previous epoch if the producer retries it because the response was lost. If the first attempt had the
//! highest allowed epoch, the coordinator assigned a new producer id. The retry then has the previous producer id.

use milena_protocol::{ErrorCode, ProducerEpoch, Timestamp};

use super::request::{End, Producer, Reply};
use super::{NO_ID, State, Step, Transaction, Transactions, VERSION_WITH_EPOCHS, is_exhausted};

impl Transactions {
    pub(super) fn end(&self, now: Timestamp, request: &End) -> Step {
        let reject = |code| Step::reply_only(Reply::End(Err(code)));
        let Some(known) = self.ids.get(&request.id) else {
            return reject(ErrorCode::InvalidProducerIdMapping);
        };
        let has_epochs = request.version >= VERSION_WITH_EPOCHS;
        if has_epochs && known.state.is_decided() {
            return reject(ErrorCode::ConcurrentTransactions);
        }
        let is_repeated = has_epochs && is_repeated(known, request.producer);
        if known.producer_id != request.producer.id && !is_repeated {
            return reject(ErrorCode::InvalidProducerIdMapping);
        }
        if known.epoch != request.producer.epoch && !is_repeated {
            return reject(ErrorCode::ProducerFenced);
        }
        let current = Producer { id: known.producer_id, epoch: known.epoch };
        match known.state {
            State::PrepareCommit | State::PrepareAbort => reject(ErrorCode::ConcurrentTransactions),
            State::Empty | State::Ongoing if is_repeated => reject(ErrorCode::ProducerFenced),
            State::Ongoing => decide(known, request, now),
            _ if has_epochs && !is_repeated && !request.is_commit => decide(known, request, now),
            State::CompleteCommit if request.is_commit && (is_repeated || !has_epochs) => {
                Step::confirm_retry(known, request.version, Reply::End(Ok(Some(current))))
            }
            State::CompleteAbort if !request.is_commit && (is_repeated || !has_epochs) => {
                Step::confirm_retry(known, request.version, Reply::End(Ok(Some(current))))
            }
            _ => reject(ErrorCode::InvalidTxnState),
        }
    }
}

/// Returns true if the request is a retry for the previous transaction. Ending that transaction bumped the epoch, so a retry has
/// the previous epoch.
fn is_repeated(known: &Transaction, producer: Producer) -> bool {
    let next = ProducerEpoch(producer.epoch.0.saturating_add(1));
    let has_run_out = producer.id == known.previous_producer_id
        && producer.epoch == ProducerEpoch(i16::MAX - 1)
        && known.epoch == ProducerEpoch(0);
    has_run_out || producer.id == known.producer_id && known.epoch == next
}

fn decide(known: &Transaction, request: &End, now: Timestamp) -> Step {
    let needs_id = request.version >= VERSION_WITH_EPOCHS && is_exhausted(known.epoch);
    if needs_id && request.fresh.is_none() {
        return Step::reply_only(Reply::End(Ok(None)));
    }
    let next = known.decided(request.is_commit, request.version, request.fresh.unwrap_or(NO_ID), now);
    let after = next.completed(now);
    let reply = Reply::End(Ok(Some(Producer { id: after.producer_id, epoch: after.epoch })));
    Step { next: Some(next), reply }
}
