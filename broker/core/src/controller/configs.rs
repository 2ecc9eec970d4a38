//! IncrementalAlterConfigs and AlterConfigs. Both validate the complete configuration that would result.
//!
//! Deliberate difference: Apache Kafka stores unknown broker keys because plug-in classes may read them. Milena has no plug-ins,
//! so it rejects unknown broker keys.

use std::collections::BTreeSet;

use bytestring::ByteString;
use milena_protocol::messages::alter_configs::{self, AlterableConfig as Replacement};
use milena_protocol::messages::incremental_alter_configs::{AlterConfigsResource, AlterableConfig};
use milena_protocol::messages::metadata_records::{ConfigRecord, MetadataRecord};
use milena_protocol::{ErrorCode, STRING_BYTES_MAX};

use super::mirrors::{self, MirrorChange};
use super::{Controller, ControllerReply, Decision, Rejection};
use crate::config::broker::{log, security};
use crate::config::effect::{self, Effect};
use crate::config::effective::Values;
use crate::config::{Key, Type, Update, broker, client_metrics, group, list, min_isr, topic};
use crate::metadata::features::ELIGIBLE_LEADER_REPLICAS_VERSION;
use crate::metadata::{ConfigResource, ResourceType, topic_name};
use crate::mirror::is_mirror_key;
use crate::remote::is_state_key;

/// An IncrementalAlterConfigs operation, in the order of its wire codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "UPPERCASE")]
enum Operation {
    Set,
    Delete,
    Append,
    Subtract,
}

impl Operation {
    fn from_code(code: i8) -> Option<Self> {
        [Self::Set, Self::Delete, Self::Append, Self::Subtract].get(usize::try_from(code).ok()?).copied()
    }

    fn name(self) -> &'static str {
        self.into()
    }
}

impl Controller {
    /// Changes individual values.
    pub(super) fn alter_configs(
        &mut self,
        resources: &[AlterConfigsResource],
        validate_only: bool,
    ) -> Decision {
        let id =
            |requested: &AlterConfigsResource| (requested.resource_type, requested.resource_name.clone());
        let (records, reply) = decide(resources, validate_only, id, |requested| self.alter(requested));
        (self.clear_eligible(records), reply)
    }

    /// Replaces all values of a resource, except for its mirror keys and the state of object storage.
    pub(super) fn replace_configs(
        &mut self,
        resources: &[alter_configs::AlterConfigsResource],
        validate_only: bool,
    ) -> Decision {
        let id = |requested: &alter_configs::AlterConfigsResource| {
            (requested.resource_type, requested.resource_name.clone())
        };
        let (records, reply) = decide(resources, validate_only, id, |requested| self.replace(requested));
        (self.clear_eligible(records), reply)
    }

    fn replace(
        &self,
        requested: &alter_configs::AlterConfigsResource,
    ) -> Result<Vec<MetadataRecord>, Rejection> {
        let kind = requested.resource_type;
        if ResourceType::from_repr(kind).is_none_or(|kind| kind == ResourceType::BrokerLogger) {
            let message = format!("Unknown resource type {kind}");
            return Err(Rejection::new(ErrorCode::InvalidRequest, message));
        }
        let resource = self.check_resource(kind, &requested.resource_name, "")?;
        check_names(requested.configs.iter().map(|config| &config.name))?;
        let (kept, replaced): (Vec<&Replacement>, Vec<&Replacement>) =
            requested.configs.iter().partition(|config| is_mirror_key(&config.name));
        check_values(replaced.iter().filter(|config| config.value.is_none()).map(|config| &config.name))?;
        let stored = self.image.config(&resource).cloned().unwrap_or_default();
        kept.into_iter().try_for_each(|config| mirrors::check_unchanged(&stored, config))?;
        let before: Values =
            stored.into_iter().filter(|(name, _)| !is_mirror_key(name) && !is_state_key(name)).collect();
        let value = |config: &Replacement| Some((config.name.clone(), config.value.clone()?));
        let after: Values = replaced.into_iter().filter_map(value).collect();
        let mut after = mark_min_isr(&resource, after);
        // Clients send back the values that they have read, so an unchanged number keeps its origin.
        let key = topic::MIN_INSYNC_REPLICAS.name;
        if let (Some(stored), Some(value)) = (before.get(key), after.get_mut(key))
            && min_isr::unmarked(stored) == min_isr::unmarked(value)
        {
            value.clone_from(stored);
        }
        check_sizes(after.values())?;
        self.validate(&resource, &after, &after.keys().collect())?;
        self.check_min_isr(&resource, &before, &after)?;
        self.check_config_level(&resource, &before, &after)?;
        self.check_existence(&resource)?;
        Ok(changes(&resource, &before, &after)
            .into_iter()
            .chain(self.release_restored(&resource, &after))
            .collect())
    }

    fn alter(&self, requested: &AlterConfigsResource) -> Result<Vec<MetadataRecord>, Rejection> {
        let logger = requested.configs.first().map_or("", |config| &config.name);
        let resource = self.check_resource(requested.resource_type, &requested.resource_name, logger)?;
        check_config_operations(&requested.configs)?;
        let before = self.image.config(&resource).cloned().unwrap_or_default();
        crate::mirror::promotion::check_stop(&before, &requested.configs)?;
        let after = altered_values(&resource, &before, &requested.configs)?;
        let touched: BTreeSet<&ByteString> = requested.configs.iter().map(|config| &config.name).collect();
        let sets_min_isr = touched.iter().any(|name| **name == topic::MIN_INSYNC_REPLICAS.name);
        let after = if sets_min_isr { mark_min_isr(&resource, after) } else { after };
        check_sizes(touched.iter().filter_map(|name| after.get(*name)))?;
        self.validate(&resource, &mirrors::without_mirror_keys(&after), &touched)?;
        self.check_min_isr(&resource, &before, &after)?;
        self.check_config_level(&resource, &before, &after)?;
        self.check_existence(&resource)?;
        let touched = touched.into_iter().filter(|name| is_mirror_key(name)).cloned().collect();
        let after = MirrorChange { image: &self.image, resource: &resource, before: &before, after, touched }
            .decide()?;
        Ok(changes(&resource, &before, &after)
            .into_iter()
            .chain(self.release_restored(&resource, &after))
            .collect())
    }

    fn check_resource(&self, kind: i8, name: &ByteString, logger: &str) -> Result<ConfigResource, Rejection> {
        let invalid = |message: String| Err(Rejection::new(ErrorCode::InvalidRequest, message));
        let Some(kind) = ResourceType::from_repr(kind) else {
            return invalid(format!("Unsupported resource type {kind}"));
        };
        match kind {
            ResourceType::Topic if name.is_empty() => {
                invalid("Default topic resources are not allowed.".to_owned())
            }
            ResourceType::Group if name.is_empty() => {
                invalid("Default group resources are not allowed.".to_owned())
            }
            ResourceType::ClientMetrics if name.is_empty() => {
                invalid("Default client metrics resources are not allowed.".to_owned())
            }
            ResourceType::Broker if !name.is_empty() && name.parse::<u32>().is_err() => {
                invalid(format!("Node id must be an integer, but it is: {name}"))
            }
            ResourceType::BrokerLogger => {
                Err(Rejection::new(ErrorCode::InvalidConfig, format!("Logger {logger} does not exist!")))
            }
            _ => Ok(ConfigResource::new(kind, name.clone())),
        }
    }

    /// Validates the configuration that a resource would have after the request. An older version may have stored invalid values.
    /// They must not block other changes, so they are checked only if the request changes them.
    fn validate(
        &self,
        resource: &ConfigResource,
        values: &Values,
        touched: &BTreeSet<&ByteString>,
    ) -> Result<(), Rejection> {
        if let Some(name) = touched.iter().find(|name| is_state_key(name)) {
            let message = format!("Cannot update these configs dynamically: [{name}]");
            return Err(Rejection::new(ErrorCode::InvalidRequest, message));
        }
        let invalid =
            |code: ErrorCode| move |error: crate::config::ConfigError| Rejection::new(code, error.0);
        let is_checked = |(name, value): &(&ByteString, &ByteString)| {
            touched.contains(name) || key(resource, name).is_some_and(|key| key.parse(value).is_ok())
        };
        let checked = values.iter().filter(is_checked).map(|(name, value)| (&**name, &**value));
        match resource.resource_type {
            ResourceType::Topic => {
                let name = topic_name::validate(&resource.name);
                name.map_err(|error| Rejection::new(ErrorCode::InvalidTopicException, error.to_string()))?;
                topic::validate(checked).map_err(invalid(ErrorCode::InvalidConfig))?;
                self.check_tier(resource, values)
            }
            ResourceType::Group => {
                group::validate(checked, &self.settings.properties).map_err(invalid(ErrorCode::InvalidConfig))
            }
            ResourceType::ClientMetrics => {
                client_metrics::validate(checked).map_err(|(code, error)| Rejection::new(code, error.0))
            }
            ResourceType::Broker => {
                let set = values.iter().filter(|(name, _)| touched.contains(name));
                let names = set.map(|(name, _)| &**name);
                names.clone().try_for_each(|name| check_changeable(name, resource.name.is_empty()))?;
                self.check_effect(resource, values, names)
            }
            ResourceType::BrokerLogger => Ok(()),
        }
    }

    /// Rejects dynamic values that a broker would ignore as invalid. The check uses this node's static configuration, which may
    /// differ from that of the brokers. It therefore covers only the keys that the request changes.
    fn check_effect<'a>(
        &self,
        resource: &ConfigResource,
        values: &Values,
        touched: impl Iterator<Item = &'a str>,
    ) -> Result<(), Rejection> {
        let touched: BTreeSet<&str> = touched.collect();
        let file = &self.settings.properties;
        let effective = if resource.name.is_empty() {
            file.with_dynamic_values(Some(values), None)
        } else {
            let cluster_wide = self.image.config(&ConfigResource::new(ResourceType::Broker, ""));
            file.with_dynamic_values(cluster_wide, None).properties.with_dynamic_values(None, Some(values))
        };
        // Check `cordoned.log.dirs` only if the request is for this node. The check compares the value with this node's
        // `log.dirs`, and other brokers have different log directories.
        let is_own = *resource.name == *self.settings.node_id.to_string();
        let is_checked =
            |name: &str| touched.contains(name) && (is_own || name != log::CORDONED_LOG_DIRS.name);
        let ignored = effective.ignored.into_iter().find(|ignored| is_checked(&ignored.name));
        ignored.map_or(Ok(()), |ignored| Err(Rejection::new(ErrorCode::InvalidRequest, ignored.reason.0)))
    }

    /// Checks a change of `min.insync.replicas`. With eligible leader replicas (KIP-966), all brokers must have the same
    /// `min.insync.replicas`, as in Apache Kafka.
    fn check_min_isr(
        &self,
        resource: &ConfigResource,
        before: &Values,
        after: &Values,
    ) -> Result<(), Rejection> {
        let has_elr = self.image.features().contains_key(ELIGIBLE_LEADER_REPLICAS_VERSION);
        let key = topic::MIN_INSYNC_REPLICAS.name;
        if !has_elr || resource.resource_type != ResourceType::Broker || before.get(key) == after.get(key) {
            return Ok(());
        }
        let reject = |message: String| Err(Rejection::new(ErrorCode::InvalidConfig, message));
        match after.get(key) {
            _ if !resource.name.is_empty() => {
                reject(format!("Broker-level {key} cannot be altered while ELR is enabled."))
            }
            None => reject(format!("Cluster-level {key} cannot be removed while ELR is enabled.")),
            Some(_) => Ok(()),
        }
    }

    /// Checks that the topic exists. This runs after the values are validated.
    fn check_existence(&self, resource: &ConfigResource) -> Result<(), Rejection> {
        if resource.resource_type != ResourceType::Topic || self.image.topic(&resource.name).is_some() {
            return Ok(());
        }
        let message = format!("The topic '{}' does not exist.", resource.name);
        Err(Rejection::new(ErrorCode::UnknownTopicOrPartition, message))
    }
}

/// Processes each resource independently. Rejects a resource that appears twice.
fn decide<R>(
    resources: &[R],
    validate_only: bool,
    id: impl Fn(&R) -> (i8, ByteString),
    alter: impl Fn(&R) -> Result<Vec<MetadataRecord>, Rejection>,
) -> Decision {
    let mut seen = BTreeSet::new();
    let twice: BTreeSet<_> = resources.iter().map(&id).filter(|id| !seen.insert(id.clone())).collect();
    let mut records = Vec::new();
    let mut results = Vec::with_capacity(resources.len());
    for resource in resources {
        let id = id(resource);
        let result = if twice.contains(&id) {
            Err(Rejection::new(ErrorCode::InvalidRequest, "Each resource must appear at most once."))
        } else {
            alter(resource)
        };
        results.push((id.0, id.1, result.map(|new| records.extend(new))));
    }
    if validate_only {
        records.clear();
    }
    (records, ControllerReply::ConfigsAltered(results))
}

/// Checks that names are unique, operations are known, and every operation except DELETE has a value.
pub fn check_config_operations(configs: &[AlterableConfig]) -> Result<(), Rejection> {
    check_names(configs.iter().map(|config| &config.name))?;
    let null = |c: &&AlterableConfig| {
        Operation::from_code(c.config_operation) != Some(Operation::Delete) && c.value.is_none()
    };
    check_values(configs.iter().filter(null).map(|config| &config.name))?;
    match configs.iter().find(|config| Operation::from_code(config.config_operation).is_none()) {
        Some(unknown) => {
            let message = format!("Unknown operation type {}", unknown.config_operation);
            Err(Rejection::new(ErrorCode::InvalidRequest, message))
        }
        None => Ok(()),
    }
}

fn check_names<'a>(mut names: impl Iterator<Item = &'a ByteString>) -> Result<(), Rejection> {
    let mut seen = BTreeSet::new();
    if names.all(|name| seen.insert(name)) {
        return Ok(());
    }
    Err(Rejection::new(ErrorCode::InvalidRequest, "Error due to duplicate config keys"))
}

/// Returns an error that lists the keys without a value, if there are any.
fn check_values<'a>(lacking: impl Iterator<Item = &'a ByteString>) -> Result<(), Rejection> {
    let names: Vec<&str> = lacking.map(|name| &**name).collect();
    if names.is_empty() {
        return Ok(());
    }
    let message = format!("Null value not supported for : {}", names.join(", "));
    Err(Rejection::new(ErrorCode::InvalidRequest, message))
}

/// Rejects values that are too long for a record.
pub(super) fn check_sizes<'a>(mut values: impl Iterator<Item = &'a ByteString>) -> Result<(), Rejection> {
    if values.all(|value| value.len() <= STRING_BYTES_MAX) {
        return Ok(());
    }
    let message = format!(
        "The configuration value cannot be added because it exceeds the maximum value size of {STRING_BYTES_MAX} bytes."
    );
    Err(Rejection::new(ErrorCode::InvalidConfig, message))
}

fn key(resource: &ConfigResource, name: &str) -> Option<&'static Key> {
    match resource.resource_type {
        ResourceType::Topic => topic::key(name),
        ResourceType::Broker => broker::key(name),
        ResourceType::Group => group::key(name),
        ResourceType::ClientMetrics => client_metrics::key(name),
        ResourceType::BrokerLogger => None,
    }
}

/// Returns the values that `resource` has after the operations in `configs`. The values are not validated.
pub fn altered_values(
    resource: &ConfigResource,
    before: &Values,
    configs: &[AlterableConfig],
) -> Result<Values, Rejection> {
    let mut after = before.clone();
    for config in configs {
        apply(resource, config, &mut after)?;
    }
    Ok(after)
}

fn apply(resource: &ConfigResource, config: &AlterableConfig, values: &mut Values) -> Result<(), Rejection> {
    let name = &config.name;
    let value = config.value.clone().unwrap_or_default();
    match Operation::from_code(config.config_operation) {
        Some(Operation::Set) => values.insert(name.clone(), value),
        Some(Operation::Delete) => values.remove(name),
        Some(operation @ (Operation::Append | Operation::Subtract)) => {
            let key = key(resource, name).filter(|key| is_splittable(resource, key)).ok_or_else(|| {
                let message =
                    format!("Can't {} to key {name} because its type is not LIST.", operation.name());
                Rejection::new(ErrorCode::InvalidConfig, message)
            })?;
            let current = values.get(name).map_or(key.default.unwrap_or_default(), |value| value);
            values.insert(name.clone(), combined(current, &value, operation).into())
        }
        None => None,
    };
    Ok(())
}

/// Returns true if APPEND and SUBTRACT apply to the key. As in Apache Kafka, they apply only to list keys of topics and brokers.
fn is_splittable(resource: &ConfigResource, key: &Key) -> bool {
    matches!(resource.resource_type, ResourceType::Topic | ResourceType::Broker)
        && key.value_type == Type::List
}

fn combined(current: &str, change: &str, operation: Operation) -> String {
    let mut entries: Vec<&str> = list(current).collect();
    if operation == Operation::Append {
        let mut known: BTreeSet<&str> = entries.iter().copied().collect();
        entries.extend(list(change).filter(|entry| known.insert(entry)));
    } else {
        let removed: BTreeSet<&str> = list(change).collect();
        entries.retain(|entry| !removed.contains(entry));
    }
    entries.join(",")
}

/// Checks that a broker key can be updated dynamically, either cluster-wide (`is_default`) or per broker.
fn check_changeable(name: &str, is_default: bool) -> Result<(), Rejection> {
    let invalid = |message: String| Err(Rejection::new(ErrorCode::InvalidRequest, message));
    let Some(key) = broker::key(name).or_else(|| broker::listener_key(name).map(|(_, _, key)| key)) else {
        return invalid(format!("Unknown broker config name: {name}"));
    };
    let has_no_effect = matches!(effect::for_broker_key(key), Effect::Unimplemented | Effect::Unneeded);
    match key.update {
        Update::ReadOnly => invalid(format!("Cannot update these configs dynamically: [{name}]")),
        Update::PerBroker if is_default => invalid(format!(
            "Cannot update these configs at default cluster level, broker id must be specified: [{name}]"
        )),
        Update::PerBroker if has_no_effect || key.name == log::CORDONED_LOG_DIRS.name => Ok(()),
        Update::PerBroker if is_listener_security_key(key) && key.name != name => Ok(()),
        Update::PerBroker if is_listener_security_key(key) => invalid(format!(
            "These security configs can be dynamically updated only per-listener using the listener prefix: {name}"
        )),
        // A running broker would not apply the remaining per-broker keys, so reject the change instead of storing it.
        Update::PerBroker => invalid(format!("Changing {name} while a broker runs is not built yet")),
        Update::ClusterWide => Ok(()),
    }
}

/// Returns true for security keys that can be updated dynamically only per listener.
fn is_listener_security_key(key: &Key) -> bool {
    key.name.starts_with("ssl.")
        || [&security::SASL_ENABLED_MECHANISMS, &security::SASL_JAAS_CONFIG].contains(&key)
}

/// Records that a user has chosen the `min.insync.replicas` of all brokers in `values`.
fn mark_min_isr(resource: &ConfigResource, mut values: Values) -> Values {
    if *resource == ConfigResource::new(ResourceType::Broker, "")
        && let Some(value) = values.get_mut(topic::MIN_INSYNC_REPLICAS.name)
        && let Ok(count) = value.trim().parse()
    {
        *value = min_isr::by_user(count);
    }
    values
}

fn changes(resource: &ConfigResource, before: &Values, after: &Values) -> Vec<MetadataRecord> {
    let record = |name: &ByteString, value: Option<&ByteString>| {
        ConfigRecord {
            resource_type: resource.resource_type as i8,
            resource_name: resource.name.clone(),
            name: name.clone(),
            value: value.cloned(),
        }
        .into()
    };
    let set = after.iter().filter(|(name, value)| before.get(*name) != Some(*value));
    let removed = before.keys().filter(|name| !after.contains_key(*name));
    set.map(|(name, value)| record(name, Some(value))).chain(removed.map(|name| record(name, None))).collect()
}
