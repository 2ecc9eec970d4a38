//! Offset lookups that include the remote part of a log: by timestamp, and for the end of the uploaded records.
//!
//! A search reads the local log first, and the bounds of the remote part second. In the other order, it could miss a record that
//! is offloaded in between.
//!
//! Each chunk and block stores its largest timestamp, and the search uses that to choose a block. The record with that timestamp
//! can be outside the searched offsets. The block may then have no match, and the search continues with other blocks.

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use milena_bucket::BucketError;
use milena_core::clamp;
use milena_core::config::broker::tier;
use milena_core::remote::{Catalog, Span};
use milena_protocol::records::{BatchError, batches};
use milena_protocol::{ErrorCode, Offset, Timestamp};
use tokio::time::timeout;

use crate::object_storage::RemoteStorage;
use crate::object_storage::tiering::cache::{Miss, blocks_of, damaged};
use crate::object_storage::tiering::read::require_span;
use crate::replica::partition::{ListedOffset, Partition, TierState};
use crate::runtime::turn::Turn;

type Found = Result<Option<ListedOffset>, ErrorCode>;

/// The record to find.
#[derive(Clone, Copy)]
pub(crate) enum Goal {
    /// The first record with this timestamp or a later one.
    Since(Timestamp),
    /// The first record with the largest timestamp.
    MaxTimestamp,
}

/// The result of a lookup after the local log has been searched.
pub(crate) enum Lookup {
    Done(Option<ListedOffset>),
    /// A future that searches the bucket, within a time limit.
    RemoteStorage(BoxFuture<'static, Found>),
}

/// Starts lookups in one partition.
pub(crate) struct Lookups<'a> {
    pub(crate) remote: Option<&'a Arc<RemoteStorage>>,
    pub(crate) partition: &'a Arc<Partition>,
    /// Replaces `remote.list.offsets.request.timeout.ms` if it is positive (KIP-1075).
    pub(crate) timeout_ms: i32,
}

impl Lookups<'_> {
    /// Finds the record for `goal`, if it is below `end`.
    pub(crate) async fn by_time(&self, goal: Goal, end: Offset) -> Result<Lookup, ErrorCode> {
        let local = self.partition.on_reader_thread(move |partition| match goal {
            Goal::Since(timestamp) => partition.offset_for_timestamp(timestamp, end),
            // Search beyond `end` too. If the largest timestamp is there, the correct result is "not found". A search that
            // stopped at `end` could return a remote record with a lower timestamp.
            Goal::MaxTimestamp => partition.offset_of_max_timestamp(Offset(i64::MAX)),
        });
        let search = Search { goal, best: local.await? };
        let offsets = TierState::of(self.partition).remote;
        if offsets.is_empty() {
            return Ok(Lookup::Done(search.best.filter(|it| it.offset < end)));
        }
        let (remote, partition) = (self.remote.ok_or(ErrorCode::KafkaStorageError)?, self.partition.clone());
        let searcher = remote.clone();
        Ok(self.with_timeout(remote, async move {
            let found = search.run(&searcher, &partition, offsets.start..offsets.end.min(end)).await?;
            Ok(found.filter(|it| it.offset < end))
        }))
    }

    /// Finds the last uploaded offset. If that needs a listing and `may_wait` is false, fails with OFFSET_NOT_AVAILABLE.
    pub(crate) fn latest_tiered(&self, may_wait: bool) -> Result<Lookup, ErrorCode> {
        self.in_catalog(may_wait, |_, catalog| {
            let span = catalog.spans().last()?;
            Some(ListedOffset {
                timestamp: Timestamp::NONE,
                offset: span.end + -1,
                leader_epoch: span.chunk.epoch,
            })
        })
    }

    /// Finds the first offset that is not uploaded yet. `may_wait` works as in [`Self::latest_tiered`].
    pub(crate) fn earliest_pending_upload(&self, may_wait: bool) -> Result<Lookup, ErrorCode> {
        self.in_catalog(may_wait, |partition, catalog| {
            let earliest = partition.earliest();
            let Some(span) = catalog.spans().last() else {
                return TierState::of(partition).remote.is_empty().then_some(earliest);
            };
            let offset = span.end.max(earliest.offset);
            let epoch = partition.history().epochs.into_iter().rfind(|(_, start)| *start <= offset);
            Some(ListedOffset {
                offset,
                leader_epoch: epoch.map_or(earliest.leader_epoch, |it| it.0),
                ..earliest
            })
        })
    }

    fn in_catalog(
        &self,
        may_wait: bool,
        find: fn(&Partition, &Catalog) -> Option<ListedOffset>,
    ) -> Result<Lookup, ErrorCode> {
        // Only a tiered topic has a result for clients. A restored topic can have a remote part without being tiered, so
        // followers get a result for it too. `may_wait` is false only for followers.
        let state = TierState::of(self.partition);
        let Some(remote) = self.remote.filter(|_| state.is_tiered || (!may_wait && state.keeps_remote))
        else {
            return Ok(Lookup::Done(None));
        };
        if let Ok(catalog) = remote.require_catalog(self.partition) {
            return Ok(Lookup::Done(find(self.partition, &catalog)));
        }
        if !may_wait {
            return Err(ErrorCode::OffsetNotAvailable);
        }
        let (lister, partition) = (remote.clone(), self.partition.clone());
        Ok(self.with_timeout(remote, async move {
            loop {
                match lister.require_catalog(&partition) {
                    Ok(catalog) => return Ok(find(&partition, &catalog)),
                    Err(miss) => lister.handle_miss(&partition, Offset::NONE, miss)?.await,
                }
            }
        }))
    }

    fn with_timeout(
        &self,
        remote: &RemoteStorage,
        lookup: impl Future<Output = Found> + Send + 'static,
    ) -> Lookup {
        let limit = match self.timeout_ms {
            1.. => clamp::millis(self.timeout_ms),
            _ => clamp::millis(remote.live.current().long(&tier::REMOTE_LIST_OFFSETS_REQUEST_TIMEOUT_MS)),
        };
        Lookup::RemoteStorage(Box::pin(async move {
            timeout(limit, lookup).await.unwrap_or(Err(ErrorCode::RequestTimedOut))
        }))
    }
}

/// A search by timestamp, and its best record so far.
#[derive(Clone, Copy)]
struct Search {
    goal: Goal,
    best: Option<ListedOffset>,
}

/// The offsets that a search by timestamp examines next, and the block that contains them.
struct Candidate {
    offsets: Range<Offset>,
    /// `None` if there is nothing to scan: by their largest timestamps, these offsets cannot have a better match.
    block: Option<Bytes>,
}

impl Search {
    /// Returns the best match, from `offsets` or from the earlier search of the local log. It scans the most promising block
    /// first, judged by its largest timestamp. It then searches the offsets on both sides of that block in the same way.
    async fn run(
        mut self,
        remote: &Arc<RemoteStorage>,
        partition: &Arc<Partition>,
        offsets: Range<Offset>,
    ) -> Found {
        let (mut remaining, mut turn) = (vec![offsets], Turn::default());
        while let Some(range) = remaining.pop() {
            turn.step().await;
            let range = range.start.max(partition.log_start_offset())..range.end;
            if range.is_empty() {
                continue;
            }
            let Candidate { offsets, block } = match self.candidate(remote, partition, range.clone()) {
                Ok(candidate) => candidate,
                Err(miss) => {
                    remote.handle_miss(partition, range.start, miss)?.await;
                    remaining.push(range);
                    continue;
                }
            };
            let start = offsets.start;
            remaining.extend([offsets.end..range.end, range.start..start]);
            let Some(block) = block else { continue };
            // Decompression can take too long for an async task.
            let scanned = partition.on_reader_thread(move |_| Ok(self.scan(block, offsets))).await?;
            self = scanned.map_err(|error| {
                remote.report_unreadable(partition, start, &damaged(error));
                ErrorCode::KafkaStorageError
            })?;
        }
        Ok(self.best)
    }

    /// Returns true if a record with this timestamp and offset matches the goal better than the best record so far.
    fn is_better(&self, timestamp: Timestamp, offset: Offset) -> bool {
        match self.goal {
            Goal::Since(since) => timestamp >= since && self.best.is_none_or(|best| offset < best.offset),
            Goal::MaxTimestamp => {
                timestamp.0 >= 0
                    && self.best.is_none_or(|best| {
                        (timestamp, Reverse(offset)) > (best.timestamp, Reverse(best.offset))
                    })
            }
        }
    }

    /// Stores `record` as the best match if it is better than the current one, and returns true in that case.
    fn offer(&mut self, record: ListedOffset) -> bool {
        let is_better = self.is_better(record.timestamp, record.offset);
        if is_better {
            self.best = Some(record);
        }
        is_better
    }

    /// Returns the most promising span in `offsets`, judged by its largest timestamp. Fails if a gap could hide a better match.
    fn best_span(mut self, catalog: &Catalog, offsets: Range<Offset>) -> Result<Option<Span>, BucketError> {
        let (mut offset, mut best) = (offsets.start, None);
        while offset < offsets.end && self.is_better(Timestamp(i64::MAX), offset) {
            let Span { chunk, end, .. } = require_span(catalog, offset)?;
            if self.offer(ListedOffset { timestamp: chunk.max_timestamp, offset, leader_epoch: chunk.epoch })
            {
                best = Some(Span { chunk, base: offset, end: end.min(offsets.end) });
            }
            offset = end;
        }
        Ok(best)
    }

    fn candidate(
        mut self,
        remote: &Arc<RemoteStorage>,
        partition: &Arc<Partition>,
        offsets: Range<Offset>,
    ) -> Result<Candidate, Miss> {
        let catalog = remote.require_catalog(partition)?;
        let Some(span) = self.best_span(&catalog, offsets.clone())? else {
            return Ok(Candidate { offsets, block: None });
        };
        let reader = remote.open_chunk(partition.key(), span.chunk)?;
        let footer = reader.footer()?;
        let (indexes, mut offset, mut best) = (blocks_of(&footer, span.base..span.end), span.base, None);
        for (index, block) in footer.blocks.iter().enumerate().take(indexes.end).skip(indexes.start) {
            if self.offer(ListedOffset {
                timestamp: block.max_timestamp,
                offset,
                leader_epoch: span.chunk.epoch,
            }) {
                best = Some((index, offset..block.end.min(span.end)));
            }
            offset = block.end;
        }
        let Some((index, offsets)) = best else {
            return Ok(Candidate { offsets: span.base..span.end, block: None });
        };
        Ok(Candidate { offsets, block: reader.blocks(&footer, index..index + 1, 0)?.contents.pop() })
    }

    /// Updates the best match with the records of `block` that are in `offsets`.
    fn scan(mut self, block: Bytes, offsets: Range<Offset>) -> Result<Self, BatchError> {
        for batch in batches(block) {
            let batch = batch?;
            let header = batch.header();
            if !self.is_better(header.max_timestamp, header.base_offset) {
                continue;
            }
            for record in batch.records()?.without_headers() {
                let record = record?;
                if offsets.contains(&record.offset) {
                    self.offer(ListedOffset {
                        timestamp: record.timestamp,
                        offset: record.offset,
                        leader_epoch: header.leader_epoch,
                    });
                }
            }
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use milena_core::remote::History;
    use milena_protocol::LeaderEpoch;

    use super::*;
    use crate::object_storage::tiering::cache::tests::{batch, chunk};

    #[test]
    fn only_records_within_the_offsets_match_and_the_earliest_wins() {
        let block = Bytes::from([batch(0, &[90, 10, 30], 0), batch(3, &[50, 50, 99], 0)].concat());
        let find = |goal, best| {
            let search = Search { goal, best }.scan(block.clone(), Offset(1)..Offset(5)).unwrap();
            search.best.map(|it| it.offset.0)
        };
        let local = |ms| {
            Some(ListedOffset { timestamp: Timestamp(ms), offset: Offset(9), leader_epoch: LeaderEpoch(0) })
        };
        assert_eq!(find(Goal::Since(Timestamp(20)), local(20)), Some(2));
        assert_eq!(find(Goal::Since(Timestamp(60)), None), None);
        assert_eq!(find(Goal::MaxTimestamp, local(50)), Some(3));
        assert_eq!(find(Goal::MaxTimestamp, local(51)), Some(9));
    }

    #[test]
    fn a_gap_fails_a_search_only_if_it_can_hide_the_result() {
        let history = History { epochs: vec![(LeaderEpoch(0), Offset(0))], end: Offset(40) };
        let catalog = Catalog::new(vec![chunk(0..10, 100), chunk(10..20, 200), chunk(30..40, 300)], &history);
        let find = |goal, end| {
            let span = Search { goal, best: None }.best_span(&catalog, Offset(5)..Offset(end));
            span.ok().map(|span| span.map(|it| it.base.0..it.end.0))
        };
        assert_eq!(find(Goal::Since(Timestamp(50)), 40), Some(Some(5..10)));
        assert_eq!(find(Goal::Since(Timestamp(250)), 20), Some(None));
        assert_eq!(find(Goal::Since(Timestamp(250)), 40), None);
        assert_eq!(find(Goal::MaxTimestamp, 15), Some(Some(10..15)));
        assert_eq!(find(Goal::MaxTimestamp, 40), None);
    }
}
