//! Delayed fetches. While a fetch waits, a change in one partition, such as new readable records, causes only that partition to
//! be checked again. An idle partition of the session then becomes a target. When the wait ends, all targets are read once more.
//!
//! Source: `ReplicaManager.fetchMessages` and `DelayedFetch` of Apache Kafka.

use std::pin::pin;

use milena_protocol::ErrorCode;
use tokio::time::{Instant, sleep_until};

use super::{Fetch, Results, is_unknown};
use crate::replica::partition::{Read, ReadRequest};
use crate::runtime::turn::Turn;

impl Fetch<'_> {
    /// Reads the partitions and waits for enough bytes, at most until `deadline`. The wait ends early if a partition has a result
    /// that must be returned immediately, such as an error.
    pub(super) async fn wait_for_records(&mut self, deadline: Instant) -> Results {
        let results = self.read(true).await;
        if self.is_enough(&results) || Instant::now() >= deadline {
            return results;
        }
        let mut turn = Turn::default();
        for (target, result) in self.targets.values_mut().zip(&results) {
            turn.step().await;
            target.readable_bytes = bytes(result);
            target.subscribe(&self.watcher, result);
        }
        let mut total: usize = results.iter().map(bytes).sum();
        let mut is_stale = false;
        let mut timeout = pin!(sleep_until(deadline));
        loop {
            let changed = tokio::select! {
                biased;
                () = &mut timeout => break,
                changed = self.watcher.changed() => changed,
            };
            is_stale = true;
            if !self.activate(&changed).await || !self.keeps_waiting(&changed, &mut total, &mut turn).await {
                break;
            }
        }
        if is_stale { self.read(false).await } else { results }
    }

    /// Reads the changed partitions and updates `total`, the readable bytes of all targets. Returns false if the wait must end.
    async fn keeps_waiting(&mut self, changed: &[u64], total: &mut usize, turn: &mut Turn) -> bool {
        for position in changed {
            turn.step().await;
            let Some(target) = self.targets.get(position) else { continue };
            let result =
                self.read_target(target, ReadRequest { at_least_one: true, ..target.read }, false).await;
            let readable = bytes(&result).min(target.read.bytes_max);
            *total = *total - target.readable_bytes + readable;
            if cannot_wait(&result) || *total >= self.bytes_min {
                return false;
            }
            target.subscribe(&self.watcher, &result);
            self.targets.entry(*position).and_modify(|target| target.readable_bytes = readable);
        }
        true
    }

    fn is_enough(&self, results: &Results) -> bool {
        let targets = self.targets.values().zip(results);
        let mut known = targets
            .filter(|(target, _)| !matches!(target.partition, Err(code) if is_unknown(code)))
            .peekable();
        let total: usize = results.iter().map(bytes).sum();
        total >= self.bytes_min
            || known.peek().is_none() && !self.has_idle
            || known.any(|(_, result)| cannot_wait(result))
    }
}

fn cannot_wait(result: &Result<Read, ErrorCode>) -> bool {
    result
        .as_ref()
        .map_or(true, |read| read.diverged.is_some() || read.preferred.is_some() || read.ends_early)
}

fn bytes(result: &Result<Read, ErrorCode>) -> usize {
    result.as_ref().map_or(0, |read| read.records.len())
}
