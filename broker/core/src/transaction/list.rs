//! ListTransactions: lists the transactional ids that match a filter.

use bytestring::ByteString;
use milena_protocol::{ProducerId, Timestamp};

use super::request::ListFilter;
use super::{Transaction, Transactions};

impl Transactions {
    pub(super) fn list(
        &self,
        now: Timestamp,
        filter: &ListFilter,
    ) -> Vec<(ByteString, ProducerId, &'static str)> {
        let passes = |id: &str, transaction: &Transaction| {
            (filter.states.is_empty() || filter.states.iter().any(|state| *state == transaction.state.name()))
                && (filter.producers.is_empty() || filter.producers.contains(&transaction.producer_id))
                && (filter.longer_than_ms < 0 || now.ms_since(transaction.started_at) > filter.longer_than_ms)
                && filter.pattern.as_ref().is_none_or(|pattern| pattern.is_match(id))
        };
        let ids = self.ids.iter().filter(|(id, transaction)| passes(id, transaction));
        ids.map(|(id, transaction)| (id.clone(), transaction.producer_id, transaction.state.name())).collect()
    }
}
