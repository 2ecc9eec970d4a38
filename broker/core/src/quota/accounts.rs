//! The quota usage of each client or address, in a table of bounded size.
//!
//! An entry that was idle for [`IDLE_MS`] is removed. If the table is still full, the least recently used 25% of the entries are
//! removed.

use std::collections::HashMap;
use std::hash::Hash;

use milena_protocol::Timestamp;

use super::Bucket;

/// The maximum number of accounts in one table.
const ACCOUNTS_MAX: usize = 20_000;
/// The idle time after which an account is removed, as in Apache Kafka.
const IDLE_MS: i64 = 3_600_000;
/// The interval between checks for idle accounts.
const SWEEP_INTERVAL_MS: i64 = 60_000;

/// The usage and throttling statistics of one client or address.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Account {
    /// The recent usage that still counts against the limit.
    pub bucket: Bucket,
    /// The total usage since the account was created.
    pub total: f64,
    /// The number of times that the client was throttled.
    pub pauses: u64,
    /// The total throttle time, in milliseconds.
    pub paused_ms: u64,
}

impl Account {
    /// Records a throttle time, if it is positive.
    pub fn record_pause(&mut self, pause_ms: i64) {
        if let Ok(pause_ms @ 1..) = u64::try_from(pause_ms) {
            self.pauses += 1;
            self.paused_ms = self.paused_ms.saturating_add(pause_ms);
        }
    }
}

/// The quota usage of each client or address. `K` identifies the client or address.
#[derive(Debug, Clone)]
pub struct Accounts<K> {
    accounts: HashMap<K, Account>,
    swept: Timestamp,
}

impl<K> Default for Accounts<K> {
    fn default() -> Self {
        Self { accounts: HashMap::new(), swept: Timestamp(0) }
    }
}

impl<K: Eq + Hash> Accounts<K> {
    /// Returns the account of `owner`, creating it if necessary. `own` copies the key before a new account is stored.
    pub fn get_or_insert(&mut self, now: Timestamp, owner: K, own: impl FnOnce(&K) -> K) -> &mut Account {
        if now.ms_since(self.swept) >= SWEEP_INTERVAL_MS {
            self.swept = now;
            self.accounts.retain(|_, account| now.ms_since(account.bucket.at()) < IDLE_MS);
        }
        let is_new = !self.accounts.contains_key(&owner);
        if is_new && self.accounts.len() >= ACCOUNTS_MAX {
            self.drop_quarter();
        }
        let owner = if is_new { own(&owner) } else { owner };
        self.accounts.entry(owner).or_default()
    }

    /// Iterates over all accounts.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &Account)> {
        self.accounts.iter()
    }

    fn drop_quarter(&mut self) {
        let mut used: Vec<Timestamp> = self.accounts.values().map(|account| account.bucket.at()).collect();
        let (_, last_idle, _) = used.select_nth_unstable(ACCOUNTS_MAX / 4);
        let last_idle = *last_idle;
        let mut left = ACCOUNTS_MAX / 4;
        // Among accounts with the same idle time, remove only as many as necessary.
        self.accounts.retain(|_, account| {
            let leaves = left > 0 && account.bucket.at() <= last_idle;
            left -= usize::from(leaves);
            !leaves
        });
    }
}

#[cfg(test)]
mod tests {
    use super::super::Limit;
    use super::*;

    const LIMIT: Limit = Limit { rate: 1.0, burst_ms: 1_000, pause_ms_max: 1_000 };

    fn used_at(accounts: &mut Accounts<usize>, now: i64, owners: std::ops::Range<usize>) {
        for owner in owners {
            accounts.get_or_insert(Timestamp(now), owner, |owner| *owner).bucket.take(
                Timestamp(now),
                1.0,
                LIMIT,
            );
        }
    }

    #[test]
    fn idle_accounts_leave() {
        let mut accounts = Accounts::default();
        used_at(&mut accounts, 0, 0..10);
        used_at(&mut accounts, IDLE_MS - 1, 0..2);
        assert_eq!(accounts.iter().count(), 10);
        used_at(&mut accounts, IDLE_MS + SWEEP_INTERVAL_MS, 0..1);
        assert_eq!(accounts.iter().count(), 2);
    }

    #[test]
    fn full_table_drops_those_that_were_idle_longest() {
        let mut accounts = Accounts::default();
        used_at(&mut accounts, 1, 0..ACCOUNTS_MAX / 2);
        used_at(&mut accounts, 2, ACCOUNTS_MAX / 2..ACCOUNTS_MAX);
        used_at(&mut accounts, 3, ACCOUNTS_MAX..ACCOUNTS_MAX + 1);
        let left = |owners: std::ops::Range<usize>| {
            accounts.iter().filter(|(owner, _)| owners.contains(owner)).count()
        };
        assert_eq!(left(0..ACCOUNTS_MAX / 2), ACCOUNTS_MAX / 4);
        assert_eq!(left(ACCOUNTS_MAX / 2..ACCOUNTS_MAX + 1), ACCOUNTS_MAX / 2 + 1);
    }
}
