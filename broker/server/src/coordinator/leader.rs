//! The coordinator log, backed by a partition that this broker leads for one or more consecutive epochs.

use std::sync::Arc;

use bytes::Bytes;
use milena_core::partition::AppendOrigin;
use milena_protocol::records::RecordBatch;
use milena_protocol::{ErrorCode, LeaderEpoch, Offset};

use super::log::CoordinatorLog;
use crate::replica::partition::{Partition, Progress, ReadRequest};

/// Maximum size of one read while loading the log.
const LOAD_BYTES_MAX: usize = 4 * 1024 * 1024;

/// A partition during one continuous leadership of this broker.
#[derive(Clone)]
pub(super) struct LeaderLog {
    partition: Arc<Partition>,
    /// The first epoch of the leadership.
    since: LeaderEpoch,
}

impl LeaderLog {
    pub(super) fn new(partition: Arc<Partition>, since: LeaderEpoch) -> Self {
        Self { partition, since }
    }

    fn leads(&self, now: &Progress) -> bool {
        now.led_since == Some(self.since)
    }

    /// Returns true if the records below `end` are committed and this leadership has not ended. After a leader change, the new
    /// leader may have committed different records at these offsets.
    fn has_committed(&self, now: &Progress, end: Offset) -> bool {
        self.leads(now) && now.high_watermark >= end
    }
}

impl CoordinatorLog for LeaderLog {
    async fn append(&self, batch: RecordBatch, origin: AppendOrigin) -> Result<Offset, ErrorCode> {
        let since = self.since;
        let appended = self.partition.enqueue(move |partition| partition.append(&batch, origin, since));
        // The result of a stalled append is unknown, so the coordinator must stop and load the log again.
        Ok(appended.wait().await.map_err(|_| ErrorCode::NotLeaderOrFollower)??.last_offset + 1)
    }

    fn is_committed(&self, end: Offset) -> bool {
        self.has_committed(&self.partition.progress(), end)
    }

    async fn committed(&self, end: Offset) -> Result<(), ErrorCode> {
        let mut progress = self.partition.watch();
        let is_lost = |now: &Progress| !self.leads(now) || now.has_failed;
        let settled = progress.wait_for(|now| self.has_committed(now, end) || is_lost(now));
        match self.partition.dir().io.unless_stalled(settled).await {
            Ok(Ok(now)) if self.has_committed(&now, end) => Ok(()),
            _ => Err(ErrorCode::NotLeaderOrFollower),
        }
    }

    async fn range(&self) -> Result<(Offset, Offset), ErrorCode> {
        Ok(self.partition.enqueue(|it| (it.log_start_offset(), it.log_end_offset())).wait().await?)
    }

    async fn unless_stalled<T>(&self, work: impl Future<Output = T> + Send) -> Result<T, ErrorCode> {
        Ok(self.partition.dir().io.unless_stalled(work).await?)
    }

    fn read(&self, offset: Offset) -> Result<Bytes, ErrorCode> {
        if !self.leads(&self.partition.progress()) {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        // The read then checks each batch, and begins a repair.
        self.partition.log().forget_recent();
        let request = ReadRequest::new(offset, LOAD_BYTES_MAX);
        let read = self.partition.read(&request)?;
        read.records.into_bytes().map_err(|_| ErrorCode::KafkaStorageError)
    }
}
