//! Stores for each compacted topic when its copy was last complete.
//!
//! A new leader cannot tell from its log how long the copy has been behind, so it could miss that a tombstone has expired.

use std::collections::BTreeMap;

use milena_protocol::messages::incremental_alter_configs::AlterConfigsResource;
use milena_protocol::{Offset, Timestamp, TopicId};

use super::describe::{FAILED, Progress};
use super::{Copies, TopicCopy, set, topic_change};
use crate::config::topic::{CLEANUP_POLICY, DELETE_RETENTION_MS};
use crate::mirror::{TopicState, keys};

/// How often the time is stored within one `delete.retention.ms`.
const UPDATES_PER_RETENTION: i64 = 32;

/// For each topic, a time and the source's ends at that time.
#[derive(Debug, Default)]
pub struct Completeness(BTreeMap<TopicId, (Timestamp, Vec<Offset>)>);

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
            let partitions = progress.get(name).map(Vec::as_slice).unwrap_or_default();
            let is_known =
                partitions.iter().all(|it| it.state == FAILED || it.error.is_none() && it.lag().is_some());
            let new = || is_known.then(|| (now, partitions.iter().map(|it| it.source_end).collect()));
            let Some((at, ends)) = before.remove(&copy.id).or_else(new) else { continue };
            let is_reached =
                partitions.iter().zip(&ends).all(|(it, end)| it.state == FAILED || it.end >= *end);
            if is_reached || copy.mirrored.complete_at.is_none() {
                changes.push(topic_change(name, vec![set(keys::COMPLETE_TIMESTAMP, at.0)]));
            } else {
                self.0.insert(copy.id, (at, ends));
            }
        }
        changes
    }
}

fn is_due(now: Timestamp, copy: &TopicCopy) -> bool {
    let retention_ms: i64 =
        copy.values.get(DELETE_RETENTION_MS.name).and_then(|it| it.parse().ok()).unwrap_or(0);
    copy.is(TopicState::Following)
        && copy.values.get(CLEANUP_POLICY.name).is_some_and(|it| it.contains("compact"))
        && copy.mirrored.complete_at.is_none_or(|at| now.ms_since(at) >= retention_ms / UPDATES_PER_RETENTION)
}
