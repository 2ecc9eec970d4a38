//! Restores a partition of `__consumer_offsets` or `__share_group_state`.
//!
//! The restored state ends one margin before the point. Reason: an application can produce records and then commit its offsets.
//! If that commit is restored, the records must be restored too, even if the brokers' clocks differ.
//!
//! A data batch is *late* if its timestamp is after the end of the restored state. The restore omits the late batches at the end
//! of the log, but keeps the transaction markers between them. In these cases a late timestamp must come from a wrong clock, so
//! the batch is kept:
//!
//! - It is followed by a data batch that is not late.
//! - It is in a compacted copy.
//! - It would be the first omitted one, and is late by more than [`LATE_MS_MAX`].

use milena_core::fetcher::Key;
use milena_core::group::{Coordinator, GroupSettings, TopicPartition};
use milena_core::metadata::{MetadataImage, topic_name};
use milena_core::remote::{PartitionCut, Plan, Point};
use milena_core::share::ShareStates;
use milena_protocol::records::{BatchError, Compression, RecordBatch};
use milena_protocol::{Offset, Timestamp};

use crate::coordinator::Kind;

/// The first omitted batch is late by at most this much. A larger difference is assumed to come from a wrong clock.
const LATE_MS_MAX: i64 = 60_000;
/// Memory limit for [`CoordinatorCut::buffered`]. If it is exceeded, the restore keeps the buffered batches, even the late ones.
const BUFFERED_BYTES_MAX: usize = 64 << 20;

enum State {
    Groups(Box<Coordinator>),
    Shares(ShareStates),
}

/// Selects the batches of a coordinator's log that the restore keeps, and replays them to get the coordinator's state.
pub(super) struct CoordinatorCut {
    state: State,
    until: Timestamp,
    /// The restore keeps all batches below this offset.
    kept_end: Offset,
    /// A late batch and all batches read after it. If the log ends now, the restore omits the data batches among them. If the
    /// next data batch is not late, the restore keeps them all.
    buffered: Vec<RecordBatch>,
    buffered_bytes: usize,
}

impl CoordinatorCut {
    /// Returns `None` unless `topic` is `__consumer_offsets` or `__share_group_state`.
    pub(super) fn new(topic: &str, plan: &Plan, cut: &PartitionCut) -> Option<Self> {
        let state = match topic {
            topic_name::CONSUMER_OFFSETS => {
                State::Groups(Box::new(Coordinator::new(GroupSettings::default())))
            }
            topic_name::SHARE_GROUP_STATE => State::Shares(ShareStates::new(0)),
            _ => return None,
        };
        let until = Timestamp(plan.point.time.0.saturating_sub(plan.point.margin_ms));
        let kept_end =
            if plan.is_partial { cut.end } else { cut.compacted_copy.map_or(Offset::ZERO, |it| it.end) };
        Some(Self { state, until, kept_end, buffered: Vec::new(), buffered_bytes: 0 })
    }

    /// Takes the next batches of the log, and returns those that the restore is now sure to keep.
    pub(super) fn filter(&mut self, batches: Vec<RecordBatch>) -> Result<Vec<RecordBatch>, BatchError> {
        let mut kept = Vec::new();
        for batch in batches {
            let header = *batch.header();
            let late_ms = header.max_timestamp.0.saturating_sub(self.until.0);
            let is_data = !header.attributes.is_control() && header.count > 0;
            let is_buffered = if self.buffered.is_empty() {
                is_data && header.base_offset >= self.kept_end && (1..=LATE_MS_MAX).contains(&late_ms)
            } else {
                !is_data || late_ms > 0
            };
            self.buffered_bytes += batch.size_bytes();
            self.buffered.push(batch);
            if !is_buffered || self.buffered_bytes > BUFFERED_BYTES_MAX {
                kept.append(&mut self.buffered);
                self.buffered_bytes = 0;
            }
        }
        self.replay(kept)
    }

    /// Returns the transaction markers that lie between the omitted batches. Call it once, at the end of the log.
    pub(super) fn release_markers(&mut self) -> Result<Vec<RecordBatch>, BatchError> {
        let markers =
            self.buffered.iter().filter(|batch| batch.header().attributes.is_control()).cloned().collect();
        self.replay(markers)
    }

    /// Returns the batches to append to the restored log. They remove all group members. They also lower each committed offset or
    /// share state that is beyond the restored end of its partition.
    pub(super) fn into_added(
        self,
        point: &Point,
        image: &MetadataImage,
        now: Timestamp,
    ) -> Result<Vec<RecordBatch>, BatchError> {
        let end_of = |(topic_id, partition): TopicPartition| {
            point.partitions.get(&Key { topic_id, partition }).map_or(Offset::ZERO, |cut| cut.end)
        };
        match self.state {
            State::Groups(groups) => {
                let records = groups
                    .into_restore_records(now, |topic, index| Some(end_of((image.topic(topic)?.id, index))));
                Ok(encode::<Coordinator>(&records, now))
            }
            State::Shares(shares) => {
                let mut left_out = Vec::new();
                for batch in &self.buffered {
                    ShareStates::decode(batch, &mut |record| left_out.push(record.clone()))?;
                }
                Ok(encode::<ShareStates>(&shares.into_restore_records(now, left_out, end_of), now))
            }
        }
    }

    fn replay(&mut self, batches: Vec<RecordBatch>) -> Result<Vec<RecordBatch>, BatchError> {
        match &mut self.state {
            State::Groups(groups) => replay_into(&mut **groups, &batches)?,
            State::Shares(shares) => replay_into(shares, &batches)?,
        }
        Ok(batches)
    }
}

fn replay_into<K: Kind>(machine: &mut K, batches: &[RecordBatch]) -> Result<(), BatchError> {
    batches.iter().try_for_each(|batch| K::decode(batch, &mut |record| machine.replay(record)))
}

fn encode<K: Kind>(records: &[K::Record], now: Timestamp) -> Vec<RecordBatch> {
    let batches = K::encode(records, now, Compression::default()).into_iter();
    batches.map(|(batch, _)| batch).filter(|batch| batch.header().count > 0).collect()
}
