//! The ownership entry of a topic, and the rules for changing and deleting a topic. This module does no I/O.
//!
//! A topic is identified by its id. Transitions of an entry:
//!
//! - any -> creating: the operator is about to send CreateTopics.
//! - creating -> owned: Kafka returned the id. If the response was lost, the topic must be exactly the requested one.
//! - owned -> released: the operator observed the deletion of the resource, or denied it. A resource that is only missing may be
//!   unreadable or not restored yet, so it keeps its topic.
//! - none, empty or released -> owned: the topic matches the spec of a resource that may change it.
//! - none or creating -> empty: a resource that may not adopt found a topic without an owner.
//! - empty or released -> removed: no resource names the topic, and the recorded topic no longer exists.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kube::ResourceExt;
use milena_client::admin::NewTopic;
use serde::{Deserialize, Serialize};

use super::Owner;
use super::deletion::Schedule;
use super::plan::{ObservedTopic, normalise};
use super::validate::{self, Ownership, Rejection};
use crate::crd::KafkaTopic;
use crate::ownership::OwnershipStore;

/// The ownership entry of a topic.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Claim {
    /// The namespace whose resources may change the topic. Empty if the topic has no owner.
    pub(super) namespace: String,
    /// The name of the resource that owns the topic, or owned it last.
    pub(super) name: String,
    /// The UID of that resource. `None` if it has released the topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) uid: Option<String>,
    /// True if the deletion of that resource deletes the topic.
    pub(super) deletes: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) id: Option<String>,
    /// The config keys that the resource has set.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) config_keys: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) creating: Option<Creation>,
    /// Set if the resource was deleted, and its topic will follow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) deletion: Option<Schedule>,
}

/// A CreateTopics request whose result is not known.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Creation {
    partitions: Option<i32>,
    config: BTreeMap<String, String>,
}

impl Claim {
    /// Returns the entry of the topic that `resource` names. It may belong to another namespace.
    pub(super) fn find(store: &OwnershipStore, resource: &KafkaTopic) -> Option<Self> {
        store.get::<Self>(&resource.topic()).or_else(|| {
            let status = resource.status.as_ref().filter(|_| store.trusts_status(&resource.metadata))?;
            Some(Self {
                config_keys: status.config_keys.clone(),
                ..Self::new(resource, Some(status.topic_id.clone()?))
            })
        })
    }

    /// Returns the entry with which `resource` owns the topic `id`.
    pub(super) fn new(resource: &KafkaTopic, id: Option<String>) -> Self {
        Self {
            namespace: resource.namespace().unwrap_or_default(),
            name: resource.name_any(),
            uid: resource.uid(),
            deletes: validate::deletes(resource),
            id,
            config_keys: resource.spec.config.keys().cloned().collect(),
            creating: None,
            deletion: None,
        }
    }

    pub(super) fn for_creation(resource: &KafkaTopic, new: &NewTopic) -> Self {
        let creation = Creation { partitions: new.partitions, config: new.configs.clone() };
        Self { creating: Some(creation), ..Self::new(resource, None) }
    }

    pub(super) fn has_namespace_of(&self, resource: &KafkaTopic) -> bool {
        resource.metadata.namespace.as_deref().unwrap_or_default() == self.namespace
    }

    /// Returns true if the entry is for this very resource, and not only for its namespace.
    pub(super) fn is_for(&self, resource: &KafkaTopic) -> bool {
        self.has_namespace_of(resource) && resource.metadata.name.as_ref() == Some(&self.name)
    }

    pub(super) fn released(self) -> Self {
        Self { uid: None, deletes: false, config_keys: Vec::new(), ..self }
    }
}

/// Makes the changes that do not depend on Kafka: copies ownership from the status, records the UID of a restored resource, and
/// releases the topics of denied and deleted resources.
pub(super) fn refresh(
    store: &mut OwnershipStore,
    topics: &[Arc<KafkaTopic>],
    ownerships: &[Ownership],
    deleted_uids: &BTreeSet<String>,
) {
    for (resource, ownership) in topics.iter().zip(ownerships) {
        let name = resource.topic();
        let is_held = |claim: &Claim| claim.uid.is_some() && claim.is_for(resource);
        let claim = match ownership {
            Ownership::Owner(_) => Claim::find(store, resource)
                .filter(is_held)
                .map(|claim| Claim { uid: resource.uid(), ..claim }),
            Ownership::Denied(_) => store.get::<Claim>(&name).filter(is_held).map(Claim::released),
            Ownership::Orphan => None,
        };
        if claim.is_some() {
            store.set(&name, claim.as_ref());
        }
    }
    for name in store.names() {
        let Some(claim) = store.get::<Claim>(&name) else { continue };
        if claim.uid.as_ref().is_some_and(|uid| deleted_uids.contains(uid)) {
            store.set(&name, Some(&claim.released()));
        }
    }
}

impl Creation {
    fn matches(&self, existing: &ObservedTopic) -> bool {
        let normalised = |config: &BTreeMap<String, String>| -> Vec<(String, String)> {
            config.iter().map(|(key, value)| (key.clone(), normalise(key, value))).collect()
        };
        self.partitions == Some(existing.partition_count())
            && normalised(&self.config) == normalised(&existing.config)
    }
}

impl Owner {
    /// Resolves an interrupted creation. Then rejects the spec if the resource may not change the topic `existing`.
    /// `is_complete` is false if the operator cannot read all KafkaTopics, so that an unknown status may record an owner.
    pub(super) fn check_claim(&mut self, existing: &ObservedTopic, is_complete: bool) {
        if let Some(claim) = &mut self.claim
            && claim.creating.take().is_some_and(|creation| creation.matches(existing))
        {
            claim.id = Some(existing.id.clone());
        }
        if let Some(owner) = self.missing_owner(is_complete) {
            self.desired = Err(Rejection::TopicClaimed { topic: self.name.clone(), owner });
            return;
        }
        if self.may_change(existing) {
            return;
        }
        let namespace = self.resource.namespace().unwrap_or_default();
        self.desired = Err(Rejection::TopicExists { topic: self.name.clone(), namespace });
        // An entry with another id stays, because the broker's metadata may be stale.
        match &self.claim {
            Some(claim) if claim.id.is_some() => {}
            None if !is_complete => {}
            _ => self.claim = Some(Claim::default()),
        }
    }

    /// Describes the resource that still owns the topic although the cache does not have it.
    fn missing_owner(&self, is_complete: bool) -> Option<String> {
        let Some(claim) = &self.claim else {
            let mut conditions = self.resource.status.iter().flat_map(|status| &status.conditions);
            let was_claimed = conditions.any(|condition| condition.reason == "TopicClaimed");
            return (was_claimed && !is_complete)
                .then(|| "(unknown: the operator cannot read all KafkaTopics)".to_owned());
        };
        (claim.uid.is_some() && !claim.is_for(&self.resource))
            .then(|| format!("{}/{}, which is missing or unreadable", claim.namespace, claim.name))
    }

    pub(super) fn may_change(&self, existing: &ObservedTopic) -> bool {
        self.may_adopt || self.claim_on(existing).is_some_and(|claim| claim.has_namespace_of(&self.resource))
    }

    /// Returns true if this resource created or adopted the topic `existing`, and may therefore delete it.
    pub(super) fn owns(&self, existing: &ObservedTopic) -> bool {
        let reported = self.resource.status.as_ref().and_then(|status| status.topic_id.as_ref());
        self.claim_on(existing).is_some_and(|claim| {
            claim.is_for(&self.resource) && (claim.deletes || reported == Some(&existing.id))
        })
    }

    pub(super) fn scheduled_deletion(&self) -> Option<&Schedule> {
        self.claim.as_ref()?.deletion.as_ref()
    }

    /// Records that the resource is not creating a topic.
    pub(super) fn cancel_creation(&mut self) {
        self.claim.take_if(|claim| claim.creating.is_some());
    }

    fn claim_on(&self, existing: &ObservedTopic) -> Option<&Claim> {
        self.claim.as_ref().filter(|claim| claim.id.as_ref() == Some(&existing.id))
    }
}
