//! Limits the rate at which a client creates and deletes partitions (`controller_mutation_rate`, KIP-599).
//!
//! A request that has a [`Client`] is charged to the quota one topic at a time. Once the quota is exceeded, the result depends on
//! [`Client::is_strict`], which is true for newer request versions. If it is true, the remaining topics fail with
//! THROTTLING_QUOTA_EXCEEDED. Otherwise they are still processed. In both cases the response has a throttle time. Only the active
//! controller tracks usage, so a new controller starts from zero.
//!
//! Source: `ControllerMutationQuotaManager` of Apache Kafka.

use milena_protocol::{ErrorCode, Timestamp};

use super::{Client, Rejection, Settings};
use crate::metadata::MetadataImage;
use crate::quota::{Accounts, Kind, Limit, Limits, QuotaKey};

/// The quota usage of all clients and the cost of the current request.
#[derive(Debug, Clone, Default)]
pub(super) struct Mutations {
    burst_ms: i64,
    /// Cached limits. `None` after the quotas have changed.
    limits: Option<Limits>,
    accounts: Accounts<QuotaKey>,
    cost: Option<MutationCost>,
}

#[derive(Debug, Clone)]
struct MutationCost {
    now: Timestamp,
    key: QuotaKey,
    limit: Limit,
    is_strict: bool,
    wait_ms: i64,
}

impl Mutations {
    pub(super) fn new(settings: &Settings) -> Self {
        Self { burst_ms: settings.mutation_burst_ms(), ..Self::default() }
    }

    /// Drops the cached limits after a quota change.
    pub(super) fn invalidate_limits(&mut self) {
        self.limits = None;
    }

    /// Starts charging mutations to `client`.
    pub(super) fn begin(&mut self, now: Timestamp, image: &MetadataImage, client: &Client) {
        let limits = self.limits.get_or_insert_with(|| Limits::new(image.quotas(), Kind::Mutations));
        self.cost = limits.for_client(&client.user, &client.client_id).map(|(rate, key)| MutationCost {
            now,
            key,
            limit: Limit { rate, burst_ms: self.burst_ms, pause_ms_max: i64::from(i32::MAX) },
            is_strict: client.is_strict,
            wait_ms: 0,
        });
    }

    /// Ends the request and returns the client's throttle time in milliseconds.
    pub(super) fn end(&mut self) -> i32 {
        self.cost.take().map_or(0, |cost| i32::try_from(cost.wait_ms).unwrap_or(i32::MAX))
    }

    /// Charges the partitions of one topic to the quota.
    pub(super) fn charge(&mut self, partitions: usize) -> Result<(), Rejection> {
        let Some(cost) = &mut self.cost else { return Ok(()) };
        let bucket = &mut self.accounts.get_or_insert(cost.now, cost.key.clone(), QuotaKey::to_owned).bucket;
        let amount = partitions as f64;
        if !cost.is_strict {
            cost.wait_ms = bucket.take(cost.now, amount, cost.limit);
            return Ok(());
        }
        bucket.take_unless_spent(cost.now, amount, cost.limit).map_err(|wait_ms| {
            cost.wait_ms = wait_ms;
            Rejection::new(ErrorCode::ThrottlingQuotaExceeded, "The throttling quota has been exceeded.")
        })
    }
}
