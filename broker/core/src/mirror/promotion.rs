//! Decides the state changes that the sync broker makes.
//!
//! | From | To | Condition |
//! |---|---|---|
//! | promoting | stopped | Every promoting topic of the mirror is complete, idle at the source, and equal to it. |
//! | promoting | following | The timeout of any promoting topic has passed. All of them return. |
//! | stopped | promoted | Every leader of the topic reports a final end, and all reported divergences are stored. |
//!
//! All times come from a monotonic clock. They start again when another broker takes over.

use std::collections::BTreeMap;

use bytestring::ByteString;
use milena_protocol::messages::create_topics::CreatableTopic;
use milena_protocol::messages::describe_mirrors::DescribedPartition;
use milena_protocol::messages::incremental_alter_configs::{AlterConfigsResource, AlterableConfig};
use milena_protocol::{ErrorCode, Offset, PartitionIndex, Timestamp, TopicId};

use super::sync::describe::{FAILED, Progress};
use super::sync::{self, Copies, Findings, SourceTopics, TopicCopy, set, shortened, topic_change};
use super::{IoError, MirroredTopic, TopicState, creates_mirrored_topic, keys};
use crate::config::effective::Values;
use crate::controller::Rejection;
use crate::metadata::MetadataImage;

/// How long the source must have had no write.
const IDLE_MS: i64 = 5_000;
/// How long a stopped topic waits for newer group offsets from the source.
const SOURCE_WAIT_MS: i64 = 1_000;
/// How long a stopped topic waits for an unavailable group coordinator.
const COORDINATOR_WAIT_MS: i64 = 15_000;
const NOT_CHECKED: &str = "the source has not responded yet";

/// The high watermarks of source partitions, or the reasons why they are unknown.
pub type SourceEnds = BTreeMap<(ByteString, PartitionIndex), Result<Offset, IoError>>;

/// The results of one round.
#[derive(Debug)]
pub struct Observation<'a> {
    /// The topics at the start of the round.
    pub copies: &'a Copies,
    /// The local ends to which the stored group offsets were limited.
    pub progress: &'a Progress,
    /// The problems of the round.
    pub findings: &'a Findings,
    /// The source's topics, read after the group offsets were stored.
    pub source: &'a SourceTopics,
    /// The source's ends, read last.
    pub ends: &'a SourceEnds,
    /// The time before the requests for `ends`.
    pub asked_at: Timestamp,
}

/// The kinds of reasons against a promotion, most important first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    Failure,
    Error,
    Group,
    Transaction,
    Lag,
    Write,
}

#[derive(Debug)]
struct Tracked {
    state: TopicState,
    since: Timestamp,
    note: Option<String>,
    /// Each source end, with the time when it was first seen.
    source_ends: BTreeMap<PartitionIndex, (Offset, Timestamp)>,
    /// Whether the topic is promoted, and the source has records after the copied ones.
    is_behind: bool,
}

/// The promotions and failovers of one mirror.
#[derive(Debug, Default)]
pub struct Promotion {
    topics: BTreeMap<TopicId, Tracked>,
    /// Why the promoting topics wait.
    cause: Option<String>,
}

impl Promotion {
    /// Records the current states.
    pub fn track(&mut self, now: Timestamp, copies: &Copies) {
        let mut before = std::mem::take(&mut self.topics);
        for copy in copies.values() {
            let state = copy.mirrored.state;
            let new =
                Tracked { state, since: now, note: None, source_ends: BTreeMap::new(), is_behind: false };
            let mut topic = before.remove(&copy.id).unwrap_or(new);
            if topic.state != state {
                // A note explains how the last promotion or failover ended.
                topic.note.take_if(|_| matches!(state, TopicState::Promoting | TopicState::Stopped));
                (topic.state, topic.since) = (state, now);
            }
            self.topics.insert(copy.id, topic);
        }
        if promoting(copies).next().is_none() {
            self.cause = None;
        }
    }

    /// Returns why a topic waits, or the problem with which its promotion ended.
    pub fn note(&self, copy: &TopicCopy) -> Option<&str> {
        let note = self.topics.get(&copy.id).and_then(|topic| topic.note.as_deref());
        note.or(self.cause.as_deref().filter(|_| copy.is(TopicState::Promoting)))
    }

    /// Returns the last known end of a source partition. `topic` is the id of the copy.
    pub fn source_end(&self, topic: TopicId, index: PartitionIndex) -> Option<Offset> {
        self.topics.get(&topic)?.source_ends.get(&index).map(|(end, _)| *end)
    }

    /// Returns the number of promoted topics whose source has records after the copied ones.
    pub fn topics_behind(&self) -> usize {
        self.topics.values().filter(|topic| topic.is_behind).count()
    }

    /// Records the ends that the source has just returned.
    pub fn record_ends(&mut self, now: Timestamp, copies: &Copies, ends: &SourceEnds) {
        for ((name, index), end) in ends {
            let (Some(copy), Ok(end)) = (copies.get(name), end) else { continue };
            let Some(topic) = self.topics.get_mut(&copy.id) else { continue };
            let copied_end = copy.mirrored.ends.get(index).copied().unwrap_or(Offset::ZERO);
            let is_behind = copy.is(TopicState::Promoted) && *end > copied_end;
            topic.is_behind |= is_behind;
            if !(0..copy.partition_count).contains(&usize::try_from(index.0).unwrap_or(usize::MAX)) {
                if is_behind {
                    topic.note =
                        Some(format!("the source has records in partition {index}, which was not copied"));
                }
            } else if topic.source_ends.get(index).is_none_or(|(known, _)| known != end) {
                topic.source_ends.insert(*index, (*end, now));
            }
        }
    }

    /// Records that a round failed before it could stop the promoting topics.
    pub fn record_error(&mut self, error: &str) {
        self.cause = Some(shortened(error));
    }

    /// Returns the changes that stop all promoting topics, or none if one of them must wait. `current` has the newest metadata.
    pub fn stop(&mut self, seen: &Observation<'_>, current: &Copies) -> Vec<AlterConfigsResource> {
        if promoting(current).ne(promoting(seen.copies)) {
            return Vec::new();
        }
        let mut causes = BTreeMap::new();
        for (kind, cause) in promoting(current).flat_map(|(name, copy)| self.obstacles(seen, name, copy)) {
            causes.entry(kind).or_insert(cause);
        }
        if !causes.is_empty() {
            self.cause = Some(Vec::from_iter(causes.into_values().map(shortened)).join("; "));
            return Vec::new();
        }
        promoting(current).map(|(name, _)| topic_change(name, conditional_stop())).collect()
    }

    fn obstacles(
        &self,
        seen: &Observation<'_>,
        name: &ByteString,
        copy: &TopicCopy,
    ) -> Vec<(Obstacle, String)> {
        let partitions = seen.progress.get(name).map(Vec::as_slice).unwrap_or_default();
        let source_count = seen.source.get(name).filter(|it| copy.is_copy_of(it)).map(|it| it.leaders.len());
        let mismatch = match source_count {
            None => Some(format!("topic {name} was deleted or recreated at the source")),
            Some(count) if count == partitions.len() => None,
            Some(count) => Some(format!(
                "topic {name} has {count} partitions at the source and {} here",
                partitions.len()
            )),
        };
        let blocker = seen.findings.blockers.get(&Some(name.clone())).or(seen.findings.blockers.get(&None));
        let mut found =
            Vec::from_iter(seen.findings.error.clone().or(mismatch).map(|cause| (Obstacle::Error, cause)));
        found.extend(blocker.map(|cause| (Obstacle::Group, cause.clone())));
        for partition in partitions {
            let known = self.topics.get(&copy.id).and_then(|topic| topic.source_ends.get(&partition.index));
            let is_idle = known.is_some_and(|(_, since)| seen.asked_at.ms_since(*since) >= IDLE_MS);
            let obstacle =
                partition_obstacle(partition, seen.ends.get(&(name.clone(), partition.index)), is_idle);
            found.extend(obstacle.map(|(kind, cause)| (kind, format!("{name}-{} {cause}", partition.index))));
        }
        found
    }

    /// Returns the changes that end a promotion after its timeout.
    pub fn expire(&mut self, now: Timestamp, copies: &Copies) -> Vec<AlterConfigsResource> {
        if !promoting(copies).any(|(_, copy)| self.age_ms(now, copy) >= copy.mirrored.promote_timeout_ms) {
            return Vec::new();
        }
        let note = format!("the promotion timed out: {}", self.cause.as_deref().unwrap_or(NOT_CHECKED));
        promoting(copies).for_each(|(_, copy)| self.set_note(copy, Some(note.clone())));
        let follow = set(keys::STATE, TopicState::Following.as_str());
        promoting(copies).map(|(name, _)| topic_change(name, vec![follow.clone()])).collect()
    }

    /// Records that the changes of [`Self::expire`] are stored. If the next image shows `promoting`, it is either outdated or has
    /// a new promotion, so the timeout starts again.
    pub fn expired(&mut self, now: Timestamp) {
        let promoting = self.topics.values_mut().filter(|topic| topic.state == TopicState::Promoting);
        promoting.for_each(|topic| topic.since = now);
    }

    /// Returns the stopped topics whose last group offsets can be stored now. The known offsets were read at `read_at`.
    pub fn finished(
        &mut self,
        now: Timestamp,
        copies: &Copies,
        progress: &Progress,
        read_at: Option<Timestamp>,
    ) -> Copies {
        let mut finished = Copies::new();
        for (name, copy) in copies.iter().filter(|(_, copy)| copy.is(TopicState::Stopped)) {
            let Some(partitions) = progress.get(name) else { continue };
            let age_ms = self.age_ms(now, copy);
            if let Some(waiting) = partitions.iter().find(|it| !it.is_final) {
                let cause = waiting.error.as_deref().unwrap_or("its end is not replicated yet");
                self.set_note(copy, Some(format!("{name}-{} has not stopped: {cause}", waiting.index)));
            } else if !unstored_failures(copy, partitions).is_empty() {
                self.set_note(copy, Some(format!("a failure of topic {name} is not stored yet")));
            } else if age_ms >= SOURCE_WAIT_MS || read_at.is_some_and(|at| now.ms_since(at) <= age_ms) {
                finished.insert(name.clone(), copy.clone());
            }
        }
        finished
    }

    /// Returns the changes that make `finished` topics writable. `commits` has the problems with their last group offsets.
    pub fn promote(
        &mut self,
        now: Timestamp,
        finished: &Copies,
        progress: &Progress,
        commits: &Findings,
    ) -> Vec<AlterConfigsResource> {
        let mut changes = Vec::new();
        for (name, copy) in finished {
            self.set_note(
                copy,
                commits.error.as_ref().or(commits.blockers.get(&Some(name.clone()))).cloned(),
            );
            if commits.error.is_none() || self.age_ms(now, copy) >= COORDINATOR_WAIT_MS {
                let ends =
                    progress.get(name).into_iter().flatten().map(|it| set(&keys::end(it.index), it.end));
                changes.push(topic_change(
                    name,
                    ends.chain([set(keys::STATE, TopicState::Promoted.as_str())]).collect(),
                ));
            }
        }
        changes
    }

    fn age_ms(&self, now: Timestamp, copy: &TopicCopy) -> i64 {
        self.topics.get(&copy.id).map_or(0, |topic| now.ms_since(topic.since))
    }

    fn set_note(&mut self, copy: &TopicCopy, note: Option<String>) {
        if let Some(topic) = self.topics.get_mut(&copy.id) {
            topic.note = note;
        }
    }
}

fn promoting(copies: &Copies) -> impl Iterator<Item = (&ByteString, &TopicCopy)> {
    copies.iter().filter(|(_, copy)| copy.is(TopicState::Promoting))
}

fn partition_obstacle(
    local: &DescribedPartition,
    source_end: Option<&Result<Offset, IoError>>,
    is_idle: bool,
) -> Option<(Obstacle, String)> {
    Some(match (local.error.as_deref(), source_end) {
        (cause, _) if local.state == FAILED => {
            (Obstacle::Failure, format!("has failed: {}", cause.unwrap_or("it has diverged")))
        }
        (Some(error), _) => (Obstacle::Error, format!("is not being copied: {error}")),
        (_, Some(Err(error))) => (Obstacle::Error, format!("has no known end at the source: {error}")),
        (_, None) => (Obstacle::Error, "has no known end at the source".to_owned()),
        _ if local.end.min(local.source_end) < Offset::ZERO => {
            (Obstacle::Error, "has no leader that follows the source".to_owned())
        }
        _ if local.open_transactions > 0 => (Obstacle::Transaction, "has an open transaction".to_owned()),
        (_, Some(Ok(end))) if *end < local.end => (Obstacle::Error, "is longer than its source".to_owned()),
        (_, Some(Ok(end))) if *end > local.end => {
            (Obstacle::Lag, format!("has a lag of {}", *end - local.end))
        }
        _ if is_idle => return None,
        _ => (Obstacle::Write, format!("has not been without a write at the source for {IDLE_MS} ms")),
    })
}

/// Returns the changes that store the divergences which so far only the leaders know.
pub fn new_failures(copies: &Copies, progress: &Progress) -> Vec<AlterConfigsResource> {
    let changes = copies
        .iter()
        .filter_map(|(name, copy)| Some(topic_change(name, unstored_failures(copy, progress.get(name)?))));
    changes.filter(|change| !change.configs.is_empty()).collect()
}

fn unstored_failures(copy: &TopicCopy, partitions: &[DescribedPartition]) -> Vec<AlterableConfig> {
    let new =
        partitions.iter().filter(|it| it.state == FAILED && !copy.mirrored.failures.contains_key(&it.index));
    new.filter_map(|it| Some(set(&keys::failed(it.index), shortened(it.error.as_ref()?)))).collect()
}

/// The change that ends a promotion. Unlike a failover, it also deletes the timeout.
fn conditional_stop() -> Vec<AlterableConfig> {
    let delete = AlterableConfig { name: keys::PROMOTE_TIMEOUT_MS.into(), config_operation: 1, value: None };
    vec![set(keys::STATE, TopicState::Stopped.as_str()), delete]
}

/// Lets the controller reject the end of a promotion that was cancelled or timed out while the request was in flight.
pub fn check_stop(before: &Values, change: &[AlterableConfig]) -> Result<(), Rejection> {
    let is_following = MirroredTopic::parse(before).is_some_and(|topic| topic.state == TopicState::Following);
    if is_following && change == conditional_stop() {
        return Err(Rejection::new(
            ErrorCode::InvalidConfig,
            "The promotion was cancelled or has timed out.",
        ));
    }
    Ok(())
}

/// Lets the controller reject a new copy that was in flight while the last topic of its mirror stopped. It is valid for one
/// request, and searches the topics of each mirror once.
#[derive(Debug, Default)]
pub(crate) struct EndedMirrors(BTreeMap<String, bool>);

impl EndedMirrors {
    pub(crate) fn check(&mut self, image: &MetadataImage, topic: &CreatableTopic) -> Result<(), Rejection> {
        let name = topic.configs.iter().find(|it| it.name == keys::NAME).and_then(|it| it.value.as_deref());
        let Some(name) = name.map(str::trim).filter(|_| creates_mirrored_topic(topic)) else { return Ok(()) };
        if *self.0.entry(name.to_owned()).or_insert_with(|| sync::has_ended(&sync::copies(image, name))) {
            let message =
                format!("Mirror {name} adds no topics, because all its topics have stopped following.");
            return Err(Rejection::new(ErrorCode::PolicyViolation, message));
        }
        Ok(())
    }
}
