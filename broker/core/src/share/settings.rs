//! The group keys that decide how the leader of a partition hands out records.

use crate::config::duration_ms;
use crate::config::group::{self as keys, GroupConfig};

/// Where a share partition without a start begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OffsetReset {
    /// At the log start.
    Earliest,
    /// At the high watermark.
    Latest,
    /// At the first record of the last so many milliseconds.
    ByDuration(i64),
}

/// The values in effect for one group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareSettings {
    /// How long a member holds a record.
    pub lock_ms: i32,
    /// Deliveries after which a record is archived.
    pub deliveries_max: i16,
    /// How far beyond its start a partition hands out records.
    pub in_flight_max: i64,
    /// Whether members may extend a lock.
    pub may_renew: bool,
    /// Whether records of open and aborted transactions are left out.
    pub reads_committed: bool,
    /// See the type.
    pub reset: OffsetReset,
}

impl From<&GroupConfig<'_>> for ShareSettings {
    fn from(config: &GroupConfig<'_>) -> Self {
        let reset = config.text(&keys::SHARE_AUTO_OFFSET_RESET);
        Self {
            lock_ms: config.int(&keys::SHARE_RECORD_LOCK_DURATION_MS),
            deliveries_max: i16::try_from(config.int(&keys::SHARE_DELIVERY_COUNT_LIMIT)).unwrap_or(i16::MAX),
            in_flight_max: config.int(&keys::SHARE_PARTITION_MAX_RECORD_LOCKS).into(),
            may_renew: config.text(&keys::SHARE_RENEW_ACKNOWLEDGE_ENABLE).eq_ignore_ascii_case("true"),
            reads_committed: config.text(&keys::SHARE_ISOLATION_LEVEL) == "read_committed",
            reset: match reset.strip_prefix("by_duration:").and_then(duration_ms) {
                Some(ms) => OffsetReset::ByDuration(ms),
                None if reset == "earliest" => OffsetReset::Earliest,
                None => OffsetReset::Latest,
            },
        }
    }
}
