//! Stores for each compacted topic when its copy was last complete.
//!
//! A new leader cannot tell from its log how long the copy has been behind, so it could miss that a tombstone has expired.
//! A longer `delete.retention.ms` does not extend a period that has started, so the shortest value since that time is stored too.

use std::collections::BTreeMap;

use milena_protocol::messages::incremental_alter_configs::AlterConfigsResource;
use milena_protocol::{Offset, Timestamp, TopicId};

use super::describe::{FAILED, Progress};
use super::{Copies, TopicCopy, set, topic_change};
use crate::config::topic::{CLEANUP_POLICY, DELETE_RETENTION_MS};
use crate::mirror::{TopicState, keys};

/// How often the time is stored within one `delete.retention.ms`.
const UPDATES_PER_RETENTION: i64 = 32;

/// The state of the source that each copy must reach next.
#[derive(Debug, Default)]
pub struct Completeness(BTreeMap<TopicId, Sample>);

#[derive(Debug)]
struct Sample {
    at: Timestamp,
    ends: Vec<Offset>,
    retention_ms: i64,
}

impl Completeness {
    /// Returns the times to store. `now` is the wall clock. The first time of a topic is that of its first round.
    pub fn update(
        &mut self,
        now: Timestamp,
        copies: &Copies,
        progress: &Progress,
    ) -> Vec<AlterConfigsResource> {
        let (mut before, mut changes) = (std::mem::take(&mut self.0), Vec::new());
        for (name, copy) in copies.iter().filter(|(_, copy)| is_due(now, copy)) {
            let [retention_ms, stored_ms] = retentions_ms(copy);
            let partitions = progress.get(name).map(Vec::as_slice).unwrap_or_default();
            let is_known =
                partitions.iter().all(|it| it.state == FAILED || it.error.is_none() && it.lag().is_some());
            let ends = partitions.iter().map(|it| it.source_end).collect();
            let sample = before.remove(&copy.id).filter(|it| it.retention_ms == retention_ms);
            let sample = sample.or(is_known.then_some(Sample { at: now, ends, retention_ms }));
            let is_reached = sample.as_ref().is_some_and(|sample| {
                partitions.iter().zip(&sample.ends).all(|(it, end)| it.state == FAILED || it.end >= *end)
            });
            let mut values = Vec::new();
            if retention_ms < stored_ms || retention_ms > stored_ms && is_reached {
                values.push(set(keys::COMPLETE_RETENTION_MS, retention_ms));
            }
            match sample {
                Some(it) if is_reached || copy.mirrored.complete_at.is_none() => {
                    values.push(set(keys::COMPLETE_TIMESTAMP, it.at.0))
                }
                waiting => self.0.extend(waiting.map(|it| (copy.id, it))),
            }
            changes.extend((!values.is_empty()).then(|| topic_change(name, values)));
        }
        changes
    }
}

/// Returns the current and the stored time for which the source keeps tombstones. Without compaction, that is `i64::MAX`.
fn retentions_ms(copy: &TopicCopy) -> [i64; 2] {
    let current = copy.values.get(DELETE_RETENTION_MS.name).and_then(|it| it.parse().ok());
    let is_compacted = copy.values.get(CLEANUP_POLICY.name).is_some_and(|it| it.contains("compact"));
    let [current, stored] = [current.filter(|_| is_compacted), copy.mirrored.shortest_retention_ms]
        .map(|it| it.unwrap_or(i64::MAX));
    // A failed partition can continue later, and is still behind then.
    [if copy.mirrored.failures.is_empty() { current } else { current.min(stored) }, stored]
}

fn is_due(now: Timestamp, copy: &TopicCopy) -> bool {
    let [current, stored] = retentions_ms(copy);
    let is_old =
        copy.mirrored.complete_at.is_none_or(|at| now.ms_since(at) >= current / UPDATES_PER_RETENTION);
    copy.is(TopicState::Following) && (current != stored || current < i64::MAX && is_old)
}
