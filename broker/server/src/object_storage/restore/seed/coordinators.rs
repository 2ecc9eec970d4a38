//! Restores a partition of `__consumer_offsets` or `__share_group_state`.
//!
//! Its state ends one margin before the point. An application that commits after it has produced then finds its output for every
//! restored offset. The later data batches at the end of the log are left out; transaction markers stay.
//!
//! A later timestamp comes from a wrong clock, and its batch stays, if an earlier timestamp follows it, if it is in a compacted copy,
//! or if it is far after the point.

use milena_core::fetcher::Key;
use milena_core::group::{Coordinator, GroupSettings, TopicPartition};
use milena_core::metadata::{MetadataImage, topic_name};
use milena_core::remote::{PartitionCut, Plan, Point};
use milena_core::share::ShareStates;
use milena_protocol::records::{BatchError, Compression, RecordBatch};
use milena_protocol::{Offset, Timestamp};

use crate::coordinator::Kind;

/// The first batch that is left out is at most this much later than the end of the state.
const LATE_MS_MAX: i64 = 60_000;
/// Limit for the batches that may be left out. At the limit, they stay.
const HELD_BYTES_MAX: usize = 64 << 20;

enum State {
    Groups(Box<Coordinator>),
    Shares(ShareStates),
}

/// Selects the batches that stay, and replays them.
pub(super) struct CoordinatorCut {
    state: State,
    until: Timestamp,
    /// All batches below this offset stay.
    kept_end: Offset,
    /// The batches that are left out unless an earlier timestamp follows.
    held: Vec<RecordBatch>,
    held_bytes: usize,
}

impl CoordinatorCut {
    /// Returns `None` for any other topic.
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
        Some(Self { state, until, kept_end, held: Vec::new(), held_bytes: 0 })
    }

    /// Takes the next batches of the log, and returns those that are now known to stay.
    pub(super) fn filter(&mut self, batches: Vec<RecordBatch>) -> Result<Vec<RecordBatch>, BatchError> {
        let mut kept = Vec::new();
        for batch in batches {
            let header = *batch.header();
            let late_ms = header.max_timestamp.0.saturating_sub(self.until.0);
            let is_data = !header.attributes.is_control() && header.count > 0;
            let is_held = if self.held.is_empty() {
                is_data && header.base_offset >= self.kept_end && (1..=LATE_MS_MAX).contains(&late_ms)
            } else {
                !is_data || late_ms > 0
            };
            self.held_bytes += batch.size_bytes();
            self.held.push(batch);
            if !is_held || self.held_bytes > HELD_BYTES_MAX {
                kept.append(&mut self.held);
                self.held_bytes = 0;
            }
        }
        self.replay(kept)
    }

    /// Returns the markers that follow the last data batch that stays. Call it once, at the end of the log.
    pub(super) fn release_markers(&mut self) -> Result<Vec<RecordBatch>, BatchError> {
        let markers =
            self.held.iter().filter(|batch| batch.header().attributes.is_control()).cloned().collect();
        self.replay(markers)
    }

    /// Returns the batches that remove the members, and lower the offsets to the ends of the source's records.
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
                for batch in &self.held {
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
