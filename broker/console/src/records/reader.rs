//! Reads an offset range of one partition in order, keeping one decompressed batch in memory. The caller must check
//! authorization.
//!
//! Records are normally fetched from the leader with the console user's credentials. There is one exception, for callers that
//! need only the start of each record. If this broker stores a batch of large records, that batch is read from the local segment
//! file, where the rest of each record can be skipped. File reads run on other threads, so that a disk that hangs does not stop
//! the console.

use std::ops::Range;
use std::time::Duration;

use milena_client::admin::{BatchRead, TopicPartition};
use milena_protocol::Offset;
use milena_protocol::records::{Excerpt, Excerpts, RecordBatch};
use tokio::sync::Semaphore;

use crate::failure::Failure;
use crate::user::ConsoleUser;

/// Maximum number of bytes of a key or value that a page keeps. A larger field is not decoded with its schema.
pub(super) const FIELD_BYTES_MAX: usize = 256 * 1024;
/// The fetch size starts at the minimum and doubles up to the maximum. An unfiltered page needs only a few records, but a search
/// may have to read many.
const FETCH_BYTES_MIN: i32 = 32 * 1024;
const FETCH_BYTES_MAX: i32 = 1024 * 1024;
/// Maximum number of threads that read segment files. A read keeps its thread after its timeout.
const FILE_READS_MAX: usize = 16;
const FILE_READ_TIMEOUT: Duration = Duration::from_secs(3);

static FILE_READS: Semaphore = Semaphore::const_new(FILE_READS_MAX);

/// How records are read.
#[derive(Debug, Clone, Copy)]
pub(super) struct Mode {
    pub(super) read_committed: bool,
    /// Whether keys and values are read completely. If false, they are truncated to [`FIELD_BYTES_MAX`].
    pub(super) reads_all_bytes: bool,
}

pub(super) struct Reader<'a> {
    user: &'a ConsoleUser,
    partition: TopicPartition,
    range: Range<i64>,
    mode: Mode,
    next_fetch: BatchRead,
    batches: std::vec::IntoIter<RecordBatch>,
    records: Option<Excerpts>,
    /// Replaces `records` while the current batch is read from a file.
    file_records: Option<Excerpts>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(
        user: &'a ConsoleUser,
        partition: TopicPartition,
        range: Range<i64>,
        mode: Mode,
    ) -> Self {
        let next_fetch = BatchRead {
            offset: Offset(range.start),
            bytes_max: FETCH_BYTES_MIN,
            read_committed: mode.read_committed,
        };
        Self {
            user,
            partition,
            range,
            mode,
            next_fetch,
            batches: Default::default(),
            records: None,
            file_records: None,
        }
    }

    /// Returns the next record, or `None` at the end of the range or partition.
    pub(super) async fn next(&mut self) -> Result<Option<Excerpt>, Failure> {
        loop {
            // Yield regularly, because all console requests share one thread.
            tokio::task::consume_budget().await;
            match self.next_in_batch().await? {
                Some(record) if record.offset.0 < self.range.start => continue,
                Some(record) => return Ok(Some(record).filter(|record| record.offset.0 < self.range.end)),
                None => self.records = None,
            }
            if let Some(batch) = self.batches.next() {
                let bytes_max = if self.mode.reads_all_bytes { usize::MAX } else { FIELD_BYTES_MAX };
                self.records = Some(Excerpts::of(&batch, bytes_max)?);
            } else if self.next_fetch.offset.0 >= self.range.end || !self.fetch().await? {
                return Ok(None);
            }
        }
    }

    async fn next_in_batch(&mut self) -> Result<Option<Excerpt>, Failure> {
        let Some(mut records) = self.file_records.take() else {
            return Ok(self.records.as_mut().and_then(Iterator::next).transpose()?);
        };
        let read = read_file(move || (records.next(), records)).await;
        let (record, records) =
            read.ok_or_else(|| Failure::unavailable("The disk of this broker does not respond.".to_owned()))?;
        self.file_records = record.is_some().then_some(records);
        Ok(record.transpose()?)
    }

    /// Fetches the next batches. Returns false if the partition has no more records.
    async fn fetch(&mut self) -> Result<bool, Failure> {
        if let Some(records) = self.read_local_batch().await {
            self.next_fetch.offset = records.header().next_offset();
            self.file_records = Some(records);
            return Ok(true);
        }
        let (topic, index) = &self.partition;
        let leader = self.user.console.view.image().leader(topic, *index);
        let leader = leader
            .ok_or_else(|| Failure::unavailable(format!("Partition {index} of {topic} has no leader.")))?;
        let request = self.next_fetch;
        let (offset, batches) = self.user.admin().read_batches(leader, &self.partition, request).await?;
        self.next_fetch =
            BatchRead { offset, bytes_max: (request.bytes_max * 2).min(FETCH_BYTES_MAX), ..request };
        self.batches = batches.into_iter();
        Ok(offset > request.offset)
    }

    async fn read_local_batch(&self) -> Option<Excerpts> {
        if self.mode.reads_all_bytes || FILE_READS.available_permits() == 0 {
            return None;
        }
        let (console, offset) = (self.user.console.clone(), self.next_fetch.offset);
        let (topic, index) = self.partition.clone();
        let open = move || Excerpts::in_file(console.view.batch(&topic, index, offset)?, FIELD_BYTES_MAX);
        let records = read_file(open).await??;
        let mean_bytes =
            records.header().size_bytes().checked_div(usize::try_from(records.header().count).ok()?)?;
        (mean_bytes > FIELD_BYTES_MAX).then_some(records)
    }
}

/// Runs `read` on another thread. Returns `None` after [`FILE_READ_TIMEOUT`].
async fn read_file<T: Send + 'static>(read: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let done = async {
        let permit = FILE_READS.acquire().await.ok()?;
        let reading = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            read()
        });
        reading.await.ok()
    };
    tokio::time::timeout(FILE_READ_TIMEOUT, done).await.ok()?
}

#[cfg(test)]
mod tests {
    use super::read_file;

    #[tokio::test]
    async fn file_read_that_hangs_times_out() {
        let (_release, released) = std::sync::mpsc::sync_channel::<()>(1);
        assert_eq!(read_file(move || released.recv()).await, None);
    }
}
