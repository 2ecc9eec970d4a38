//! Delayed fetches. While a fetch waits, a change in one partition, such as new readable records, causes only that partition to
//! be checked again. An idle partition of the session then becomes a target. When the wait ends, all targets are read once more.
//!
//! Source: `ReplicaManager.fetchMessages` and `DelayedFetch` of Apache Kafka.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use milena_protocol::ErrorCode;
use tokio::time::{Instant, sleep_until};

use super::{Fetch, Loads, Results, is_unknown};
use crate::replica::partition::{Read, ReadRequest};
use crate::runtime::turn::Turn;

/// The reason why a wait has ended.
enum Wake {
    /// The deadline has passed without a change.
    Unchanged,
    /// The response is due, and the partitions must be read again.
    Changed,
    /// A load of tiered records has ended. The next read may start another one.
    Loaded,
}

impl Fetch<'_> {
    /// Reads the partitions and waits for enough bytes, at most for `wait`. The wait ends early if a partition has a result that
    /// must be returned immediately, such as an error. A load of tiered records can extend it.
    pub(super) async fn wait_for_records(&mut self, wait: Duration) -> Results {
        let (start, mut loads) = (Instant::now(), Loads::new());
        let mut results = self.read(true, &mut loads).await;
        loop {
            let may_extend = !loads.is_empty() && self.watcher.scope.follower.is_none();
            let remote = self.broker.remote.as_ref().filter(|_| may_extend);
            let deadline = start + remote.map_or(wait, |remote| wait.max(remote.fetch_wait()));
            if may_extend {
                self.bytes_min = self.bytes_min.max(1);
            }
            if self.is_enough(&results) || Instant::now() >= deadline {
                return results;
            }
            match self.wait_once(&results, &mut loads, deadline).await {
                Wake::Unchanged => return results,
                Wake::Changed => return self.read(false, &mut loads).await,
                Wake::Loaded => results = self.read(false, &mut loads).await,
            }
        }
    }

    async fn wait_once(&mut self, results: &Results, loads: &mut Loads, deadline: Instant) -> Wake {
        let mut turn = Turn::default();
        for (target, result) in self.targets.values_mut().zip(results) {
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
                () = any_load(loads) => return Wake::Loaded,
                changed = self.watcher.changed() => changed,
            };
            is_stale = true;
            if !self.activate(&changed).await
                || !self.keeps_waiting(&changed, &mut total, &mut turn, loads).await
            {
                break;
            }
        }
        if is_stale { Wake::Changed } else { Wake::Unchanged }
    }

    /// Reads the changed partitions and updates `total`, the readable bytes of all targets. Returns false if the wait must end.
    async fn keeps_waiting(
        &mut self,
        changed: &[u64],
        total: &mut usize,
        turn: &mut Turn,
        loads: &mut Loads,
    ) -> bool {
        for position in changed {
            turn.step().await;
            let Some(target) = self.targets.get(position) else { continue };
            let result = self
                .read_target(target, ReadRequest { at_least_one: true, ..target.read }, false, loads)
                .await;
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

/// Completes when one of the loads has ended. The caller must then discard them.
async fn any_load(loads: &mut Loads) {
    poll_fn(|context| match loads.values_mut().any(|load| load.as_mut().poll(context).is_ready()) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    })
    .await;
}

fn cannot_wait(result: &Result<Read, ErrorCode>) -> bool {
    result
        .as_ref()
        .map_or(true, |read| read.diverged.is_some() || read.preferred.is_some() || read.ends_early)
}

fn bytes(result: &Result<Read, ErrorCode>) -> usize {
    result.as_ref().map_or(0, |read| read.records.len())
}
