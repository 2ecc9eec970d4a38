//! Applies the steps of a fetcher to the logs, without blocking its task.
//!
//! The task stops waiting for a step when the log directory stalls, but the step can still take effect later:
//!
//! - After a late append, the log ends above the fetch offset. The next append is rejected, which corrects that offset.
//! - A late truncation could remove records that were appended and reported in the meantime. The partition is therefore paused
//!   until its truncation has ended. No truncation starts in a stalled directory, so a stall holds one thread per fetcher.

use std::sync::atomic::Ordering;

use milena_core::fetcher::{Action, Key, Step, StepError};
use milena_protocol::messages::FetchResponse;
use milena_protocol::{ErrorCode, PartitionIndex, TopicId};

use super::{FetcherTask, follows_in};
use crate::replica::log_dir::LogDir;
use crate::replica::partition::{Following, TruncationTarget};
use crate::replica::registry::{Partitions, Truncation};
use crate::runtime::task;
use crate::runtime::turn::Turn;

/// A leader that hands over also fails a few fetches. This many take several seconds.
const BRIEF_ERRORS_MAX: u8 = 10;

impl FetcherTask {
    /// Runs the appends, and queues the truncations for [`FetcherTask::truncate`].
    pub(super) async fn do_steps(&self, steps: Vec<Step>) {
        let (mut appends, mut turn) = (Vec::with_capacity(steps.len()), Turn::default());
        // Look the logs up before the task yields, because a step is not valid for a log that is reopened meanwhile.
        let partitions: Vec<_> = {
            let state = self.state.lock();
            steps.iter().map(|step| state.targets.partitions.get(&step.key).cloned()).collect()
        };
        for (Step { key, leader_epoch, action }, partition) in steps.into_iter().zip(partitions) {
            turn.step().await;
            let Some(partition) = partition else { continue };
            let target = match action {
                Action::Diverged(leader) => TruncationTarget::Diverged(leader),
                Action::Truncate(offset) => TruncationTarget::At(offset),
                Action::Restart(offset) => TruncationTarget::All(offset),
                Action::Append(fetched) if Following::of(&partition).is_outdated_by(&fetched) => {
                    tracing::info!(partition = %partition.name(), "the log may have missed tombstones; copying it again");
                    TruncationTarget::All(fetched.log_start)
                }
                Action::Append(fetched) => {
                    if partition.is_throttled_follower() {
                        self.state.lock().targets.throttle.record(fetched.records.len());
                    }
                    appends.push((
                        partition.append_from_leader(fetched, leader_epoch),
                        partition,
                        leader_epoch,
                    ));
                    continue;
                }
            };
            self.state.lock().queue_truncation(key, Truncation { partition, leader_epoch, target });
        }
        // The last append usually ends last, so the task is woken only once.
        while let Some((append, partition, leader_epoch)) = appends.pop() {
            turn.step().await;
            let position = append.await;
            self.state.lock().on_position(&partition, leader_epoch, position);
        }
    }

    /// Keeps the old segments of each log whose new copy the leader cannot read, because it may never repair that damage.
    pub(super) fn keep_replaced(&self, response: &FetchResponse) {
        for topic in &response.responses {
            for data in
                topic.partitions.iter().filter(|it| it.error_code == ErrorCode::KafkaStorageError.code())
            {
                let key = Key {
                    topic_id: TopicId(topic.topic_id),
                    partition: PartitionIndex(data.partition_index),
                };
                let Some(partition) = self.state.lock().targets.partitions.get(&key).cloned() else {
                    continue;
                };
                if Following::of(&partition).storage_errors.fetch_add(1, Ordering::Relaxed) < BRIEF_ERRORS_MAX
                {
                    continue;
                }
                let side_files = partition.log().keep_replaced();
                if !side_files.is_empty() {
                    tracing::warn!(partition = %partition.name(), ?side_files, "the leader's log is damaged; keeping the old segments of this replica");
                }
            }
        }
    }

    /// Runs the queued truncations, except those in stalled directories.
    pub(super) async fn truncate(&self, partitions: &Partitions) {
        for dir in partitions.dirs() {
            let truncations = self.take_truncations(dir);
            if truncations.is_empty() {
                continue;
            }
            let (state, partitions) = (self.state.clone(), partitions.clone());
            let truncate = move || {
                for (truncation, mut position) in truncations.iter().zip(partitions.truncate(&truncations)) {
                    let Truncation { partition, leader_epoch, target } = truncation;
                    // The leader requests any other truncation again.
                    if (*target == TruncationTarget::ToHighWatermarkIfNoEpochs
                        || Following::of(partition).mixed_after().is_some())
                        && position.is_err()
                        && follows_in(partition, *leader_epoch)
                    {
                        partition.close_for("cannot truncate records that the leader cannot compare");
                        position = Err(StepError::Failed);
                    }
                    state.lock().on_position(partition, *leader_epoch, position);
                }
            };
            // The thread reports the results itself, because it can outlast this wait.
            dir.io
                .unless_stalled(task::spawn_blocking(task::report_panic("truncation", truncate)))
                .await
                .ok();
        }
    }

    fn take_truncations(&self, dir: &LogDir) -> Vec<Truncation> {
        if dir.io.is_stalled() {
            return Vec::new();
        }
        let mut state = self.state.lock();
        let in_dir = state.truncations.iter().filter(|(_, it)| it.partition.is_in(dir));
        let keys: Vec<_> = in_dir.map(|(key, _)| *key).collect();
        keys.iter().filter_map(|key| state.truncations.remove(key)).collect()
    }
}
