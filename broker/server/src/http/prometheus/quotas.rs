//! Usage and throttle time of clients that have a quota.
//!
//! As in Apache Kafka, the `user` or `client_id` label is empty if all users or client ids share the quota.

use std::fmt;

use milena_core::quota::{Account, QuotaKey};

use crate::broker::Broker;
use crate::metrics::{Family, Page, family};
use crate::request::quotas::Quota;

type Accounts = Vec<(QuotaKey, Account)>;

pub(super) fn write(broker: Option<&Broker>, page: &mut Page<'_>) -> fmt::Result {
    let quotas = broker.map(|broker| broker.quotas.all().map(|quota| (quota, quota.accounts())));
    let [produced, fetched, time, _] = match &quotas {
        Some(quotas) => quotas.each_ref().map(|(_, accounts)| &accounts[..]),
        None => [&[][..]; 4],
    };
    page.counters(PRODUCED, used(produced, |account| account.total as u64))?;
    page.counters(FETCHED, used(fetched, |account| account.total as u64))?;
    page.counters(TIME, used(time, |account| account.total / 100.0))?;
    let quotas = quotas.as_ref().map_or(&[][..], |quotas| &quotas[..]);
    page.counters(PAUSES, pauses(quotas, |account| account.pauses))?;
    page.counters(PAUSED, pauses(quotas, |account| account.paused_ms as f64 / 1000.0))
}

fn names(quota_key: &QuotaKey) -> (&str, &str) {
    (quota_key.user.as_deref().unwrap_or_default(), quota_key.client_id.as_deref().unwrap_or_default())
}

fn used<T>(
    accounts: &[(QuotaKey, Account)],
    value: fn(&Account) -> T,
) -> impl Iterator<Item = ([(&'static str, &str); 2], T)> {
    accounts.iter().map(move |(quota_key, account)| {
        let (user, client_id) = names(quota_key);
        ([("user", user), ("client_id", client_id)], value(account))
    })
}

fn pauses<'a, T>(
    quotas: &'a [(&'a Quota, Accounts)],
    value: fn(&Account) -> T,
) -> impl Iterator<Item = ([(&'static str, &'a str); 3], T)> {
    quotas.iter().flat_map(move |(quota, accounts)| {
        accounts.iter().map(move |(quota_key, account)| {
            let (user, client_id) = names(quota_key);
            ([("quota", quota.key()), ("user", user), ("client_id", client_id)], value(account))
        })
    })
}

const PRODUCED: Family =
    family("milena_client_produced_bytes", "Bytes of Produce requests of clients with a producer_byte_rate");
const FETCHED: Family =
    family("milena_client_fetched_bytes", "Bytes of records fetched by clients with a consumer_byte_rate");
const TIME: Family = family(
    "milena_client_request_time_seconds",
    "Time spent on requests of clients with a request_percentage",
);
const PAUSES: Family =
    family("milena_client_throttles", "Number of times that a client was throttled by a quota");
const PAUSED: Family =
    family("milena_client_throttle_time_seconds", "Total time that a client was throttled by a quota");
