//! The settings and fixed limits of the transaction coordinator.

use crate::config::Properties;
use crate::config::broker::{coordinators as keys, tier};

/// Maximum number of transactional ids per partition. Further ids are rejected with COORDINATOR_NOT_AVAILABLE.
pub(super) const IDS_MAX: usize = 1_000_000;
/// Maximum number of ids that expire in one step. The next step follows after [`EXPIRY_PAUSE_MS`].
pub(super) const EXPIRED_PER_STEP_MAX: usize = 1_000;
/// The pause after [`EXPIRED_PER_STEP_MAX`] ids have expired in one step. If the tombstones could not be appended, the next step
/// finds the same ids. Without the pause, this would be a busy loop.
pub(super) const EXPIRY_PAUSE_MS: i64 = 1_000;
/// Maximum size of a transactional id. The log stores its length in 16 bits.
pub(super) const ID_BYTES_MAX: usize = i16::MAX as usize;

/// The broker configuration for transactions.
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
    /// True with `object.storage.url` and `backup.enable`.
    pub backs_up: bool,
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
            backs_up: properties.text(&tier::OBJECT_STORAGE_URL).is_some()
                && properties.boolean(&tier::BACKUP_ENABLE),
        }
    }
}
