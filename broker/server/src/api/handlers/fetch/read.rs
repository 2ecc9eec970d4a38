//! Reads the partitions of a fetch within its size limits, and records a follower's position.

use std::sync::Arc;

use milena_protocol::{ErrorCode, Offset};

use super::{Fetch, Loads, Results, Target};
use crate::object_storage::tiering::RemoteRead;
use crate::replica::partition::{FollowerPosition, Mixed, Partition, Read, ReadRequest};
use crate::runtime::turn::Turn;

impl Fetch<'_> {
    /// Reads all targets. `is_new` is true for the first read of a request, which also records the follower's position.
    pub(super) async fn read(&self, is_new: bool, loads: &mut Loads) -> Results {
        loads.clear();
        let (mut left, mut is_first) = (self.bytes_max, true);
        let (mut results, mut turn) = (Vec::with_capacity(self.targets.len()), Turn::default());
        for target in self.targets.values() {
            turn.step().await;
            let bytes_max = target.read.bytes_max.min(left);
            let request = ReadRequest { bytes_max, at_least_one: is_first, ..target.read };
            let result = self.read_target(target, request, is_new, loads).await;
            if let Ok(read) = &result {
                left = left.saturating_sub(read.records.len());
                is_first &= read.records.is_empty();
            }
            results.push(result);
        }
        results
    }

    pub(super) async fn read_target(
        &self,
        target: &Target,
        mut request: ReadRequest,
        is_new: bool,
        loads: &mut Loads,
    ) -> Result<Read, ErrorCode> {
        let partition: &Arc<Partition> = target.partition.as_ref().map_err(|code| *code)?;
        let preferred = self.selector.as_ref().and_then(|it| it.preferred_replica(partition, request.offset));
        if preferred.is_some() || self.is_throttled(partition, request.offset) {
            (request.bytes_max, request.at_least_one) = (0, false);
        }
        let position = self.watcher.scope.follower.filter(|_| is_new).map(|follower| FollowerPosition {
            follower,
            log_start: Offset(target.requested.params.log_start_offset),
            offset: request.offset,
            leader_epoch: partition.progress().leader_epoch,
        });
        let read = partition.read_async(&request).await;
        if let (Err(ErrorCode::KafkaStorageError), Some(position)) = (&read, &position) {
            // The end of this follower's log also decides whether another one is admitted.
            Mixed(partition).admits(position);
        }
        let mut read = Read { preferred, ..read? };
        if let Some(position) = position {
            let proposal;
            (read, proposal) = partition.on_follower_read(position, read)?;
            if let Some(proposal) = proposal {
                self.broker.isr_changes.submit(partition.clone(), proposal);
            }
        }
        if !read.is_remote {
            return Ok(read);
        }
        let remote = self.broker.remote.as_ref().ok_or(ErrorCode::KafkaStorageError)?;
        // The box keeps the future of a local fetch small.
        let RemoteRead { read, loading } = Box::pin(remote.read(partition, request, read)).await?;
        loads.extend(loading.map(|loading| (target.requested.position, loading)));
        Ok(read)
    }

    /// Returns true if the replication quota blocks this read. The quota applies only to out-of-sync followers of a throttled
    /// partition.
    fn is_throttled(&self, partition: &Partition, offset: Offset) -> bool {
        let Some(follower) = self.watcher.scope.follower else { return false };
        partition.throttles(follower.node, offset) && self.broker.throttles.leader.is_exceeded()
    }
}
