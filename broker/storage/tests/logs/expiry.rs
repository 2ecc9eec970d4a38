//! Applies retention to a log as a partition does. The unit tests include this file too.

use milena_core::retention::{Limits, LogState, decide};
use milena_protocol::{Offset, Timestamp};

use super::{Log, ProducerState, StorageError};

pub(crate) fn limits(age_ms_max: Option<i64>, bytes_max: Option<u64>) -> Limits {
    Limits { age_ms_max, bytes_max, restored_at: None }
}

pub(crate) trait Expire {
    fn expired_end(
        &self,
        now: Timestamp,
        limits: Limits,
        deletable_end: Offset,
    ) -> Result<Offset, StorageError>;
    fn delete_old(
        &self,
        now: Timestamp,
        limits: Limits,
        deletable_end: Offset,
    ) -> Result<usize, StorageError>;
    fn roll_if_expired(
        &self,
        now: Timestamp,
        limits: Limits,
        deletable_end: Offset,
        producers: &dyn ProducerState,
    ) -> Result<(), StorageError>;
}

impl Expire for Log {
    fn expired_end(
        &self,
        now: Timestamp,
        limits: Limits,
        deletable_end: Offset,
    ) -> Result<Offset, StorageError> {
        let log = LogState { start: self.start_offset(), deletable_end, ..LogState::default() };
        let segments = self.inspect_segments(limits.cutoff(now, log), limits.bytes_max)?;
        Ok(decide(now, &segments, limits, log).map_or(segments[0].offsets.start, |it| it.end))
    }

    fn delete_old(
        &self,
        now: Timestamp,
        limits: Limits,
        deletable_end: Offset,
    ) -> Result<usize, StorageError> {
        self.delete_below(self.expired_end(now, limits, deletable_end)?)
    }

    fn roll_if_expired(
        &self,
        now: Timestamp,
        limits: Limits,
        deletable_end: Offset,
        producers: &dyn ProducerState,
    ) -> Result<(), StorageError> {
        self.roll_at(self.expired_end(now, limits, deletable_end)?, now, producers)
    }
}
