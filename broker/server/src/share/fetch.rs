//! ShareFetch: reads batches starting at the first available record and acquires records from them, or waits until records are
//! available.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use milena_core::clamp;
use milena_core::group::TopicPartition;
use milena_core::share::{AcquireRequest, BatchSpan, SessionKey, ShareKey, ShareSettings};
use milena_protocol::messages::share_fetch::AcquiredRecords;
use milena_protocol::records::{BatchHeader, batches};
use milena_protocol::{ErrorCode, Offset, ProducerId};
use tokio::time::{Instant, timeout_at};

use super::Shares;
use super::leader::LeaderSharePartition;
use crate::memory::Account;
use crate::metrics::UnreportedBytes;
use crate::object_storage::tiering::{Loading, RemoteRead};
use crate::replica::partition::{Isolation, Partition, Progress, ReadRequest};

/// Size of the first read of a share partition, before the size of its records is known.
const FIRST_READ_BYTES: usize = 1024 * 1024;
/// Extra bytes added to the expected read size, because a read returns only complete batches.
const READ_MARGIN_BYTES: usize = 32 * 1024;
/// Maximum size of the records in one response, which are copied into memory. A single larger batch is returned alone.
const RESPONSE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The parameters of a share fetch.
pub(crate) struct Fetch {
    pub(crate) session: SessionKey,
    pub(crate) account: Account,
    pub(crate) settings: ShareSettings,
    pub(crate) demand: AcquireRequest,
    pub(crate) bytes_min: usize,
    pub(crate) bytes_max: usize,
    pub(crate) deadline: Instant,
}

/// Complete batches, and the ranges of their records that the member has acquired.
#[derive(Default)]
pub(crate) struct Delivery {
    pub(crate) batches: Bytes,
    pub(crate) acquired: Vec<AcquiredRecords>,
}

type Results = Vec<(TopicPartition, Result<Delivery, ErrorCode>)>;

impl Shares {
    /// Waits until a partition has records or an error, or until the deadline. Returns the results of those partitions.
    /// A load of tiered records can extend the wait to `remote.fetch.max.wait.ms`.
    pub(crate) async fn fetch(self: &Arc<Self>, mut fetch: Fetch, partitions: &[TopicPartition]) -> Results {
        let (mut results, mut sources) = (Results::new(), Vec::new());
        for &partition in partitions {
            match self
                .share_partition(&fetch.account, ShareKey { group: fetch.session.group.clone(), partition })
            {
                Ok(share_partition) => sources.push(share_partition),
                Err(code) => results.push((partition, Err(code))),
            }
        }
        fetch.bytes_max = fetch.bytes_max.min(RESPONSE_BYTES_MAX);
        let start = Instant::now();
        while !sources.is_empty() && self.table.lock().sessions.contains(&fetch.session) {
            let mut changes: FuturesUnordered<_> =
                sources.iter().map(|share_partition| changed(share_partition)).collect();
            let is_due = Instant::now() >= fetch.deadline;
            let mut loads = FuturesUnordered::new();
            if is_due || fetch.has_enough(&sources).await {
                fetch.acquire_all(self, &sources, &mut results, &mut loads).await;
            }
            let remote = self.remote.as_ref().filter(|_| !loads.is_empty());
            let deadline =
                remote.map_or(fetch.deadline, |remote| fetch.deadline.max(start + remote.fetch_wait()));
            if is_due && Instant::now() >= deadline || !results.is_empty() {
                break;
            }
            tokio::select! {
                biased;
                _ = timeout_at(deadline, changes.next()) => {}
                Some(()) = loads.next() => {}
            }
        }
        results
    }

    /// Reads local or cached records. Does not wait for the bucket.
    pub(super) async fn read(
        &self,
        log: &Arc<Partition>,
        request: ReadRequest,
    ) -> Result<RemoteRead, ErrorCode> {
        let read = log.read_async(&request).await?;
        if !read.is_remote {
            return Ok(RemoteRead { read, loading: None });
        }
        self.remote.as_ref().ok_or(ErrorCode::KafkaStorageError)?.read(log, request, read).await
    }
}

/// Completes when the share partition or its log has changed since this call.
fn changed(share_partition: &LeaderSharePartition) -> impl Future<Output = ()> {
    let readable_end = |progress: &Progress| (progress.high_watermark, progress.last_stable_offset);
    let (availability, end) =
        (*share_partition.availability.borrow(), readable_end(&share_partition.log.progress()));
    async move {
        let (mut updates, mut progress) =
            (share_partition.availability.subscribe(), share_partition.log.watch());
        tokio::select! {
            biased;
            _ = updates.wait_for(|now| *now != availability) => {}
            _ = progress.wait_for(|now| readable_end(now) != end) => {}
        }
    }
}

impl Fetch {
    async fn has_enough(&self, sources: &[Arc<LeaderSharePartition>]) -> bool {
        let mut missing = if self.bytes_min <= 1 { 0 } else { self.bytes_min.min(self.bytes_max) };
        for share_partition in sources {
            if missing == 0 {
                break;
            }
            let availability = *share_partition.availability.borrow();
            match availability.next_available {
                Some(offset) => {
                    match share_partition.log.read_async(&self.request(offset, self.bytes_max, true)).await {
                        Ok(read) if !read.ends_early && !read.is_remote => {
                            missing = missing.saturating_sub(read.records.len())
                        }
                        _ => return true,
                    }
                }
                None if availability.end.is_some() => return true,
                None => {}
            }
        }
        missing == 0
    }

    async fn acquire_all(
        &mut self,
        shares: &Shares,
        sources: &[Arc<LeaderSharePartition>],
        results: &mut Results,
        loads: &mut FuturesUnordered<Loading>,
    ) {
        let mut is_first = true;
        for share_partition in sources {
            let end = share_partition.availability.borrow().end;
            let result = match end {
                // The group has not initialized this partition.
                Some(ErrorCode::InvalidRequest) => Some(Err(ErrorCode::UnknownServerError)),
                Some(_) => Some(Err(ErrorCode::NotLeaderOrFollower)),
                None if share_partition.stop_if_stale() => None,
                None if self.demand.records_max <= 0 || self.bytes_max == 0 => None,
                None => self.acquire(shares, share_partition, is_first, loads).await.transpose(),
            };
            if let Some(Ok(Delivery { batches, acquired })) = &result {
                self.demand.records_max -=
                    acquired.iter().map(|it| it.last_offset - it.first_offset + 1).sum::<i64>();
                self.bytes_max = self.bytes_max.saturating_sub(batches.len());
                share_partition.log.traffic().fetched(Some(batches.len()));
                UnreportedBytes::of(&share_partition.log).consumed(batches.len());
                is_first = false;
            }
            results.extend(result.map(|result| (share_partition.key.partition, result)));
        }
    }

    async fn acquire(
        &self,
        shares: &Shares,
        share_partition: &LeaderSharePartition,
        is_first: bool,
        loads: &mut FuturesUnordered<Loading>,
    ) -> Result<Option<Delivery>, ErrorCode> {
        let _fetching = share_partition.fetching.lock().await;
        let next = share_partition.change(|state, _| {
            state.settings = self.settings;
            state.skip_to(share_partition.log.log_start_offset());
            state.next_available()
        });
        let Some(offset) = next.flatten().filter(|next| *next < share_partition.log.high_watermark()) else {
            return Ok(None);
        };
        let records = clamp::count(self.demand.records_max.min(self.settings.in_flight_max));
        let expected_bytes = match share_partition.record_bytes.load(Ordering::Relaxed) {
            0 => FIRST_READ_BYTES,
            record_bytes => record_bytes.saturating_mul(records).saturating_add(READ_MARGIN_BYTES),
        };
        let request = self.request(offset, expected_bytes.min(self.bytes_max), is_first);
        let read = match shares.read(&share_partition.log, request).await {
            Ok(RemoteRead { read, loading: None }) => read,
            Ok(RemoteRead { loading, .. }) => {
                loads.extend(loading);
                return Ok(None);
            }
            // The log start offset has just advanced. The next attempt starts from there.
            Err(ErrorCode::OffsetOutOfRange) => return Ok(None),
            Err(code) => return Err(code),
        };
        let bytes = share_partition.log.copy_records(read.records).await?;
        if !shares.table.lock().sessions.contains(&self.session) {
            return Ok(None);
        }
        let headers: Vec<_> =
            batches(bytes.clone()).map_while(Result::ok).map(|batch| *batch.header()).collect();
        let count: usize = headers.iter().map(|header| clamp::count(header.count)).sum();
        if count > 0 {
            share_partition.record_bytes.store(bytes.len().div_ceil(count), Ordering::Relaxed);
        }
        let spans = spans(&headers, &read.aborted);
        // Earlier records can be released during the read. `acquire` would archive them as a gap in the log, so the fetch must
        // read again.
        let acquired = share_partition.change(|state, now| {
            (state.next_available() == Some(offset)).then(|| state.acquire(now, &self.demand, &spans))
        });
        let acquired = acquired.flatten().unwrap_or_default();
        let Some((first, last)) = acquired.first().zip(acquired.last()) else { return Ok(None) };
        let before = headers.iter().take_while(|header| header.last_offset().0 < first.first_offset);
        let through = headers.iter().take_while(|header| header.base_offset.0 <= last.last_offset);
        let needed =
            before.map(BatchHeader::size_bytes).sum::<usize>()..through.map(BatchHeader::size_bytes).sum();
        Ok(Some(Delivery { batches: bytes.slice(needed), acquired }))
    }

    fn request(&self, offset: Offset, bytes_max: usize, at_least_one: bool) -> ReadRequest {
        ReadRequest {
            at_least_one,
            isolation: if self.settings.reads_committed {
                Isolation::Committed
            } else {
                Isolation::Uncommitted
            },
            ..ReadRequest::new(offset, bytes_max)
        }
    }
}

/// Returns the offset range of each batch and whether it may be delivered. `aborted` lists the producer and first offset of each
/// aborted transaction, in offset order.
fn spans(headers: &[BatchHeader], aborted: &[(ProducerId, Offset)]) -> Vec<BatchSpan> {
    let (mut coming, mut aborting) = (aborted.iter().peekable(), BTreeSet::new());
    let span = |header: &BatchHeader| {
        while let Some((producer, _)) = coming.next_if(|(_, first)| *first <= header.last_offset()) {
            aborting.insert(*producer);
        }
        if header.attributes.is_control() {
            aborting.remove(&header.producer_id);
        }
        let is_aborted = header.attributes.is_transactional() && aborting.contains(&header.producer_id);
        let is_deliverable = !header.attributes.is_control() && !is_aborted && header.count > 0;
        BatchSpan { offsets: header.base_offset.0..header.next_offset().0, is_deliverable }
    };
    headers.iter().map(span).collect()
}
