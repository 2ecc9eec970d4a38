//! Reads a partition once, without a consumer. The read never waits for records and never creates a topic.

use std::time::Duration;

use milena_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use milena_protocol::records::RecordBatch;
use milena_protocol::{ErrorCode, NodeId, Offset};

use super::{Admin, TopicPartition, text};
use crate::consumer::{VERSION_MAX, batches};
use crate::{ClientError, Refused};

const THROTTLED_READS_MAX: usize = 5;
const PAUSE_MAX: Duration = Duration::from_secs(20);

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
    pub async fn read_batches(
        &self,
        leader: NodeId,
        (topic, index): &TopicPartition,
        read: BatchRead,
    ) -> Result<(Offset, Vec<RecordBatch>), ClientError> {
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
            let response = self.broker(leader).await?.send_up_to(VERSION_MAX, &request).await?;
            Refused::check(response.error_code, None)?;
            if let Some(data) = response.responses.into_iter().flat_map(|topic| topic.partitions).next() {
                Refused::check(data.error_code, None)?;
                return batches::visible_batches(data, read.offset, read.read_committed);
            }
            // The response omits the partition if the client exceeds its quota. Wait for the throttle time, then retry.
            let pause = Duration::from_millis(response.throttle_time_ms.max(0).cast_unsigned().into());
            tokio::time::sleep(pause.min(PAUSE_MAX)).await;
        }
        Err(Refused { code: ErrorCode::ThrottlingQuotaExceeded, message: None }.into())
    }
}
