//! Keeps the stored `min.insync.replicas` at the value of the brokers' files, or else at the default: 2 for a topic with at least
//! three replicas, and 1 for any other. A dynamic value of a user stays. See [`crate::config::min_isr`] for the stored form.
//!
//! | case | value for all brokers | value of a topic with fewer than three replicas and no value of a user |
//! |---|---|---|
//! | A user has set the value for all brokers. | unchanged | none |
//! | A file has a value. | the highest of the files | none |
//! | The cluster has never had three brokers. | 1 | none |
//! | Otherwise | 2 | 1 |
//!
//! Apache Kafka's brokers do not report their files. Nothing changes if there are no other brokers, or if they still use their
//! files because the cluster has no stored value.

use std::collections::BTreeSet;

use bytestring::ByteString;
use milena_protocol::TopicId;
use milena_protocol::messages::metadata_records::{ConfigRecord, MetadataRecord};

use super::Controller;
use super::topics::DEFAULT_REPLICAS;
use crate::config::min_isr::{self, FILE_FEATURE};
use crate::config::topic::MIN_INSYNC_REPLICAS;
use crate::metadata::{BrokerImage, ConfigResource, MetadataImage, PartitionImage, ResourceType, TopicImage};

/// The default for a topic with at least [`DEFAULT_REPLICAS`] replicas.
const DEFAULT: i16 = 2;

/// The stored values that may be out of date.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outdated {
    All,
    Topics(BTreeSet<TopicId>),
}

impl Outdated {
    pub(super) const NONE: Self = Self::Topics(BTreeSet::new());

    /// Adds the values that `record` affects.
    pub(super) fn replay(&mut self, image: &MetadataImage, record: &MetadataRecord) {
        let topic = match record {
            MetadataRecord::RegisterBrokerRecord(_) | MetadataRecord::UnregisterBrokerRecord(_) => None,
            MetadataRecord::ConfigRecord(config) if *config.name == *MIN_INSYNC_REPLICAS.name => {
                let is_topic = config.resource_type == ResourceType::Topic as i8;
                image.topic(&config.resource_name).filter(|_| is_topic).map(|topic| topic.id)
            }
            MetadataRecord::PartitionChangeRecord(change)
                if change.replicas.is_some() || change.adding_replicas.is_some() =>
            {
                Some(TopicId(change.topic_id))
            }
            _ => return,
        };
        match (topic, &mut *self) {
            (Some(topic), Self::Topics(topics)) => _ = topics.insert(topic),
            _ => *self = Self::All,
        }
    }
}

/// The source of the value for all brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wanted {
    ByUser,
    ByFile(i16),
    ByDefault(i16),
    /// It may be in a file that this controller does not know.
    Unknown,
}

impl Controller {
    /// Returns the records that bring the outdated values up to date.
    pub(super) fn update_min_isr(&mut self) -> Vec<MetadataRecord> {
        let outdated = std::mem::replace(&mut self.outdated_min_isr, Outdated::NONE);
        if outdated == Outdated::NONE {
            return Vec::new();
        }
        let (wanted, all) = (self.wanted_min_isr(), ConfigResource::new(ResourceType::Broker, ""));
        let mut records = Vec::new();
        if let Wanted::ByFile(count) | Wanted::ByDefault(count) = wanted {
            let stored = self.stored_min_isr(&all).unwrap_or("1");
            let record = record(&all, Some(min_isr::automatic(count)));
            if stored.parse() != Ok(count) {
                records.push(record);
            } else if min_isr::is_by_user(stored) {
                // The number stays, so the eligible leader replicas do too. The record makes all values outdated again.
                return vec![record];
            }
        }
        let update = |topic| self.topic_min_isr_record(topic, wanted);
        match outdated {
            Outdated::All => records.extend(self.image.topics().filter_map(update)),
            Outdated::Topics(ids) => {
                records
                    .extend(ids.into_iter().filter_map(|id| self.image.topic_by_id(id)).filter_map(update));
            }
        }
        self.clear_eligible(records)
    }

    /// Returns the record for a new topic with `replicas` replicas and no value of a user, if it needs one.
    pub(super) fn new_topic_min_isr(&self, name: &ByteString, replicas: usize) -> Option<MetadataRecord> {
        let topic = ConfigResource::new(ResourceType::Topic, name.clone());
        (replicas < DEFAULT_REPLICAS && self.wanted_min_isr() == Wanted::ByDefault(DEFAULT))
            .then(|| record(&topic, Some(min_isr::automatic(1))))
    }

    fn topic_min_isr_record(&self, topic: &TopicImage, wanted: Wanted) -> Option<MetadataRecord> {
        let resource = ConfigResource::new(ResourceType::Topic, topic.name.clone());
        // A replica that is still being copied does not count, or the writes of a single replica would wait for that copy.
        let count = |it: &PartitionImage| it.replicas.len().saturating_sub(it.adding_replicas.len());
        let has_few_replicas = || {
            topic.partitions().all(|(_, it)| count(it) < DEFAULT_REPLICAS)
                || topic.partitions().any(|(_, it)| count(it) == 1 && !it.adding_replicas.is_empty())
        };
        match self.stored_min_isr(&resource) {
            None => (wanted == Wanted::ByDefault(DEFAULT) && has_few_replicas())
                .then(|| record(&resource, Some(min_isr::automatic(1)))),
            Some(stored) => {
                let may_stay = matches!(wanted, Wanted::ByDefault(_) | Wanted::Unknown);
                (min_isr::is_automatic(stored) && !(may_stay && has_few_replicas()))
                    .then(|| record(&resource, None))
            }
        }
    }

    fn wanted_min_isr(&self) -> Wanted {
        let stored = self.stored_min_isr(&ConfigResource::new(ResourceType::Broker, ""));
        let levels: Vec<Option<i16>> = self.image.brokers().map(|broker| self.min_isr_of(broker)).collect();
        let own = min_isr::file_level(&self.settings.properties);
        let in_files = levels.iter().flatten().copied().filter(|level| *level > 0).max();
        let in_files = in_files.or((own > 0).then_some(own));
        // The creation of a cluster stores the value of the file without a mark.
        let is_of_file = |stored: &str| in_files.is_some_and(|count| count.to_string() == stored);
        if stored.is_some_and(|stored| min_isr::is_by_user(stored) && !is_of_file(stored)) {
            return Wanted::ByUser;
        }
        if levels.iter().all(Option::is_none) || stored.is_none() && levels.contains(&None) {
            return Wanted::Unknown;
        }
        let was_raised = stored.is_some_and(|stored| stored.parse() != Ok(1));
        let default = if was_raised || levels.len() >= DEFAULT_REPLICAS { DEFAULT } else { 1 };
        in_files.map_or(Wanted::ByDefault(default), Wanted::ByFile)
    }

    /// Returns the value that a user has set for one broker: 0 if there is none, and `None` if that is unknown.
    fn min_isr_of(&self, broker: &BrokerImage) -> Option<i16> {
        let dynamic = self.stored_min_isr(&ConfigResource::new(ResourceType::Broker, broker.id.to_string()));
        let file = broker.features.iter().find(|(name, ..)| *name == FILE_FEATURE).map(|(.., level)| *level);
        dynamic.and_then(|stored| stored.trim().parse().ok()).or(file)
    }

    fn stored_min_isr(&self, resource: &ConfigResource) -> Option<&str> {
        self.image.config(resource)?.get(MIN_INSYNC_REPLICAS.name).map(|stored| &**stored)
    }
}

/// Returns the record that sets or removes the `min.insync.replicas` of `resource`.
pub(super) fn record(resource: &ConfigResource, value: Option<ByteString>) -> MetadataRecord {
    ConfigRecord {
        resource_type: resource.resource_type as i8,
        resource_name: resource.name.clone(),
        name: MIN_INSYNC_REPLICAS.name.into(),
        value,
    }
    .into()
}
