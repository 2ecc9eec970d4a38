//! The ownership entry of a topic, and the rules for changing and deleting a topic. This module does no I/O.
//!
//! A topic is identified by its id. Transitions of an entry:
//!
//! - any -> creating: the operator is about to send CreateTopics.
//! - creating -> owned: Kafka returned the id. If the response was lost, the topic must be exactly the requested one.
//! - any -> owned: the topic matches the spec of a resource that may adopt it.
//! - any -> empty: a resource that may not adopt found a topic without an owner.
//! - any -> removed: no resource names the topic, and the recorded topic no longer exists.

use std::collections::BTreeMap;

use kube::ResourceExt;
use milena_client::admin::NewTopic;
use serde::{Deserialize, Serialize};

use super::Owner;
use super::plan::{ObservedTopic, normalise};
use super::validate::{self, Rejection};
use crate::crd::KafkaTopic;
use crate::ownership::OwnershipStore;

/// The ownership entry of a topic.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Claim {
    /// The namespace whose resources may change the topic. Empty if the topic has no owner.
    pub(super) namespace: String,
    /// The resource whose deletion deletes the topic. `None` if the deletion policy is Retain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) deleted_with: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) id: Option<String>,
    /// The config keys that the resource named in `deleted_with` has set.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) config_keys: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) creating: Option<Creation>,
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
            Some(Self::new(resource, Some(status.topic_id.clone()?)))
        })
    }

    /// Returns the entry with which `resource` owns the topic `id`.
    pub(super) fn new(resource: &KafkaTopic, id: Option<String>) -> Self {
        let deletes = validate::deletes(resource);
        Self {
            namespace: resource.namespace().unwrap_or_default(),
            deleted_with: deletes.then(|| resource.name_any()),
            id,
            config_keys: resource.spec.config.keys().filter(|_| deletes).cloned().collect(),
            creating: None,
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
        let reported = resource.status.as_ref().and_then(|status| status.topic_id.as_ref());
        self.has_namespace_of(resource)
            && (self.deleted_with == resource.metadata.name
                || reported.is_some_and(|id| self.id.as_ref() == Some(id)))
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
    pub(super) fn check_claim(&mut self, existing: &ObservedTopic) {
        if let Some(claim) = &mut self.claim
            && claim.creating.take().is_some_and(|creation| creation.matches(existing))
        {
            claim.id = Some(existing.id.clone());
        }
        if self.may_change(existing) {
            return;
        }
        let namespace = self.resource.namespace().unwrap_or_default();
        self.desired = Err(Rejection::TopicExists { topic: self.name.clone(), namespace });
        if self.claim_on(existing).is_none() {
            self.claim = Some(Claim::default());
        }
    }

    pub(super) fn may_change(&self, existing: &ObservedTopic) -> bool {
        self.may_adopt || self.claim_on(existing).is_some_and(|claim| claim.has_namespace_of(&self.resource))
    }

    /// Returns true if this resource created or adopted the topic `existing`, and may therefore delete it.
    pub(super) fn owns(&self, existing: &ObservedTopic) -> bool {
        self.claim_on(existing).is_some_and(|claim| claim.is_for(&self.resource))
    }

    /// Records that the resource is not creating a topic.
    pub(super) fn cancel_creation(&mut self) {
        self.claim.take_if(|claim| claim.creating.is_some());
    }

    fn claim_on(&self, existing: &ObservedTopic) -> Option<&Claim> {
        self.claim.as_ref().filter(|claim| claim.id.as_ref() == Some(&existing.id))
    }
}
