//! What an operator may set, and the limits that nobody may.

use crate::config::Properties;
use crate::config::broker::coordinators as keys;

/// Transactional ids of one partition; more are refused with COORDINATOR_NOT_AVAILABLE.
pub(super) const IDS_MAX: usize = 1_000_000;
/// Ids that expire in one step; the next step follows after [`EXPIRY_PAUSE_MS`].
pub(super) const EXPIRED_PER_STEP_MAX: usize = 1_000;
/// Pause after a full expiry step. The log may have rejected the tombstones, and the next step then finds the same ids.
pub(super) const EXPIRY_PAUSE_MS: i64 = 1_000;
/// Bytes of an id, whose length has 16 bits in the log.
pub(super) const ID_BYTES_MAX: usize = i16::MAX as usize;

/// The broker keys that concern transactions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionSettings {
    /// `transaction.max.timeout.ms`.
    pub timeout_ms_max: i32,
    /// `transaction.abort.timed.out.transaction.cleanup.interval.ms`.
    pub search_interval_ms: i64,
    /// `transaction.remove.expired.transaction.cleanup.interval.ms`.
    pub expiry_interval_ms: i64,
    /// `transactional.id.expiration.ms`.
    pub id_expiration_ms: i64,
}

impl Default for TransactionSettings {
    fn default() -> Self {
        Self::from(&Properties::default())
    }
}

impl From<&Properties> for TransactionSettings {
    fn from(properties: &Properties) -> Self {
        let ms = |key| i64::from(properties.int(key));
        Self {
            timeout_ms_max: properties.int(&keys::TRANSACTION_MAX_TIMEOUT_MS),
            search_interval_ms: ms(&keys::TRANSACTION_ABORT_TIMED_OUT_TRANSACTION_CLEANUP_INTERVAL_MS),
            expiry_interval_ms: ms(&keys::TRANSACTION_REMOVE_EXPIRED_TRANSACTION_CLEANUP_INTERVAL_MS),
            id_expiration_ms: ms(&keys::TRANSACTIONAL_ID_EXPIRATION_MS),
        }
    }
}
