//! Delayed fetches. While a fetch waits, a change in one partition, such as new readable records, causes only that partition to
//! be checked again. When the wait ends, all partitions are read once more.
//!
//! Source: `ReplicaManager.fetchMessages` and `DelayedFetch` of Apache Kafka.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use milena_protocol::{ErrorCode, LeaderEpoch, Offset};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::{Fetch, Reader, Results};
use crate::replica::partition::{Progress, Read, ReadRequest};

impl Fetch<'_> {
    /// Reads the partitions and waits for enough bytes, at most until `deadline`. The wait ends early if a partition has a result
    /// that must be returned immediately, such as an error.
    pub(super) async fn wait_for_records(&self, deadline: Instant) -> Results {
        let results = self.read(true);
        if self.is_enough(&results) || Instant::now() >= deadline {
            return results;
        }
        let mut readable: Vec<usize> = results.iter().map(bytes).collect();
        let mut total: usize = readable.iter().sum();
        let mut is_stale = false;
        let mut changes: FuturesUnordered<_> = FuturesUnordered::new();
        for (index, watch) in self.watches() {
            let now = self.view(&watch.borrow());
            let read =
                results[index].as_ref().map(|read| self.readable_end(read.high_watermark, read.log_end));
            changes.push(self.changed(
                index,
                watch,
                ReaderView { readable_end: read.unwrap_or(now.readable_end), ..now },
            ));
        }
        while let Ok(Some((index, watch))) = timeout_at(deadline, changes.next()).await {
            is_stale = true;
            let Some(bytes) = self.readable(index) else { break };
            total = total - readable[index] + bytes;
            readable[index] = bytes;
            if total >= self.bytes_min {
                break;
            }
            // The watch closes when the partition is removed. The partition reports an error first, so the loop normally ends at
            // the `readable` call above.
            let Some(watch) = watch else { break };
            let last_view = self.view(&watch.borrow());
            changes.push(self.changed(index, watch, last_view));
        }
        if is_stale { self.read(false) } else { results }
    }

    /// Returns the offset up to which the reader can read.
    fn readable_end(&self, high_watermark: Offset, log_end: Offset) -> Offset {
        if matches!(self.reader, Reader::Follower(_)) { log_end } else { high_watermark }
    }

    fn view(&self, progress: &Progress) -> ReaderView {
        ReaderView {
            readable_end: self.readable_end(progress.high_watermark, progress.log_end),
            leader_epoch: progress.leader_epoch,
            is_leader: progress.is_leader,
        }
    }

    /// Waits until the partition's state differs from `last_view`. Returns no watch if the partition was removed.
    async fn changed(
        &self,
        index: usize,
        mut watch: watch::Receiver<Progress>,
        last_view: ReaderView,
    ) -> (usize, Option<watch::Receiver<Progress>>) {
        let is_here = watch.wait_for(|now| self.view(now) != last_view).await.is_ok();
        (index, is_here.then_some(watch))
    }

    fn watches(&self) -> impl Iterator<Item = (usize, watch::Receiver<Progress>)> {
        let here = |target: &super::ResolvedTarget| {
            target.partition.as_ref().ok().map(|partition| partition.watch())
        };
        self.targets.iter().enumerate().filter_map(move |(index, target)| Some((index, here(target)?)))
    }

    /// Returns the bytes that the partition would add to the response, or `None` if its result must be returned immediately.
    fn readable(&self, index: usize) -> Option<usize> {
        let target = &self.targets[index];
        let partition = target.partition.as_ref().ok()?;
        if self.is_throttled(partition) {
            return Some(0);
        }
        let result = partition.read(&ReadRequest { at_least_one: true, ..target.read });
        (!cannot_wait(&result)).then(|| bytes(&result).min(target.read.bytes_max))
    }

    fn is_enough(&self, results: &Results) -> bool {
        let is_known = |index: usize| !matches!(self.targets[index].partition, Err(code) if is_unknown(code));
        let mut known = results.iter().enumerate().filter(|(index, _)| is_known(*index)).peekable();
        let total: usize = results.iter().map(bytes).sum();
        total >= self.bytes_min || known.peek().is_none() || known.any(|(_, result)| cannot_wait(result))
    }
}

/// The part of a partition's state that affects a reader.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ReaderView {
    readable_end: Offset,
    leader_epoch: LeaderEpoch,
    is_leader: bool,
}

/// Returns true if the error means that the partition is not in the metadata.
fn is_unknown(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId)
}

fn cannot_wait(result: &Result<Read, ErrorCode>) -> bool {
    result
        .as_ref()
        .map_or(true, |read| read.diverged.is_some() || read.preferred.is_some() || read.ends_early)
}

fn bytes(result: &Result<Read, ErrorCode>) -> usize {
    result.as_ref().map_or(0, |read| read.records.len())
}
