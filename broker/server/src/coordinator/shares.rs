//! Share coordinators, which store their state in `__share_group_state`, and the pruning of their obsolete records.

use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use milena_core::config::Properties;
use milena_core::config::broker::coordinators as keys;
use milena_core::metadata::{MetadataImage, topic_name};
use milena_core::share::{ShareRecord, ShareStates, Snapshots, StateRequest};
use milena_protocol::records::{BatchError, Compression, RecordBatch};
use milena_protocol::{ErrorCode, LeaderEpoch, PartitionIndex, Timestamp, TopicId};

use super::kind::{Encoded, Kind, OutcomeOf, Settings, in_batches, read_plain};
use super::{CoordinatorContext, Coordinators};
use crate::replica::registry::NewStart;
use crate::runtime::task::spawn_blocking;

impl Coordinators<ShareStates> {
    /// Creates an empty set of share coordinators.
    pub(crate) fn for_shares(context: CoordinatorContext, properties: &Properties) -> Self {
        let codec = properties.int(&keys::SHARE_COORDINATOR_STATE_TOPIC_COMPRESSION_CODEC);
        let timeout_ms = properties.int(&keys::SHARE_COORDINATOR_WRITE_TIMEOUT_MS);
        let settings = Settings {
            machine: properties.int(&keys::SHARE_COORDINATOR_SNAPSHOT_UPDATE_RECORDS_PER_SNAPSHOT),
            commit_timeout: Duration::from_millis(timeout_ms.unsigned_abs().into()),
            compression: i16::try_from(codec).ok().and_then(Compression::from_repr).unwrap_or_default(),
        };
        Self::new(context, settings, Arc::new(|never, _| match never {}))
    }

    /// Periodically prunes the logs of the share coordinators on this broker.
    pub(crate) async fn keep_pruning(&self, properties: &Properties) {
        let interval_ms = properties.int(&keys::SHARE_COORDINATOR_STATE_TOPIC_PRUNE_INTERVAL_MS);
        loop {
            tokio::time::sleep(Duration::from_millis(interval_ms.unsigned_abs().into())).await;
            let running: Vec<_> = self.running.lock().keys().copied().collect();
            for index in running {
                if let Err(code) = self.prune(index).await {
                    tracing::debug!(%code, %index, "cannot prune share coordinator log");
                }
            }
        }
    }

    async fn prune(&self, index: PartitionIndex) -> Result<(), ErrorCode> {
        let partitions = self.context.partitions.clone();
        let partition = partitions.by_name(ShareStates::TOPIC, index)?;
        let before = partition.progress();
        let is_rewritten =
            self.call_at(index, Snapshots(before.log_end - partition.log_start_offset())).await?;
        if !is_rewritten || partition.progress().led_since != before.led_since {
            return Ok(());
        }
        let moved = spawn_blocking(move || {
            // Flush the new snapshots before deleting the old records that they replace. Otherwise a power loss could keep the
            // new log start offset but lose the snapshots.
            partition.flush().map_err(|_| ErrorCode::KafkaStorageError)?;
            let offset = partition.plan_new_start(before.log_end)?;
            partitions
                .move_starts(vec![Ok(NewStart { partition, offset })])
                .into_iter()
                .try_for_each(|it| it.map(drop))
        });
        moved.await.unwrap_or(Err(ErrorCode::UnknownServerError))
    }
}

impl Kind for ShareStates {
    const TOPIC: &'static str = topic_name::SHARE_GROUP_STATE;
    /// Number of update records between two snapshots.
    type Settings = i32;

    fn empty(updates_per_snapshot: i32) -> Self {
        Self::new(updates_per_snapshot)
    }

    fn begin(&mut self, _now: Timestamp, _epoch: LeaderEpoch) -> OutcomeOf<Self> {
        OutcomeOf::<Self>::default()
    }

    fn follow_metadata(&mut self, image: Arc<MetadataImage>) {
        self.set_image(image);
    }

    fn encode(records: &[ShareRecord], now: Timestamp, compression: Compression) -> Vec<Encoded> {
        in_batches(records.iter().map(ShareRecord::encode), now, compression)
    }

    fn decode(batch: &RecordBatch, consume: &mut dyn FnMut(&ShareRecord)) -> Result<(), BatchError> {
        read_plain::<Self>(batch, ShareRecord::decode, consume)
    }

    fn topics_deleted(topics: Vec<(ByteString, TopicId)>) -> Option<StateRequest> {
        Some(StateRequest::TopicsDeleted(topics.into_iter().map(|(_, id)| id).collect()))
    }
}
