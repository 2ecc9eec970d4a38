//! The time limit of uploads or downloads. It follows the speed of earlier ones, because an upload reports no progress.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::REQUEST_TIMEOUT;

const TIMEOUT_MAX: Duration = Duration::from_secs(16 * 60);
/// A smaller transfer always has [`REQUEST_TIMEOUT`].
pub(super) const KIB_MIN: u64 = 64;
/// Each power of two from [`KIB_MIN`] on has its own limit, up to 32 MiB.
const SIZES: usize = 10;

#[derive(Debug, Default)]
pub(super) struct TransferTimeout {
    seconds: [AtomicU64; SIZES],
}

impl TransferTimeout {
    pub(super) fn for_size(&self, kib: u64) -> Duration {
        let seconds = self.seconds_of(kib).map_or(0, |it| it.load(Ordering::Relaxed));
        Duration::from_secs(seconds).clamp(REQUEST_TIMEOUT, TIMEOUT_MAX)
    }

    /// Allows later transfers twice the duration of this one, even if it failed. A fast one halves the limit.
    pub(super) fn record(&self, kib: u64, elapsed: Duration) {
        if let Some(seconds) = self.seconds_of(kib) {
            seconds.store((2 * elapsed).max(self.for_size(kib) / 2).as_secs(), Ordering::Relaxed);
        }
    }

    fn seconds_of(&self, kib: u64) -> Option<&AtomicU64> {
        self.seconds.get((kib / KIB_MIN).checked_ilog2()? as usize).or(self.seconds.last())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_grows_until_a_transfer_completes_and_returns_on_a_fast_link() {
        const CHUNK_KIB: u64 = 16 << 10;
        let timeout = TransferTimeout::default();
        let completes = |seconds| {
            let (limit, needed) = (timeout.for_size(CHUNK_KIB), Duration::from_secs(seconds));
            timeout.record(CHUNK_KIB, needed.min(limit));
            timeout.record(1, Duration::ZERO);
            needed < limit
        };
        assert_eq!([96, 96, 300, 300].map(completes), [false, true, false, true]);
        assert_eq!([3_000; 5].map(completes), [false; 5]);
        assert_eq!(timeout.for_size(100), REQUEST_TIMEOUT);
        assert_eq!([1; 4].map(completes), [true; 4]);
        assert_eq!(timeout.for_size(CHUNK_KIB), REQUEST_TIMEOUT);
    }
}
