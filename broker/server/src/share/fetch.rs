//! A fetch of a share session: read batches from the first available record on, acquire records of them, or wait for some.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use milena_core::group::TopicPartition;
use milena_core::share::{BatchSpan, Demand, SessionKey, ShareKey, SharePartition, ShareSettings};
use milena_protocol::messages::share_fetch::AcquiredRecords;
use milena_protocol::records::{BatchHeader, batches};
use milena_protocol::{ErrorCode, LeaderEpoch, Offset, ProducerId, Timestamp};
use tokio::time::{Instant, timeout_at};

use super::Shares;
use super::leader::Led;
use crate::replica::partition::{Isolation, Progress, Read, ReadRequest};

/// The first read of a share partition, before the size of its records is known.
const FIRST_READ_BYTES: usize = 1024 * 1024;
/// What a read takes beyond the expected size of its records: the last batch comes whole or not at all.
const READ_MARGIN_BYTES: usize = 32 * 1024;
/// The records of one response, which are copied into memory. A larger batch comes alone.
const RESPONSE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// What a member asks for.
pub(crate) struct Fetch {
    pub(crate) session: SessionKey,
    pub(crate) settings: ShareSettings,
    pub(crate) demand: Demand,
    pub(crate) bytes_min: usize,
    pub(crate) bytes_max: usize,
    pub(crate) deadline: Instant,
}

/// Whole batches, and the records of them that the member holds.
#[derive(Default)]
pub(crate) struct Delivery {
    pub(crate) batches: Bytes,
    pub(crate) acquired: Vec<AcquiredRecords>,
}

type Results = Vec<(TopicPartition, Result<Delivery, ErrorCode>)>;

impl Shares {
    /// The partitions that have records or an error, as soon as there is one or the time is over.
    pub(crate) async fn fetch(self: &Arc<Self>, mut fetch: Fetch, partitions: &[TopicPartition]) -> Results {
        let (mut results, mut sources) = (Results::new(), Vec::new());
        for &partition in partitions {
            match self.led(ShareKey { group: fetch.session.group.clone(), partition }) {
                Ok(led) => sources.push(led),
                Err(code) => results.push((partition, Err(code))),
            }
        }
        fetch.bytes_max = fetch.bytes_max.min(RESPONSE_BYTES_MAX);
        while !sources.is_empty() && self.table().sessions.contains(&fetch.session) {
            let mut changes: FuturesUnordered<_> = sources.iter().map(|led| changed(led)).collect();
            let is_due = Instant::now() >= fetch.deadline;
            if is_due || fetch.has_enough(&sources) {
                fetch.take_all(&sources, &mut results);
            }
            if is_due || !results.is_empty() {
                break;
            }
            let _ = timeout_at(fetch.deadline, changes.next()).await;
        }
        results
    }
}

/// Resolves when the share partition or its log is not as it is at this call.
fn changed(led: &Led) -> impl Future<Output = ()> {
    let reach = |progress: &Progress| (progress.high_watermark, progress.last_stable_offset);
    let (supply, end) = (*led.supply.borrow(), reach(&led.log.progress()));
    async move {
        let (mut supplies, mut progress) = (led.supply.subscribe(), led.log.watch());
        tokio::select! {
            biased;
            _ = supplies.wait_for(|now| *now != supply) => {}
            _ = progress.wait_for(|now| reach(now) != end) => {}
        }
    }
}

impl Fetch {
    fn has_enough(&self, sources: &[Arc<Led>]) -> bool {
        let bytes = |led: &Arc<Led>| {
            let supply = *led.supply.borrow();
            match supply.next_available.map(|offset| self.read(led, offset, self.bytes_max, true)) {
                Some(Ok(read)) if !read.ends_early => read.records.len(),
                None if supply.end.is_none() => 0,
                _ => self.bytes_min,
            }
        };
        self.bytes_min <= 1 || sources.iter().map(bytes).sum::<usize>() >= self.bytes_min.min(self.bytes_max)
    }

    fn take_all(&mut self, sources: &[Arc<Led>], results: &mut Results) {
        let mut is_first = true;
        for led in sources {
            let end = led.supply.borrow().end;
            let taken = match end {
                // The group has not initialized this partition.
                Some(ErrorCode::InvalidRequest) => Some(Err(ErrorCode::UnknownServerError)),
                Some(_) => Some(Err(ErrorCode::NotLeaderOrFollower)),
                None if self.demand.records_max <= 0 || self.bytes_max == 0 => None,
                None => led.change(|state, now| self.take(led, state, now, is_first).transpose()).flatten(),
            };
            if let Some(Ok(Delivery { batches, acquired })) = &taken {
                self.demand.records_max -=
                    acquired.iter().map(|it| it.last_offset - it.first_offset + 1).sum::<i64>();
                self.bytes_max = self.bytes_max.saturating_sub(batches.len());
                led.log.traffic.fetched(Some(batches.len()));
                is_first = false;
            }
            results.extend(taken.map(|taken| (led.key.partition, taken)));
        }
    }

    fn take(
        &self,
        led: &Led,
        state: &mut SharePartition,
        now: Timestamp,
        is_first: bool,
    ) -> Result<Option<Delivery>, ErrorCode> {
        state.settings = self.settings;
        state.skip_to(led.log.log_start_offset());
        let Some(offset) = state.next_available().filter(|next| *next < led.log.high_watermark()) else {
            return Ok(None);
        };
        let records =
            usize::try_from(self.demand.records_max.min(self.settings.in_flight_max)).unwrap_or_default();
        let expected_bytes = match led.record_bytes.load(Ordering::Relaxed) {
            0 => FIRST_READ_BYTES,
            record_bytes => record_bytes.saturating_mul(records).saturating_add(READ_MARGIN_BYTES),
        };
        let read = match self.read(led, offset, expected_bytes.min(self.bytes_max), is_first) {
            // The log start has just moved; the next turn follows it.
            Err(ErrorCode::OffsetOutOfRange) => return Ok(None),
            read => read?,
        };
        let bytes = read.records.into_bytes().map_err(|_| ErrorCode::KafkaStorageError)?;
        let headers: Vec<_> =
            batches(bytes.clone()).map_while(Result::ok).map(|batch| *batch.header()).collect();
        let count: usize =
            headers.iter().map(|header| usize::try_from(header.count).unwrap_or_default()).sum();
        if count > 0 {
            led.record_bytes.store(bytes.len().div_ceil(count), Ordering::Relaxed);
        }
        let acquired = state.acquire(now, &self.demand, &spans(&headers, &read.aborted));
        let Some((first, last)) = acquired.first().zip(acquired.last()) else { return Ok(None) };
        let before = headers.iter().take_while(|header| header.last_offset().0 < first.first_offset);
        let through = headers.iter().take_while(|header| header.base_offset.0 <= last.last_offset);
        let needed =
            before.map(BatchHeader::size_bytes).sum::<usize>()..through.map(BatchHeader::size_bytes).sum();
        Ok(Some(Delivery { batches: bytes.slice(needed), acquired }))
    }

    fn read(
        &self,
        led: &Led,
        offset: Offset,
        bytes_max: usize,
        at_least_one: bool,
    ) -> Result<Read, ErrorCode> {
        led.log.read(&ReadRequest {
            offset,
            current_leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
            bytes_max,
            at_least_one,
            isolation: if self.settings.reads_committed {
                Isolation::Committed
            } else {
                Isolation::Uncommitted
            },
            leader_only: true,
        })
    }
}

/// `aborted` has the producer and the first offset of each aborted transaction, in the order of the offsets.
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
