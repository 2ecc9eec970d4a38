//! Estimates the difference between the quorum leader's clock and this node's, from the timestamps of fetched batches.
//!
//! Both sides use the quorum's time, which a change of the wall clock does not move. Each sample is too low by the time that
//! the batch took to arrive, so the highest recent sample is the best one.

use std::collections::VecDeque;

use bytes::Bytes;
use milena_core::remote::ClockOffset;
use milena_protocol::records::batches;
use milena_protocol::{LeaderEpoch, Timestamp};

/// The number of recent samples. An idle controller provides two per second by default.
const SAMPLES_MAX: usize = 32;

/// The samples of the latest leader epoch.
#[derive(Debug, Default)]
pub(super) struct LeaderClock {
    epoch: LeaderEpoch,
    samples: VecDeque<i64>,
}

impl LeaderClock {
    /// Takes a sample from batches that have just arrived. Returns `None` if the leader of `epoch` wrote none of them.
    pub(super) fn observe(
        &mut self,
        fetched: Bytes,
        epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Option<ClockOffset> {
        let last =
            batches(fetched).map_while(Result::ok).last().filter(|it| it.header().leader_epoch == epoch)?;
        if self.epoch != epoch {
            *self = Self { epoch, samples: VecDeque::new() };
        }
        self.samples.truncate(SAMPLES_MAX - 1);
        self.samples.push_front(last.header().max_timestamp.ms_since(now));
        Some(ClockOffset { controller_epoch: epoch, clock_offset_ms: *self.samples.iter().max()? })
    }
}

#[cfg(test)]
mod tests {
    use milena_protocol::messages::metadata_records::NoOpRecord;
    use milena_protocol::records::BatchBuilder;

    use super::*;
    use crate::quorum::snapshot::push_record;

    #[test]
    fn least_delayed_recent_batch_of_the_current_leader_gives_the_offset() {
        let mut clock = LeaderClock::default();
        let mut observe = |written_in, epoch, now| {
            let mut builder = BatchBuilder::default();
            push_record(&mut builder, &NoOpRecord {}.into(), 30, Timestamp(1000));
            let bytes = builder.leader_epoch(LeaderEpoch(written_in)).build().bytes().to_vec();
            clock.observe(bytes.into(), LeaderEpoch(epoch), Timestamp(now)).map(|it| it.clock_offset_ms)
        };
        assert_eq!([observe(1, 1, 900), observe(1, 2, 0), observe(2, 2, 1005)], [Some(100), None, Some(-5)]);
        assert!((1..SAMPLES_MAX).all(|_| observe(2, 2, 1300) == Some(-5)));
        assert_eq!(observe(2, 2, 1300), Some(-300));
    }
}
