//! Reads from a partition: batches for consumers and coordinators, and offset lookups by timestamp.

use std::sync::Arc;

use bytes::Bytes;
use milena_core::partition::check_leader;
use milena_core::remote::History;
use milena_protocol::{ErrorCode, LeaderEpoch, NodeId, Offset, ProducerId, Records, Timestamp};
use milena_storage::disk::{nonblocking, page_cache};
use milena_storage::{Log, ReadLimits, StorageError, TimestampedOffset};

use super::Partition;
use super::tier::remote_part;

/// The parameters of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReadRequest {
    pub(crate) offset: Offset,
    /// The leader epoch that the reader expects, or -1 if not provided.
    pub(crate) current_leader_epoch: LeaderEpoch,
    /// The epoch of the reader's last record, or -1 if not provided.
    pub(crate) last_fetched_epoch: LeaderEpoch,
    pub(crate) bytes_max: usize,
    /// Whether to return the first batch even if it exceeds `bytes_max`.
    pub(crate) at_least_one: bool,
    pub(crate) isolation: Isolation,
    /// Whether to reject the read if this replica is a follower.
    pub(crate) leader_only: bool,
}

impl ReadRequest {
    /// Reads at least one batch below the high watermark of the leader, without a check of epochs.
    pub(crate) const fn new(offset: Offset, bytes_max: usize) -> Self {
        Self {
            offset,
            current_leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
            bytes_max,
            at_least_one: true,
            isolation: Isolation::Uncommitted,
            leader_only: true,
        }
    }
}

/// The offset up to which a reader may read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Isolation {
    /// Up to the log end offset. Used by followers.
    LogEnd,
    /// Up to the high watermark.
    Uncommitted,
    /// Up to the last stable offset. The result lists the aborted transactions.
    Committed,
}

/// The point at which the reader's log diverges from this log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Diverged {
    pub(crate) epoch: LeaderEpoch,
    pub(crate) end_offset: Offset,
}

/// The result of a read: complete batches and the partition's current offsets.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Read {
    pub(crate) records: Records,
    pub(crate) high_watermark: Offset,
    pub(crate) last_stable_offset: Offset,
    pub(crate) log_start_offset: Offset,
    /// The log end before the read.
    pub(crate) log_end: Offset,
    /// Producer id and first offset of each aborted transaction, sorted by first offset.
    pub(crate) aborted: Vec<(ProducerId, Offset)>,
    /// If set, the reader must truncate its log first and `records` is empty.
    pub(crate) diverged: Option<Diverged>,
    /// The preferred read replica. If set, `records` is empty.
    pub(crate) preferred: Option<NodeId>,
    /// True if the read stopped at the end of a segment. Another read returns the records of the next segment.
    pub(crate) ends_early: bool,
    /// True if only the bucket has the requested records. `records` is then empty, and `object_storage` completes the read.
    pub(crate) is_remote: bool,
}

/// The result of a ListOffsets lookup: a record, or the start or end of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ListedOffset {
    pub(crate) timestamp: Timestamp,
    pub(crate) offset: Offset,
    pub(crate) leader_epoch: LeaderEpoch,
}

impl Partition {
    /// Reads batches. Waits for the disk, but never for an append.
    pub(crate) fn read(&self, request: &ReadRequest) -> Result<Read, ErrorCode> {
        let read = self.begin_read(request)?;
        self.read_log(|log| with_records(read, log, request))
    }

    /// Like [`Self::read`], for async tasks. It is ready at the first poll if the data is cached. Otherwise a reader thread
    /// repeats the read and loads the records into the page cache.
    pub(crate) async fn read_async(self: &Arc<Self>, request: &ReadRequest) -> Result<Read, ErrorCode> {
        let read = self.begin_read(request)?;
        match nonblocking(|| with_records(read, &self.log(), request)) {
            Ok(read) => return Ok(read),
            Err(StorageError::OutOfRange { .. }) => return Err(ErrorCode::OffsetOutOfRange),
            // The blocking read handles the error, if it is more than a cache miss.
            Err(_) => {}
        }
        let request = *request;
        self.on_reader_thread(move |partition| partition.read_and_load(&request)).await
    }

    /// Runs a blocking read on a thread of the log directory. Fails with KAFKA_STORAGE_ERROR if the directory stalls.
    pub(crate) async fn on_reader_thread<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&Self) -> Result<T, ErrorCode> + Send + 'static,
    ) -> Result<T, ErrorCode> {
        #[cfg(test)]
        if super::tests::host::READS_INLINE.get() {
            return read(self);
        }
        let partition = self.clone();
        self.dir().io.read(move || read(&partition)).await?
    }

    /// Copies the records of a read into memory, without blocking.
    pub(crate) async fn copy_records(&self, records: Records) -> Result<Bytes, ErrorCode> {
        let copied = match records {
            Records::File(slice) => match page_cache::copy(&slice) {
                Some(bytes) => Ok(bytes),
                None => self.dir().io.copy(slice).await,
            },
            in_memory => in_memory.into_bytes(),
        };
        copied.map_err(|_| ErrorCode::KafkaStorageError)
    }

    fn read_and_load(&self, request: &ReadRequest) -> Result<Read, ErrorCode> {
        let read = self.begin_read(request)?;
        self.read_log(|log| {
            let read = with_records(read, log, request)?;
            if let Records::File(slice) = &read.records {
                let failed = |source| StorageError::Io { action: "read", path: log.dir().to_owned(), source };
                self.dir().io.load(slice).map_err(failed)?;
            }
            Ok(read)
        })
    }

    /// Checks the request, and returns its result without the records. Makes no disk call.
    fn begin_read(&self, request: &ReadRequest) -> Result<Read, ErrorCode> {
        self.dir.load().health.check_read()?;
        // Read the last stable offset first. The log is read afterwards, so it contains every aborted transaction below that
        // offset.
        let progress = self.progress();
        if progress.has_failed {
            return Err(ErrorCode::KafkaStorageError);
        }
        self.check_reader(request.current_leader_epoch, request.leader_only)?;
        if request.isolation != Isolation::LogEnd && self.following.awaits_replica() {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        Ok(Read {
            records: Records::EMPTY,
            high_watermark: progress.high_watermark,
            last_stable_offset: progress.last_stable_offset,
            aborted: Vec::new(),
            log_start_offset: self.log().start_offset(),
            // The log can be ahead of the replica state while an append is being applied.
            log_end: progress.log_end,
            diverged: self.divergence(request)?,
            preferred: None,
            ends_early: false,
            is_remote: false,
        })
    }

    /// Checks the leader epoch that a reader expects. A follower accepts the read unless `leader_only` is set.
    pub(crate) fn check_reader(
        &self,
        expected_epoch: LeaderEpoch,
        leader_only: bool,
    ) -> Result<(), ErrorCode> {
        let progress = self.progress();
        let may_respond = progress.is_leader || progress.is_follower && !leader_only;
        check_leader(expected_epoch, progress.leader_epoch, may_respond)
    }

    /// Returns the divergence point if the reader's log, which ends at `offset` in `last_fetched_epoch`, is not a prefix of this
    /// log (KIP-595).
    fn divergence(&self, request: &ReadRequest) -> Result<Option<Diverged>, ErrorCode> {
        #[cfg(feature = "simulation")]
        if super::injected_bug::is_truncation_skipped() {
            return Ok(None);
        }
        if request.last_fetched_epoch.0 < 0 {
            return Ok(None);
        }
        let (epoch, end_offset) = self.end_of_epoch(request.last_fetched_epoch);
        if epoch.0 < 0 || end_offset.0 < 0 || request.offset < self.log().start_offset() {
            return Err(ErrorCode::OffsetOutOfRange);
        }
        let has_diverged = epoch < request.last_fetched_epoch || end_offset < request.offset;
        Ok(has_diverged.then_some(Diverged { epoch, end_offset }))
    }

    /// Returns the largest epoch at or below `epoch` and its end offset, or (-1, -1) for a future epoch. The current epoch counts
    /// even if it has no records yet; it then starts at the log end offset.
    pub(crate) fn end_of_epoch(&self, epoch: LeaderEpoch) -> (LeaderEpoch, Offset) {
        // Read the log end first, because records appended afterwards may belong to a newer epoch.
        let log_end = self.log().end_offset();
        let leader_epoch = self.progress().leader_epoch;
        match self.log().last_epoch() {
            _ if epoch == leader_epoch => (epoch, log_end),
            Some(last) if last < epoch && epoch < leader_epoch => (last, log_end),
            None if epoch < leader_epoch && epoch.0 != -1 => (epoch, log_end),
            _ => self.log().end_of_epoch(epoch),
        }
    }

    /// Returns the first record with this timestamp or a later one, if it is below `end`. Blocks.
    pub(crate) fn offset_for_timestamp(
        &self,
        timestamp: Timestamp,
        end: Offset,
    ) -> Result<Option<ListedOffset>, ErrorCode> {
        Ok(self.read_log(|log| log.offset_for_timestamp(timestamp, end))?.map(ListedOffset::from))
    }

    /// Returns the first record with the largest timestamp, if it is below `end`. Blocks.
    pub(crate) fn offset_of_max_timestamp(&self, end: Offset) -> Result<Option<ListedOffset>, ErrorCode> {
        Ok(self.read_log(|log| log.offset_of_max_timestamp(end))?.map(ListedOffset::from))
    }

    /// Returns the log start offset and its epoch.
    pub(crate) fn earliest(&self) -> ListedOffset {
        self.end_of_log(self.log().start_offset())
    }

    /// Returns the local start offset and its epoch.
    pub(crate) fn earliest_local(&self) -> ListedOffset {
        self.end_of_log(self.local_start_offset())
    }

    /// Returns the latest offset for an isolation level. A new leader does not know which records of earlier epochs are committed
    /// until its high watermark reaches the start of its epoch. Until then, readers that are limited to committed records get
    /// `OFFSET_NOT_AVAILABLE`.
    pub(crate) fn latest(&self, isolation: Isolation) -> (ListedOffset, Result<(), ErrorCode>) {
        let progress = self.progress();
        let is_lagging = progress.epoch_start.is_some_and(|start| start > progress.high_watermark);
        let offset = match isolation {
            Isolation::LogEnd => progress.log_end,
            Isolation::Uncommitted => progress.high_watermark,
            Isolation::Committed => progress.last_stable_offset,
        };
        let found = ListedOffset { timestamp: Timestamp::NONE, offset, leader_epoch: progress.leader_epoch };
        let is_known = isolation == Isolation::LogEnd || !is_lagging;
        (found, if is_known { Ok(()) } else { Err(ErrorCode::OffsetNotAvailable) })
    }

    fn end_of_log(&self, offset: Offset) -> ListedOffset {
        let leader_epoch = self.log().epoch_of(offset).unwrap_or_else(|| self.progress().leader_epoch);
        ListedOffset { timestamp: Timestamp::NONE, offset, leader_epoch }
    }

    /// Returns the leader epochs and the high watermark. They decide which records of a chunk belong to this log.
    pub(crate) fn history(&self) -> History {
        // In this order, a concurrent append or truncation does not make the last epoch look longer than it is.
        let high_watermark = self.high_watermark();
        let epochs = self.log().epochs().iter().map(|it| (it.epoch, it.start_offset)).collect();
        History { epochs, end: high_watermark.min(self.log_end_offset()) }
    }

    /// Returns the size of the local batches from `offset` on. Blocks.
    pub(crate) fn bytes_from(&self, offset: Offset) -> Result<u64, ErrorCode> {
        self.read_log(|log| log.bytes_from(offset))
    }
}

/// Adds the records to the result of [`Partition::begin_read`].
fn with_records(mut read: Read, log: &Log, request: &ReadRequest) -> Result<Read, StorageError> {
    if let Some(diverged) = read.diverged {
        // A mixed log can have lost the reader's last epoch together with its batches.
        if !(log.is_marked_mixed()
            && diverged.end_offset >= request.offset
            && log.lacks(request.offset + -1)?)
        {
            return Ok(read);
        }
        read.diverged = None;
    }
    let limits = ReadLimits {
        end_offset: match request.isolation {
            Isolation::LogEnd => read.log_end,
            Isolation::Uncommitted => read.high_watermark,
            Isolation::Committed => read.last_stable_offset,
        },
        bytes_max: request.bytes_max,
        at_least_one: request.at_least_one,
    };
    let found = match request.isolation {
        Isolation::Committed => log.read_committed(request.offset, limits),
        Isolation::Uncommitted => log.read_uncommitted(request.offset, limits).map(|it| (it, Vec::new())),
        Isolation::LogEnd => log.read(request.offset, limits).map(|it| (it, Vec::new())),
    };
    let (records, aborted) = match found {
        // Check the limit too, because the last stable offset of a new replica can be in the remote part.
        Err(StorageError::OutOfRange { .. }) if remote_part(log).contains(&request.offset) => {
            return Ok(Read { is_remote: request.offset < limits.end_offset, ..read });
        }
        found => found?,
    };
    let aborted = aborted.iter().map(|aborted| (aborted.producer_id, aborted.first_offset)).collect();
    let ends_early = !records.is_empty() && request.offset < log.active_base_offset();
    Ok(Read { records, aborted, ends_early, ..read })
}

impl From<TimestampedOffset> for ListedOffset {
    fn from(TimestampedOffset { timestamp, offset, leader_epoch }: TimestampedOffset) -> Self {
        Self { timestamp, offset, leader_epoch }
    }
}
