//! The steps of a leader's job that upload chunks and measure the backlog.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use milena_core::remote::CHUNKS_MAX;
use milena_protocol::Offset;
use tokio::time::sleep;

use super::{Job, Outcome};
use crate::bucket::BucketError;
use crate::remote::TaskError;
use crate::replica::partition::{BuiltChunk, Partition};

/// After this number of failed PUTs, a chunk's memory is freed.
const PUT_ATTEMPTS_MAX: usize = 3;
/// How long a job waits before it is queued again, while uploads exceed their byte rate.
const THROTTLE_DELAY: Duration = Duration::from_millis(100);

impl Job {
    pub(super) async fn measure(&mut self, partition: &Arc<Partition>) -> Result<(), TaskError> {
        let bytes = if self.entry.is_leader && partition.tier_state().copies {
            let from = self.uploaded_end(partition);
            self.blocking(partition, move |partition| partition.bytes_from(from)).await?
        } else {
            0
        };
        self.set_pending_bytes(bytes);
        Ok(())
    }

    pub(super) fn set_pending_bytes(&mut self, bytes: u64) {
        // The addition wraps too, so one atomic operation can also lower the sum.
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.pending_bytes, bytes));
        self.remote.metrics.pending_bytes.fetch_add(change, Ordering::Relaxed);
    }

    pub(super) async fn upload(&mut self, partition: &Arc<Partition>) -> Result<Outcome, TaskError> {
        let progress = partition.progress();
        let is_caught_up = progress.epoch_start.is_some_and(|start| progress.high_watermark >= start);
        if !is_caught_up || !partition.tier_state().copies {
            return Ok(Outcome::Done);
        }
        if self.must_list {
            // The failed PUT can also complete after this listing, so the next one follows soon.
            self.full_listings.reset(Duration::ZERO);
            self.list(partition).await?;
        }
        let Some(catalog) = self.leader_catalog(partition) else { return Ok(Outcome::Done) };
        if catalog.chunks().len() >= CHUNKS_MAX {
            return Err(
                self.failed_check(format!("the partition has reached the limit of {CHUNKS_MAX} chunks"))
            );
        }
        if self.uploaded_end(partition) >= progress.last_stable_offset {
            return Ok(Outcome::Done);
        }
        let resources = self.resources.clone();
        let permit = resources.uploads.acquire().await;
        if resources.throttle.is_exceeded() {
            drop(permit);
            sleep(THROTTLE_DELAY).await;
            return Ok(Outcome::More);
        }
        self.upload_chunk(partition).await
    }

    async fn upload_chunk(&mut self, partition: &Arc<Partition>) -> Result<Outcome, TaskError> {
        let (from, epoch, seed) = (self.uploaded_end(partition), self.entry.epoch, self.seed.clone());
        let build = move |partition: &Partition| partition.build_chunk(from, epoch, seed.as_deref());
        let BuiltChunk { chunk, parts, producers } = match self.blocking(partition, build).await {
            Ok(Some(built)) => built,
            // Retention or DeleteRecords has removed the records.
            _ if partition.local_start_offset() > from => return Ok(Outcome::More),
            Ok(None) => return Ok(Outcome::Done),
            Err(code) => return Err(code.into()),
        };
        let key = self.remote.timeline()?.chunk_key(partition.remote_key(), &chunk);
        self.resources.throttle.record(parts.iter().map(Bytes::len).sum());
        let result = self.put(&key, parts).await;
        self.must_list = result.is_err();
        result?;
        self.entry.add(partition, &[chunk]);
        self.seed = Some(Arc::new(producers));
        Ok(Outcome::More)
    }

    pub(super) async fn put(&self, key: &str, parts: Vec<Bytes>) -> Result<(), BucketError> {
        let mut backoff = self.remote.retry_backoff();
        for _ in 1..PUT_ATTEMPTS_MAX {
            match self.remote.bucket.put(key, parts.clone()).await {
                Err(BucketError::Unreachable(_)) => sleep(backoff.advance()).await,
                result => return result,
            }
        }
        self.remote.bucket.put(key, parts).await
    }

    /// Returns the first local offset that no cached chunk has.
    pub(super) fn uploaded_end(&self, partition: &Partition) -> Offset {
        let catalog = self.entry.catalog(partition);
        let start = partition.local_start_offset();
        catalog.map_or(start, |catalog| catalog.covered_end(start))
    }
}
