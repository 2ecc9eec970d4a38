//! Charges the state of one coordinator to the clients that have written it, and rejects their growth at the budget.

use std::collections::BTreeMap;
use std::time::Duration;

use bytestring::ByteString;
use milena_core::machine::{EntrySize, MemoryUse};
use milena_protocol::ErrorCode;
use tokio::time::Instant;

use crate::memory::{Account, Charge, Growth, Purpose};

const POOL: Purpose = Purpose::Coordinators;
/// The interval at which the state outside the entries is measured again, because timers shrink it.
const RECOUNT_INTERVAL: Duration = Duration::from_secs(30);

/// The sender of a request that can add state to the group or transactional id `id`.
pub(super) struct Payer {
    pub(super) account: Account,
    pub(super) id: ByteString,
}

pub(super) struct StateMemory {
    node: Account,
    entries: BTreeMap<u64, Charge>,
    /// See [`MemoryUse::other_bytes`].
    others: BTreeMap<ByteString, Charge>,
    /// True if `others` may be too low for the current request.
    has_grown: bool,
    pub(super) recount_at: Option<Instant>,
}

impl StateMemory {
    pub(super) fn new(node: Account) -> Self {
        Self { node, entries: BTreeMap::new(), others: BTreeMap::new(), has_grown: false, recount_at: None }
    }

    pub(super) fn check_request<M: MemoryUse>(
        &mut self,
        machine: &M,
        request: &M::Request,
        payer: &Payer,
    ) -> Result<(), ErrorCode> {
        let bytes = machine.other_growth(request);
        self.has_grown = bytes > 0;
        self.check(&payer.account, payer, bytes, self.has_grown)
    }

    /// Fails only if the records together add more than they remove.
    pub(super) fn check_records<M: MemoryUse>(
        &self,
        records: &[M::Record],
        payer: &Payer,
    ) -> Result<(), ErrorCode> {
        let (mut added, mut removed, mut is_new, mut account) = (0_usize, 0, false, &payer.account);
        for size in sizes::<M>(records) {
            let known = self.entries.get(&size.key);
            added += size.bytes;
            removed += known.filter(|_| !size.is_added).map_or(0, Charge::bytes);
            is_new |= known.is_none() && !size.is_added;
            account = self.account(Some(payer), known);
        }
        self.check(account, payer, added.saturating_sub(removed), is_new)
    }

    /// Existing groups and producers get a retriable error, because clients treat any other as fatal.
    fn check(&self, account: &Account, payer: &Payer, bytes: usize, is_new: bool) -> Result<(), ErrorCode> {
        let (growth, code) = match is_new {
            true if !self.others.contains_key(&payer.id) => (Growth::New, super::OVER_BUDGET),
            true => (Growth::Entry, ErrorCode::CoordinatorNotAvailable),
            false => (Growth::Update, ErrorCode::CoordinatorNotAvailable),
        };
        account.check(POOL, bytes, growth).map_err(|_| code)
    }

    /// Counts records that are in the log.
    pub(super) fn apply<M: MemoryUse>(&mut self, records: &[M::Record], payer: Option<&Payer>) {
        for EntrySize { key, bytes, is_added } in sizes::<M>(records) {
            let known = self.entries.get(&key);
            let before = known.map_or(0, Charge::bytes);
            let bytes = bytes + if is_added { before } else { 0 };
            self.has_grown |= known.is_none();
            if bytes == 0 {
                self.entries.remove(&key);
            } else if bytes != before {
                self.entries.insert(key, self.account(payer, known).charge(POOL, bytes));
            }
        }
    }

    /// A timer or another broker changes an entry on behalf of its last client.
    fn account<'a>(&'a self, payer: Option<&'a Payer>, known: Option<&'a Charge>) -> &'a Account {
        let client = payer.map(|payer| &payer.account).filter(|account| !account.is_node());
        client.or(known.map(|charge| &charge.account)).unwrap_or(&self.node)
    }

    pub(super) fn finish_request(&mut self, machine: &impl MemoryUse, payer: Payer) {
        if self.has_grown
            && let bytes @ 1.. = machine.other_bytes(&payer.id)
        {
            self.others.insert(payer.id, payer.account.charge(POOL, bytes));
            self.recount_at.get_or_insert_with(|| Instant::now() + RECOUNT_INTERVAL);
        }
    }

    pub(super) fn recount_if_due(&mut self, machine: &impl MemoryUse) {
        if self.recount_at.is_some_and(|at| at <= Instant::now()) {
            self.others.retain(|id, charge| {
                charge.resize(machine.other_bytes(id));
                charge.bytes() > 0
            });
            self.recount_at = (!self.others.is_empty()).then(|| Instant::now() + RECOUNT_INTERVAL);
        }
    }
}

fn sizes<M: MemoryUse>(records: &[M::Record]) -> Vec<EntrySize> {
    let mut sizes = Vec::with_capacity(records.len());
    records.iter().for_each(|record| M::entry_sizes(record, &mut sizes));
    sizes
}
