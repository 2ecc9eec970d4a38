//! Reads a partition once, without a consumer. The read never waits for new records and never creates a topic.

use std::time::Duration;

use milena_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};
use milena_protocol::records::RecordBatch;
use milena_protocol::{ErrorCode, NodeId, Offset};
use tokio::time::Instant;

use super::{Admin, OffsetSpec, TopicPartition, text};
use crate::batches::{self, FETCH_VERSION_MAX};
use crate::{ClientError, Refused};

const THROTTLED_READS_MAX: usize = 5;
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// Time limit for the leader to load records from tiered storage, and the pause between the fetches of these records.
const REMOTE_WAIT_MAX: Duration = Duration::from_secs(30);
const REMOTE_PAUSE: Duration = Duration::from_millis(50);

/// The parameters of one read.
#[derive(Debug, Clone, Copy)]
pub struct BatchRead {
    /// The offset to read from. The first returned batch contains this offset or starts after it.
    pub offset: Offset,
    /// The size limit. If the first batch exceeds it, only that batch is returned.
    pub bytes_max: i32,
    /// Whether batches of open and aborted transactions are left out.
    pub read_committed: bool,
}

impl Admin {
    /// Returns the offset for the next read, and the batches that are visible to consumers.
    ///
    /// Waits up to 30 seconds for records in tiered storage, and then fails with REQUEST_TIMED_OUT.
    pub async fn read_batches(
        &self,
        leader: NodeId,
        partition: &TopicPartition,
        read: BatchRead,
    ) -> Result<(Offset, Vec<RecordBatch>), ClientError> {
        let deadline = Instant::now() + REMOTE_WAIT_MAX;
        while Instant::now() < deadline {
            let data = self.fetch_partition(leader, partition, read).await?;
            let end = if read.read_committed { data.last_stable_offset } else { data.high_watermark };
            let (next, batches) = batches::visible_batches(data, read.offset, read.read_committed)?;
            if next > read.offset || next.0 >= end || !self.is_remote(leader, partition, next).await? {
                return Ok((next, batches));
            }
            tokio::time::sleep(REMOTE_PAUSE).await;
        }
        let message =
            format!("The leader did not load offset {} from tiered storage in time.", read.offset.0);
        Err(Refused { code: ErrorCode::RequestTimedOut, message: Some(message) }.into())
    }

    async fn is_remote(
        &self,
        leader: NodeId,
        partition: &TopicPartition,
        offset: Offset,
    ) -> Result<bool, ClientError> {
        let specs = [(partition.clone(), OffsetSpec::EarliestLocal)].into();
        let local_start = self.list_offsets_at(leader, &specs, false).await?.remove(partition).transpose()?;
        Ok(local_start.is_some_and(|start| offset < start.offset))
    }

    async fn fetch_partition(
        &self,
        leader: NodeId,
        (topic, index): &TopicPartition,
        read: BatchRead,
    ) -> Result<PartitionData, ClientError> {
        let partitions = vec![FetchPartition {
            partition: index.0,
            fetch_offset: read.offset.0,
            partition_max_bytes: read.bytes_max,
            ..FetchPartition::default()
        }];
        let request = FetchRequest {
            max_bytes: read.bytes_max,
            isolation_level: i8::from(read.read_committed),
            topics: vec![FetchTopic { topic: text(topic), partitions, ..FetchTopic::default() }],
            ..FetchRequest::default()
        };
        for _ in 0..THROTTLED_READS_MAX {
            let response = self.broker(leader).await?.send_up_to(FETCH_VERSION_MAX, &request).await?;
            Refused::check(response.error_code, None)?;
            if let Some(data) = response.responses.into_iter().flat_map(|topic| topic.partitions).next() {
                Refused::check(data.error_code, None)?;
                return Ok(data);
            }
            // The response omits the partition if the client exceeds its quota. Wait for the throttle time, then retry.
            let pause = Duration::from_millis(response.throttle_time_ms.max(0).cast_unsigned().into());
            tokio::time::sleep(pause.min(PAUSE_MAX)).await;
        }
        Err(Refused { code: ErrorCode::ThrottlingQuotaExceeded, message: None }.into())
    }
}
