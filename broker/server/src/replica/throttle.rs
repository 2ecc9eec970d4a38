//! Replication throttles (KIP-73): one for the data that this broker sends as a leader, one for the data that it fetches as a
//! follower.
//!
//! They apply only to out-of-sync replicas of the partitions listed in a topic's `*.replication.throttled.replicas`. The rate
//! limit is read from the current configuration on every check. Moves and tiered storage have throttles of the same type.

use std::sync::Arc;

use milena_core::config::Key;
use milena_core::config::broker::{server, throttles, tier};
use milena_core::quota::{ByteRate, Windows};
use milena_sync::Mutex;

use crate::config::LiveProperties;
use crate::runtime::clock::now;

/// The leader and follower throttles. Clones share them.
#[derive(Clone)]
pub(crate) struct Throttles {
    pub(crate) leader: Arc<Throttle>,
    pub(crate) follower: Arc<Throttle>,
}

/// Measures a byte rate and compares it with a dynamically configured limit.
pub(crate) struct Throttle {
    limit: &'static Key,
    live: LiveProperties,
    rate: Mutex<ByteRate>,
}

impl Throttles {
    pub(crate) fn new(live: &LiveProperties) -> Self {
        let windows = windows(
            live,
            &server::REPLICATION_QUOTA_WINDOW_NUM,
            &server::REPLICATION_QUOTA_WINDOW_SIZE_SECONDS,
        );
        let throttle = |limit| Arc::new(Throttle::new(live, limit, windows));
        Self {
            leader: throttle(&throttles::LEADER_REPLICATION_THROTTLED_RATE),
            follower: throttle(&throttles::FOLLOWER_REPLICATION_THROTTLED_RATE),
        }
    }
}

impl Throttle {
    fn new(live: &LiveProperties, limit: &'static Key, windows: Windows) -> Self {
        Self { limit, live: live.clone(), rate: Mutex::new(ByteRate::new(windows)) }
    }

    /// Creates the throttle for moves between log directories (KIP-113).
    pub(crate) fn for_moves(live: &LiveProperties) -> Self {
        let windows = windows(
            live,
            &server::ALTER_LOG_DIRS_REPLICATION_QUOTA_WINDOW_NUM,
            &server::ALTER_LOG_DIRS_REPLICATION_QUOTA_WINDOW_SIZE_SECONDS,
        );
        Self::new(live, &throttles::REPLICA_ALTER_LOG_DIRS_IO_MAX_BYTES_PER_SECOND, windows)
    }

    /// Creates the throttle for uploads to the bucket (KIP-956).
    pub(crate) fn for_uploads(live: &LiveProperties) -> Self {
        let windows = windows(
            live,
            &tier::REMOTE_LOG_MANAGER_COPY_QUOTA_WINDOW_NUM,
            &tier::REMOTE_LOG_MANAGER_COPY_QUOTA_WINDOW_SIZE_SECONDS,
        );
        Self::new(live, &tier::REMOTE_LOG_MANAGER_COPY_MAX_BYTES_PER_SECOND, windows)
    }

    /// Creates the throttle for reads from the bucket (KIP-956).
    pub(crate) fn for_remote_reads(live: &LiveProperties) -> Self {
        let windows = windows(
            live,
            &tier::REMOTE_LOG_MANAGER_FETCH_QUOTA_WINDOW_NUM,
            &tier::REMOTE_LOG_MANAGER_FETCH_QUOTA_WINDOW_SIZE_SECONDS,
        );
        Self::new(live, &tier::REMOTE_LOG_MANAGER_FETCH_MAX_BYTES_PER_SECOND, windows)
    }

    /// Records bytes transferred for a throttled partition.
    pub(crate) fn record(&self, bytes: usize) {
        if bytes > 0 {
            self.rate.lock().record(now(), bytes as u64);
        }
    }

    /// Returns true if the rate exceeds the limit, so that throttled replicas must wait.
    pub(crate) fn is_exceeded(&self) -> bool {
        let limit = self.live.current().long(self.limit).max(0).unsigned_abs();
        self.rate.lock().is_above_current(now(), limit)
    }
}

fn windows(live: &LiveProperties, count: &'static Key, seconds: &'static Key) -> Windows {
    let properties = live.current();
    let count = usize::try_from(properties.int(count)).unwrap_or(1);
    Windows { count, length_ms: i64::from(properties.int(seconds)) * 1_000 }
}
