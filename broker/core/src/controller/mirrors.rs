//! Validates changes of mirror keys in CreateTopics, IncrementalAlterConfigs and AlterConfigs.
//!
//! Invariants:
//! - The mirror of every topic that is not promoted exists.
//! - A topic is mirrored only from its creation, and keeps its mirror and its source topic id.
//! - A topic gets the ends of all its partitions together with the state `promoted`, and the ends never change.
//! - A mirror does not create a promoted topic again.

use std::collections::BTreeSet;

use bytestring::ByteString;
use milena_protocol::messages::alter_configs::AlterableConfig;
use milena_protocol::messages::create_topics::CreatableTopic;
use milena_protocol::messages::metadata_records::ConfigRecord;
use milena_protocol::{ErrorCode, PartitionIndex};

use super::Rejection;
use crate::config::effective::Values;
use crate::config::mirror::{client, cluster};
use crate::metadata::{ConfigResource, MetadataImage, ResourceType};
use crate::mirror::{self, MIRRORS_MAX, MirrorSettings, MirroredTopic, TopicState, is_mirror_key, keys};

/// Checks the mirror keys of a topic that is created as a copy.
pub(super) fn check_new_topic(image: &MetadataImage, topic: &CreatableTopic) -> Result<(), Rejection> {
    let values: Values = topic
        .configs
        .iter()
        .filter_map(|config| Some((config.name.clone(), config.value.clone()?)))
        .collect();
    check_topic_values(&values, values.keys())?;
    let is_initial = |it: &MirroredTopic| {
        it.state == TopicState::Following
            && it.ends.is_empty()
            && it.epochs.is_empty()
            && it.failures.is_empty()
    };
    let Some(mirrored) = MirroredTopic::parse(&values).filter(is_initial) else {
        return invalid(
            "A new mirrored topic needs mirror.name and mirror.state=following, without ends or failures.",
        );
    };
    if mirrored.source_id.is_none() && values.contains_key(keys::SOURCE_TOPIC_ID) {
        return invalid("mirror.source.topic.id is not a topic id in base64.");
    }
    if !mirror::can_be_mirrored(&topic.name) {
        return invalid("A topic whose name starts with __ cannot be mirrored.");
    }
    if !exists(image, &mirrored.mirror) {
        return invalid(format!("Mirror {} does not exist.", mirrored.mirror));
    }
    if mirror::sync::cluster_values(image).contains_key(&*keys::deleted(&mirrored.mirror, &topic.name)) {
        return invalid("The topic was promoted and deleted. Only another mirror can copy it again.");
    }
    Ok(())
}

/// Returns the record that must accompany the deletion of a promoted topic while its mirror exists.
pub(super) fn deletion_record(image: &MetadataImage, topic: &ByteString) -> Option<ConfigRecord> {
    let mirrored =
        MirroredTopic::parse(image.config(&ConfigResource::new(ResourceType::Topic, topic.clone()))?)?;
    (mirrored.state == TopicState::Promoted && exists(image, &mirrored.mirror)).then(|| ConfigRecord {
        resource_type: ResourceType::Broker as i8,
        resource_name: "".into(),
        name: keys::deleted(&mirrored.mirror, topic).into(),
        value: Some("true".into()),
    })
}

/// Rejects new partitions while the final ends of a topic are being collected.
pub(super) fn check_new_partitions(image: &MetadataImage, topic: &ByteString) -> Result<(), Rejection> {
    let values = image.config(&ConfigResource::new(ResourceType::Topic, topic.clone()));
    if values.and_then(MirroredTopic::parse).is_some_and(|it| it.state == TopicState::Stopped) {
        let message = format!("Mirrored topic {topic} is stopped. Add partitions after it is promoted.");
        return Err(Rejection::new(ErrorCode::PolicyViolation, message));
    }
    Ok(())
}

/// Checks an entry of AlterConfigs that has a mirror key. That API cannot change mirror keys, so it needs no further permission.
/// It may repeat the output of DescribeConfigs, which has no value for a credential.
pub(super) fn check_unchanged(before: &Values, config: &AlterableConfig) -> Result<(), Rejection> {
    let (name, value) = (&config.name, config.value.as_deref().unwrap_or_default());
    let key = keys::topic_key(name).or_else(|| keys::broker_key(name));
    // A comparison with the stored credential would let a client test guesses.
    let is_unchanged = before.get(name).is_some_and(|stored| match key.filter(|key| !key.is_sensitive()) {
        Some(key) => key.display_value(stored) == key.display_value(value),
        None => value.is_empty(),
    });
    if is_unchanged { Ok(()) } else { invalid(format!("Only IncrementalAlterConfigs can change {name}.")) }
}

/// Returns the values whose keys are not mirror keys.
pub(super) fn without_mirror_keys(values: &Values) -> Values {
    let others = values.iter().filter(|(name, _)| !is_mirror_key(name));
    others.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// One resource of an IncrementalAlterConfigs request.
pub(super) struct MirrorChange<'a> {
    pub(super) image: &'a MetadataImage,
    pub(super) resource: &'a ConfigResource,
    pub(super) before: &'a Values,
    pub(super) after: Values,
    /// The mirror keys in the request, including those that keep their value.
    pub(super) touched: BTreeSet<ByteString>,
}

impl MirrorChange<'_> {
    /// Checks the change, and returns the values to store.
    pub(super) fn decide(mut self) -> Result<Values, Rejection> {
        match self.resource.resource_type {
            _ if self.touched.is_empty() => {}
            ResourceType::Topic => match MirroredTopic::parse(self.before) {
                None => self.check_none_set("a topic that a mirror has created")?,
                Some(old) if self.after.contains_key(keys::NAME) => {
                    self.check_topic(&old)?;
                    if self.after.get(keys::STATE).and_then(|it| TopicState::parse(it))
                        != Some(TopicState::Promoting)
                    {
                        self.after.remove(keys::ACCEPT_DIFFERENCES);
                    }
                    return Ok(self.with_epochs(&old));
                }
                Some(old) => return self.detach(&old),
            },
            ResourceType::Broker if self.resource.name.is_empty() => {
                self.check_mirrors()?;
                return Ok(self.without_old_deletions());
            }
            _ => self.check_none_set("a topic or on all brokers (--entity-default)")?,
        }
        Ok(self.after)
    }

    /// Adds the leader epochs to a promotion. A replica outside the ISR can have copied batches above the end, and needs the epoch
    /// to distinguish them from local batches.
    fn with_epochs(mut self, old: &MirroredTopic) -> Values {
        let state = self.after.get(keys::STATE).and_then(|state| TopicState::parse(state));
        if old.state == TopicState::Stopped
            && state == Some(TopicState::Promoted)
            && let Some(topic) = self.image.topic(&self.resource.name)
        {
            for (index, partition) in topic.partitions().filter(|(_, it)| it.isr.len() < it.replicas.len()) {
                self.after.insert(keys::epoch(index).into(), partition.leader_epoch.0.to_string().into());
            }
        }
        self.after
    }

    /// Forgets the deleted topics of each mirror that is deleted or new. A controller of commit 086d483 leaves them behind.
    fn without_old_deletions(self) -> Values {
        let changed = &mirror::mirror_names(self.before) ^ &mirror::mirror_names(&self.after);
        let prefixes = Vec::from_iter(changed.into_iter().map(|name| keys::deleted(name, "")));
        self.after.into_iter().filter(|(key, _)| !prefixes.iter().any(|it| key.starts_with(it))).collect()
    }

    fn set_keys(&self) -> impl Iterator<Item = &ByteString> {
        self.touched.iter().filter(|name| self.after.contains_key(*name))
    }

    fn check_none_set(&self, place: &str) -> Result<(), Rejection> {
        self.set_keys().next().map_or(Ok(()), |name| invalid(format!("{name} can be set only on {place}.")))
    }

    /// Removes all mirror keys of a topic whose `mirror.name` is deleted. Replicas need the ends while their logs hold copied
    /// batches. The controller cannot see the logs, so the broker that receives the request checks that.
    fn detach(&self, old: &MirroredTopic) -> Result<Values, Rejection> {
        if old.state != TopicState::Promoted || exists(self.image, &old.mirror) {
            return invalid(format!(
                "Promote topic {} and delete mirror {} before you delete mirror.name.",
                self.resource.name, old.mirror
            ));
        }
        Ok(without_mirror_keys(&self.after))
    }

    fn check_topic(&self, old: &MirroredTopic) -> Result<(), Rejection> {
        check_topic_values(&self.after, self.touched.iter())?;
        let topic = &self.resource.name;
        let is_same = |name: &str| self.before.get(name) == self.after.get(name);
        if !is_same(keys::NAME) || !is_same(keys::SOURCE_TOPIC_ID) {
            return invalid(format!("The mirror and the source topic id of topic {topic} cannot change."));
        }
        let Some(new) = MirroredTopic::parse(&self.after) else {
            return invalid("mirror.state can be deleted only together with mirror.name.");
        };
        if !old.state.can_become(new.state) {
            let (from, to) = (old.state.as_str(), new.state.as_str());
            return invalid(format!("The mirror.state of topic {topic} cannot change from {from} to {to}."));
        }
        let count = self.image.topic(topic).map_or(0, |topic| topic.partition_count());
        if let Some(index) = new.failures.keys().find(|index| index.0 >= count) {
            return invalid(format!("Topic {topic} has no partition {index}."));
        }
        let is_permanent = |cause: &str| cause.contains(mirror::divergence::MAY_LACK_TOMBSTONES);
        let mut permanent = old.failures.iter().filter(|(_, cause)| is_permanent(cause));
        if old.state < TopicState::Stopped
            && permanent.any(|(index, _)| !new.failures.get(index).is_some_and(|it| is_permanent(it)))
        {
            return invalid(format!(
                "Topic {topic} may lack tombstones. Delete it here to copy it again, or fail over."
            ));
        }
        let is_promotion = old.state == TopicState::Stopped && new.state == TopicState::Promoted;
        if is_promotion && !new.ends.keys().copied().eq((0..count).map(PartitionIndex)) {
            return invalid(format!(
                "The promotion of topic {topic} needs one end for each of its {count} partition(s)."
            ));
        }
        if new.epochs != old.epochs {
            return invalid("Only the controller can change mirror.epoch.PARTITION.");
        }
        if !is_promotion && new.ends != old.ends {
            return invalid(format!("Only the promotion of topic {topic} can change mirror.end.PARTITION."));
        }
        Ok(())
    }

    /// Checks only the mirrors that the request names, so that one invalid mirror does not block changes to others.
    fn check_mirrors(&self) -> Result<(), Rejection> {
        if let Some(name) = self.set_keys().find(|name| keys::split(name).is_none()) {
            return invalid(format!("{name} does not have the form mirror.NAME.SETTING."));
        }
        let is_secret = |name: &str| keys::split(name).is_some_and(|(_, setting)| keys::is_secret(setting));
        if let Some(name) = self.set_keys().find(|name| is_secret(name)) {
            return invalid(format!(
                "{name} would be stored in the metadata log. Put it in a file on each broker, and set source.config."
            ));
        }
        let (old, new) = (mirror::mirror_names(self.before), mirror::mirror_names(&self.after));
        if new.len() > MIRRORS_MAX.max(old.len()) {
            let message = format!("A cluster can have at most {MIRRORS_MAX} mirrors.");
            return Err(Rejection::new(ErrorCode::PolicyViolation, message));
        }
        let named: BTreeSet<&str> = self.touched.iter().filter_map(|key| Some(keys::split(key)?.0)).collect();
        for name in named.intersection(&new) {
            MirrorSettings::parse(name, &self.after).or_else(|error| invalid(error.0))?;
            self.check_stored_password(name)?;
        }
        new.difference(&old).try_for_each(|name| check_name_unused(self.image, name))?;
        old.difference(&new).try_for_each(|name| check_deletable(self.image, name))
    }

    /// Without this check, a client could read a password that 0.3.0 has stored by directing the mirror to a server of its own.
    fn check_stored_password(&self, mirror: &str) -> Result<(), Rejection> {
        let password = keys::setting(mirror, client::SASL_JAAS_CONFIG.name);
        if !self.after.contains_key(password.as_str()) {
            return Ok(());
        }
        let connection_keys = client::KEYS.iter().copied().chain([&cluster::BOOTSTRAP_SERVERS]);
        let changed = connection_keys
            .map(|key| keys::setting(mirror, key.name))
            .find(|name| self.before.get(name.as_str()) != self.after.get(name.as_str()));
        changed.map_or(Ok(()), |name| {
            invalid(format!(
                "A request that changes {name} must also delete {password}, and use source.config."
            ))
        })
    }
}

fn check_topic_values<'a>(
    values: &Values,
    names: impl Iterator<Item = &'a ByteString>,
) -> Result<(), Rejection> {
    for name in names.filter(|name| is_mirror_key(name)) {
        let Some(value) = values.get(name) else { continue };
        let Some(key) = keys::topic_key(name) else {
            return invalid(format!("Unknown topic config name: {name}"));
        };
        key.parse(value).or_else(|error| invalid(error.0))?;
    }
    Ok(())
}

/// The promoted topics of a deleted mirror keep its name. A new mirror with that name would count as ended and copy nothing.
fn check_name_unused(image: &MetadataImage, name: &str) -> Result<(), Rejection> {
    let copies = mirror::sync::copies(image, name);
    match copies.first_key_value() {
        // Topics that are not promoted need their mirror again, if a controller of Apache Kafka has deleted it.
        Some((topic, _)) if copies.values().all(|copy| copy.is(TopicState::Promoted)) => {
            invalid(format!("Topic {topic} still belongs to a deleted mirror {name}. Choose another name."))
        }
        _ => Ok(()),
    }
}

fn check_deletable(image: &MetadataImage, mirror: &str) -> Result<(), Rejection> {
    let needs_mirror = |it: MirroredTopic| it.mirror == mirror && it.state != TopicState::Promoted;
    let mut topics = image.configs().filter(|(resource, values)| {
        resource.resource_type == ResourceType::Topic
            && MirroredTopic::parse(values).is_some_and(needs_mirror)
    });
    let Some((first, _)) = topics.next() else { return Ok(()) };
    let message = format!(
        "Mirror {mirror} has {} topic(s) that are not promoted, such as {}. Promote them or fail over first, or exclude \
         them from the mirror's pattern and delete them.",
        topics.count() + 1,
        first.name
    );
    Err(Rejection::new(ErrorCode::PolicyViolation, message))
}

fn exists(image: &MetadataImage, name: &str) -> bool {
    let cluster_wide = image.config(&ConfigResource::new(ResourceType::Broker, ""));
    cluster_wide.is_some_and(|values| mirror::mirror_names(values).contains(name))
}

fn invalid<T>(message: impl Into<String>) -> Result<T, Rejection> {
    Err(Rejection::new(ErrorCode::InvalidConfig, message))
}
