//! UpdateFeatures. A feature level changes only if this controller and every registered broker support it. If one update is
//! rejected, the whole request fails.
//!
//! All other current controllers must also support the level, and every voter must have registered. Kafka's
//! `FeatureControlManager` also checks removed controllers, which can then block the level that UnregisterController needs.
//!
//! The cluster may have finalized a feature that Milena does not implement. Such a feature can be lowered to level 0.
//!
//! `metadata.version` cannot be lowered across a level that changed a record format. For `kraft.version`, the controller returns
//! a feature level record as usual. The Raft layer replaces that record with control records, which store the level and list the
//! voters.

use std::collections::BTreeMap;

use bytestring::ByteString;
use milena_protocol::messages::metadata_records::{FeatureLevelRecord, MetadataRecord};
use milena_protocol::messages::update_features::FeatureUpdateKey;
use milena_protocol::metadata_record::{CORDONING_LEVEL, ELR_LEVEL};
use milena_protocol::{ErrorCode, NodeId};

use super::activation::min_isr_record;
use super::{Controller, ControllerReply, Decision, Rejection};
use crate::config::broker::log::CORDONED_LOG_DIRS;
use crate::config::effective::Values;
use crate::config::topic::MIN_INSYNC_REPLICAS;
use crate::metadata::features::{
    CIDR_ACL_LEVEL, ELIGIBLE_LEADER_REPLICAS_VERSION, KNOWN, KRAFT_VERSION, METADATA_VERSION, SUPPORTED,
    UNREGISTER_CONTROLLER_LEVEL, missing_dependency,
};
use crate::metadata::{ConfigResource, ResourceType, releases};

/// The first `metadata.version` at which every node knows group configs. Kafka 3.9 drops their resource type in its snapshots.
const GROUP_CONFIGS_LEVEL: i16 = 22;

/// Why a feature level cannot be used. `node` is the role and id of a node.
#[derive(Debug, thiserror::Error)]
enum SupportError {
    #[error("{node} does not support this feature.")]
    Feature { node: String },
    #[error("{node} only supports versions {level}")]
    OnlyLevel { node: String, level: i16 },
    #[error("{node} only supports versions {min}-{max}")]
    OnlyRange { node: String, min: i16, max: i16 },
    #[error("controller {0} has not registered, and may not support this feature")]
    UnregisteredVoter(NodeId),
}

/// The upgrade type of a feature update. The values are the wire codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::FromRepr)]
#[repr(i8)]
enum UpgradeType {
    Upgrade = 1,
    SafeDowngrade,
    UnsafeDowngrade,
}

impl Controller {
    pub(super) fn update_features(&self, updates: &[FeatureUpdateKey], validate_only: bool) -> Decision {
        let mut records = Vec::new();
        // If a feature appears twice, the last update is used.
        let last: BTreeMap<_, _> =
            updates.iter().enumerate().map(|(index, update)| (&update.feature, index)).collect();
        let requested = updates.iter().rfind(|update| *update.feature == *METADATA_VERSION);
        let metadata_version =
            requested.map_or(self.image.metadata_version(), |update| update.max_version_level);
        for (_, update) in
            updates.iter().enumerate().filter(|(index, update)| last[&update.feature] == *index)
        {
            match self.update_feature(update, metadata_version) {
                Ok(record) => records.extend(record),
                Err(rejection) => return (Vec::new(), ControllerReply::Done(Err(rejection))),
            }
        }
        records.splice(..0, self.switch_elr(&records));
        if validate_only {
            records.clear();
        }
        let keeps_elr = |update: &FeatureUpdateKey| {
            *update.feature == *ELIGIBLE_LEADER_REPLICAS_VERSION && update.max_version_level > 0
        };
        if !validate_only && updates.iter().any(keeps_elr) {
            records.splice(..0, self.cluster_wide_min_isr_records());
        }
        (records, ControllerReply::Done(Ok(())))
    }

    /// Returns the records that set a cluster-wide `min.insync.replicas` and remove per-broker values, as eligible leader
    /// replicas require.
    fn cluster_wide_min_isr_records(&self) -> Vec<MetadataRecord> {
        let key = MIN_INSYNC_REPLICAS.name;
        let mut records = Vec::new();
        let all = ConfigResource::new(ResourceType::Broker, "");
        if self.image.config(&all).is_none_or(|values| !values.contains_key(key)) {
            records.push(min_isr_record("", Some(self.settings.min_insync_replicas())));
        }
        let per_broker = self.image.configs().filter(|(resource, values)| {
            resource.resource_type == ResourceType::Broker
                && !resource.name.is_empty()
                && values.contains_key(key)
        });
        records.extend(per_broker.map(|(resource, _)| min_isr_record(&resource.name, None)));
        records
    }

    /// Rejects new config values that need a higher `metadata.version`. Removals are always allowed.
    pub(super) fn check_config_level(
        &self,
        resource: &ConfigResource,
        before: &Values,
        after: &Values,
    ) -> Result<(), Rejection> {
        for (name, _) in after.iter().filter(|(name, value)| before.get(*name) != Some(*value)) {
            let level = match resource.resource_type {
                ResourceType::Group => GROUP_CONFIGS_LEVEL,
                ResourceType::Broker if **name == *CORDONED_LOG_DIRS.name => CORDONING_LEVEL,
                _ => continue,
            };
            if self.image.metadata_version() < level {
                let release = releases::name(level).unwrap_or_default();
                let message = format!("Setting {name} requires {METADATA_VERSION} {release} or later.");
                return Err(Rejection::new(ErrorCode::InvalidConfig, message));
            }
        }
        Ok(())
    }

    /// `metadata_version` is the level that the cluster has after the whole request.
    fn update_feature(
        &self,
        update: &FeatureUpdateKey,
        metadata_version: i16,
    ) -> Result<Option<MetadataRecord>, Rejection> {
        let (name, level) = (&update.feature, update.max_version_level);
        let reject = |reason: &str| {
            let message = format!("Invalid update version {level} for feature {name}. {reason}");
            Rejection::new(ErrorCode::InvalidUpdateVersion, message)
        };
        let kind = UpgradeType::from_repr(update.upgrade_type)
            .ok_or_else(|| reject("The controller does not support the given upgrade type."))?;
        if level < 0 {
            return Err(reject("A feature version cannot be less than 0."));
        }
        self.check_supported(name, level).map_err(|error| reject(&error.to_string()))?;
        let current = self.feature_level(name);
        if level < current && kind == UpgradeType::Upgrade {
            return Err(reject(
                "Can't downgrade the version of this feature without setting the upgrade type to either safe or \
                 unsafe downgrade.",
            ));
        }
        if level > current && kind != UpgradeType::Upgrade {
            return Err(reject("Can't downgrade to a newer version."));
        }
        if **name == *KRAFT_VERSION {
            return self
                .check_kraft_version(level)
                .map(|is_changed| is_changed.then(|| level_record(name, level)));
        }
        if !KNOWN.iter().any(|(known, _)| **known == **name) {
            return Err(reject(&format!("Feature {name} not found.")));
        }
        if **name == *METADATA_VERSION {
            check_formats(current, level, kind)?;
        }
        if let Some(reason) = missing_dependency(name, level, metadata_version) {
            return Err(reject(&reason));
        }
        Ok(Some(level_record(name, level)))
    }

    /// Returns true if `level` is higher than the current `kraft.version`. Fails if `level` is lower, or if some voter may not
    /// support it.
    fn check_kraft_version(&self, level: i16) -> Result<bool, Rejection> {
        let reject = |message: String| Err(Rejection::new(ErrorCode::InvalidUpdateVersion, message));
        if level < self.settings.kraft_version {
            let reason = "Can't downgrade the version of this feature.";
            return reject(format!("Invalid update version {level} for feature {KRAFT_VERSION}. {reason}"));
        }
        if level > self.settings.kraft_version_max {
            return reject(format!(
                "Invalid upgrade of {KRAFT_VERSION} to {level} because not all of the voters support it"
            ));
        }
        Ok(level > self.settings.kraft_version)
    }

    fn feature_level(&self, name: &ByteString) -> i16 {
        if **name == *KRAFT_VERSION {
            return self.settings.kraft_version;
        }
        self.image.features().get(name).copied().unwrap_or(0)
    }

    fn check_supported(&self, name: &str, level: i16) -> Result<(), SupportError> {
        let own = SUPPORTED.iter().find(|feature| feature.name == name);
        let own = own.map(|feature| (*feature.levels.start(), *feature.levels.end()));
        check_range(&format!("Local controller {}", self.settings.node_id), own, level)?;
        for broker in self.image.brokers() {
            let range = broker.features.iter().find(|(feature, ..)| **feature == *name);
            let range = range.map(|(_, min, max)| (*min, *max));
            check_range(&format!("Broker {}", broker.id), range, level)?;
        }
        let others = self.image.controllers().filter(|other| other.controller_id != self.settings.node_id.0);
        for other in others.filter(|other| self.is_current_controller(NodeId(other.controller_id))) {
            let range = other.features.iter().find(|feature| *feature.name == *name);
            let range = range.map(|feature| (feature.min_supported_version, feature.max_supported_version));
            check_range(&format!("Controller {}", other.controller_id), range, level)?;
        }
        let is_known = |voter: &&NodeId| {
            **voter == self.settings.node_id || self.image.controllers().any(|c| c.controller_id == voter.0)
        };
        match self.settings.voters.iter().find(|voter| !is_known(voter)) {
            Some(voter) => Err(SupportError::UnregisteredVoter(*voter)),
            None => Ok(()),
        }
    }

    /// An observer that is a broker may have lost the controller role. Its broker registration has the levels that it supports.
    fn is_current_controller(&self, id: NodeId) -> bool {
        self.settings.voters.contains(&id)
            || (self.observers.contains(&id) && self.image.broker(id).is_none())
    }
}

/// Rejects a downgrade of `metadata.version` to a level whose nodes cannot read the records that are already in the log.
fn check_formats(current: i16, level: i16, kind: UpgradeType) -> Result<(), Rejection> {
    let format_changes = [ELR_LEVEL, CORDONING_LEVEL, CIDR_ACL_LEVEL, UNREGISTER_CONTROLLER_LEVEL];
    if !format_changes.into_iter().any(|changed| level < changed && changed <= current) {
        return Ok(());
    }
    let reason = if kind == UpgradeType::UnsafeDowngrade {
        "Unsafe metadata downgrade is not supported in this version."
    } else {
        "Refusing to perform the requested downgrade because it might delete metadata information."
    };
    let message = format!("Unsupported {METADATA_VERSION} downgrade from {current} to {level}. {reason}");
    Err(Rejection::new(ErrorCode::InvalidUpdateVersion, message))
}

fn level_record(name: &ByteString, level: i16) -> MetadataRecord {
    FeatureLevelRecord { name: name.clone(), feature_level: level }.into()
}

/// Checks that a node supports `level`. A node that does not know the feature supports only level 0, which means disabled.
fn check_range(node: &str, range: Option<(i16, i16)>, level: i16) -> Result<(), SupportError> {
    let (min, max) = range.unwrap_or((0, 0));
    if (min..=max).contains(&level) {
        return Ok(());
    }
    let node = node.to_owned();
    Err(match max {
        0 => SupportError::Feature { node },
        _ if min == max => SupportError::OnlyLevel { node, level: min },
        _ => SupportError::OnlyRange { node, min, max },
    })
}
