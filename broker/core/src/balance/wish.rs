//! The user's settings for moves. They are dynamic configs of all brokers, which Kafka stores and ignores. Only the Balance request
//! changes them, so the permission to alter configs is not enough to move or delete replicas.

use std::collections::{BTreeMap, BTreeSet};

use milena_protocol::ids::from_base64;
use milena_protocol::messages::metadata_records::MetadataRecord;
use milena_protocol::{ErrorCode, NodeId, TopicId};

use super::messages::BalanceRequest;
use crate::clamp;
use crate::controller::{RECORDS_PER_REQUEST_MAX, Rejection};
use crate::metadata::{ConfigResource, MetadataImage, ResourceType};
use crate::remote::state_record;

/// Bytes per second that a broker sends or receives for moves, unless the user has set a rate.
pub const RATE_BYTES_DEFAULT: i64 = 50 << 20;
/// While balancing is enabled, the replicas of a broker that is fenced for this long are restored on others.
pub const RESTORE_SECONDS_DEFAULT: i32 = 900;
/// The prefix of all keys.
pub(crate) const PREFIX: &str = "balance.";
const ENABLE: &str = "balance.enable";
const PAUSE: &str = "balance.pause";
const RATE: &str = "balance.rate.bytes";
const RESTORE: &str = "balance.restore.seconds";
pub(crate) const DRAIN: &str = "balance.drain";
pub(crate) const SPARE: &str = "balance.spare";
/// Followed by a topic id.
const FACTOR: &str = "balance.factor.";
/// Limit for a list of brokers, which must fit into one config value.
const BROKERS_MAX: usize = 2_000;

/// The stored settings for moves.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Wish {
    /// Whether replicas and leaders move for balance. Drains and replication factors do not need this.
    pub is_enabled: bool,
    /// While this is set, no move starts.
    pub is_paused: bool,
    /// Replaces [`RATE_BYTES_DEFAULT`].
    pub rate_bytes: Option<i64>,
    /// Replaces [`RESTORE_SECONDS_DEFAULT`], also while balancing is off. 0 means never.
    pub restore_seconds: Option<i32>,
    /// The brokers that give up all replicas. An entry ends when its broker is empty and unregistered.
    pub drain: BTreeSet<NodeId>,
    /// The brokers that clients cannot reach yet. They get no leaders, and balancing waits for them.
    pub spare: BTreeSet<NodeId>,
    /// Replication factors. An entry ends when its topic has that factor.
    pub factors: BTreeMap<TopicId, usize>,
}

impl Wish {
    /// Returns the stored wish.
    pub fn read(image: &MetadataImage) -> Self {
        let factor = |(name, value): (&str, &str)| {
            Some((
                TopicId(from_base64(name.strip_prefix(FACTOR)?)?),
                value.parse().ok().filter(|it| *it > 0)?,
            ))
        };
        Self {
            is_enabled: value(image, ENABLE).is_some(),
            is_paused: value(image, PAUSE).is_some(),
            rate_bytes: value(image, RATE).and_then(|it| it.parse().ok()).filter(|it| *it > 0),
            restore_seconds: value(image, RESTORE).and_then(|it| it.parse().ok()),
            drain: brokers(image, DRAIN),
            spare: brokers(image, SPARE),
            factors: stored(image).filter_map(factor).collect(),
        }
    }

    /// Returns the rate that applies, in bytes per second.
    pub fn rate(&self) -> i64 {
        self.rate_bytes.unwrap_or(RATE_BYTES_DEFAULT)
    }

    /// Returns the time after which the replicas of a fenced broker are restored on others, or `None` if they never are.
    pub(super) fn restore_ms(&self) -> Option<i64> {
        let seconds = self.restore_seconds.or(self.is_enabled.then_some(RESTORE_SECONDS_DEFAULT));
        seconds.filter(|it| *it > 0).map(|it| i64::from(it) * 1_000)
    }

    /// Returns the stored wish with the changes of `request`.
    pub fn requested(image: &MetadataImage, request: &BalanceRequest) -> Result<Self, Rejection> {
        let invalid = |message: String| Err(Rejection::new(ErrorCode::InvalidRequest, message));
        let mut wish = Self::read(image);
        let switch = |value: i8, current| if value < 0 { current } else { value > 0 };
        wish.is_enabled = switch(request.enable, wish.is_enabled);
        wish.is_paused = switch(request.pause, wish.is_paused) || request.cancels;
        if request.rate_bytes >= 0 {
            wish.rate_bytes = Some(request.rate_bytes).filter(|it| *it > 0);
        }
        if request.restore_seconds >= 0 {
            wish.restore_seconds = Some(request.restore_seconds);
        }
        let is_known = |id| {
            image.broker(id).is_some() || wish.drain.contains(&id) || image.partition_counts().of(id).0 > 0
        };
        let is_unknown = |id: &&i32| !is_known(NodeId(**id));
        if let Some(id) = request.drain.iter().flatten().find(is_unknown) {
            return Err(Rejection::new(
                ErrorCode::BrokerIdNotRegistered,
                format!("Broker {id} is not registered."),
            ));
        }
        for (requested, list) in [(&request.drain, &mut wish.drain), (&request.spare, &mut wish.spare)] {
            let Some(ids) = requested else { continue };
            if ids.len() > BROKERS_MAX {
                return invalid(format!("A list has more than {BROKERS_MAX} brokers."));
            }
            *list = ids.iter().copied().map(NodeId).collect();
        }
        if request.factors.len() > RECORDS_PER_REQUEST_MAX {
            return invalid(format!("A request has more than {RECORDS_PER_REQUEST_MAX} topics."));
        }
        let registered = image.brokers().count();
        for factor in &request.factors {
            let (name, replicas) = (&factor.topic, clamp::count(factor.replicas));
            let unknown = || {
                Rejection::new(ErrorCode::UnknownTopicOrPartition, format!("Topic {name} does not exist."))
            };
            let topic = image.topic(name).ok_or_else(unknown)?;
            if !(1..=registered).contains(&replicas) {
                let message =
                    format!("The replication factor of {name} must be from 1 to the {registered} brokers.");
                return Err(Rejection::new(ErrorCode::InvalidReplicationFactor, message));
            }
            wish.factors.insert(topic.id, replicas);
        }
        Ok(wish)
    }

    /// Returns true if a plan for `before` also serves this wish.
    pub(super) fn plans_like(&self, before: &Self) -> bool {
        (&self.drain, &self.spare, self.restore_ms()) == (&before.drain, &before.spare, before.restore_ms())
            && self.factors.iter().all(|(topic, factor)| before.factors.get(topic) == Some(factor))
    }

    /// Returns true if [`Self::expire`] may find an entry.
    pub(super) fn can_expire(&self) -> bool {
        !self.drain.is_empty() || !self.factors.is_empty()
    }

    /// Removes the entries that have ended.
    pub(crate) fn expire(&mut self, image: &MetadataImage) {
        self.drain.retain(|id| image.broker(*id).is_some() || image.partition_counts().of(*id).0 > 0);
        self.factors.retain(|id, factor| {
            let mut partitions = image.topic_by_id(*id).into_iter().flat_map(|topic| topic.partitions());
            partitions.any(|(_, it)| it.is_reassigning() || it.replicas.len() != *factor)
        });
    }

    /// Returns the records that replace the stored wish with this one.
    pub(crate) fn records(&self, image: &MetadataImage) -> Vec<MetadataRecord> {
        let list = |ids: &BTreeSet<NodeId>| {
            (!ids.is_empty()).then(|| Vec::from_iter(ids.iter().map(NodeId::to_string)).join(","))
        };
        let settings = [
            (ENABLE, self.is_enabled.then(|| true.to_string())),
            (PAUSE, self.is_paused.then(|| true.to_string())),
            (RATE, self.rate_bytes.map(|it| it.to_string())),
            (RESTORE, self.restore_seconds.map(|it| it.to_string())),
            (DRAIN, list(&self.drain)),
            (SPARE, list(&self.spare)),
        ];
        let mut values = BTreeMap::from_iter(stored(image).map(|(name, _)| (name.to_owned(), None)));
        values.extend(settings.map(|(name, value)| (name.to_owned(), value)));
        values.extend(
            self.factors.iter().map(|(id, factor)| (format!("{FACTOR}{id}"), Some(factor.to_string()))),
        );
        let changed = values.into_iter().filter(|(name, new)| value(image, name) != new.as_deref());
        changed.map(|(name, new)| state_record(&all_brokers(), &name, new)).collect()
    }
}

/// Returns the stored list `key`.
pub(crate) fn brokers(image: &MetadataImage, key: &str) -> BTreeSet<NodeId> {
    value(image, key).unwrap_or_default().split(',').filter_map(|id| id.parse().ok()).map(NodeId).collect()
}

fn all_brokers() -> ConfigResource {
    ConfigResource::new(ResourceType::Broker, "")
}

fn value<'a>(image: &'a MetadataImage, key: &str) -> Option<&'a str> {
    image.config(&all_brokers())?.get(key).map(|value| &**value)
}

fn stored(image: &MetadataImage) -> impl Iterator<Item = (&str, &str)> {
    let values = image.config(&all_brokers()).into_iter().flatten();
    values.map(|(name, value)| (&**name, &**value)).filter(|(name, _)| name.starts_with(PREFIX))
}
