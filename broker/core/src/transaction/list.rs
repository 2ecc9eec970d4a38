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
        let passes = |it: &Transaction| {
            filter.longer_than_ms < 0 || now.ms_since(it.started_at) > filter.longer_than_ms
        };
        let ids = self.ids.iter().filter(|(_, transaction)| passes(transaction));
        ids.map(|(id, transaction)| (id.clone(), transaction.producer_id, transaction.state.name())).collect()
    }
}
