//! The group settings that control how a partition leader delivers records.

use crate::config::duration_ms;
use crate::config::group::{self as keys, GroupConfig};

/// Where a share partition starts if it has no start offset yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OffsetReset {
    /// At the log start.
    Earliest,
    /// At the high watermark.
    Latest,
    /// At the first record that is no older than this many milliseconds.
    ByDuration(i64),
}

/// The effective settings of one share group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareSettings {
    /// How long an acquired record stays locked.
    pub lock_ms: i32,
    /// The number of deliveries after which a record is archived.
    pub deliveries_max: i16,
    /// The limit on in-flight records. The first delivery of a batch must begin below `start offset + in_flight_max`.
    pub in_flight_max: i64,
    /// Whether members may extend a lock.
    pub may_renew: bool,
    /// Whether records of open and aborted transactions are left out.
    pub reads_committed: bool,
    /// The value of `share.auto.offset.reset`.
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
                None if reset == "latest" => OffsetReset::Latest,
                // A stored duration of many thousand years does not parse.
                None => OffsetReset::Earliest,
            },
        }
    }
}
