//! DescribeConfigs (key 32, versions 1-4): returns each config of a resource with its value, its source and its fallback values.
//!
//! - Resources are topics, brokers, groups and client metrics subscriptions. An empty broker name selects the cluster-wide
//!   dynamic configs.
//! - If the request names no keys, the response lists all keys of the resource, including unset keys. Kafka's internal keys are
//!   listed only if they are set.
//! - The first synonym is the effective value. Synonyms and documentation (from version 3) are included on request.
//! - Passwords are marked as sensitive, and their values are null.
//! - Mirror keys are listed only for the resource that has them. Those of a topic are marked as read-only, so that tools such as
//!   MirrorMaker do not copy them to other topics.
//! - The memory budget limits the configs of a response. Further resources get POLICY_VIOLATION. This is a deliberate
//!   difference: Apache Kafka has no limit, although a response can be a hundred times larger than its request.
//! - A broker logger resource lists the effective level of each logger of this node.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use bytestring::ByteString;
use milena_core::config::effective::{ConfigEntry, Layers, Source, Values, client_metrics};
use milena_core::config::{Importance, Key, Type, Update, Valid, broker, group, topic};
use milena_core::controller::{Rejection, default_replicas};
use milena_core::metadata::{ConfigResource, MetadataImage, ResourceType, topic_name};
use milena_core::mirror;
use milena_protocol::ErrorCode;
use milena_protocol::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult, DescribeConfigsResponse,
    DescribeConfigsResult, DescribeConfigsSynonym,
};

use crate::broker::Broker;
use crate::logging::levels;
use crate::request::RequestContext;

/// The config source of a log level.
const LOGGER_SOURCE: i8 = 6;
/// Describes a mirror key that another version has stored. Its value may be a credential.
static UNKNOWN_MIRROR_KEY: Key = Key {
    name: "",
    value_type: Type::Password,
    default: None,
    valid: Valid::Any,
    update: Update::ClusterWide,
    importance: Importance::Low,
    internal: false,
    documentation: "",
};

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let image = broker.image_at(&context.listener);
    let entries_max = broker.memory.budget().described_configs();
    let mut entries_left = entries_max;
    let describe = |resource: &DescribeConfigsResource| {
        let described = describe(broker, &image, &request, resource).and_then(|described| {
            entries_left = entries_left.checked_sub(described.len()).ok_or_else(|| too_many(entries_max))?;
            Ok(described)
        });
        let (configs, rejection) = match described {
            Ok(described) => (described, None),
            Err(rejection) => (Vec::new(), Some(rejection)),
        };
        DescribeConfigsResult {
            error_code: rejection.as_ref().map_or(0, |rejection| rejection.code.code()),
            error_message: Some(rejection.map(Rejection::text).unwrap_or_default()),
            resource_type: resource.resource_type,
            resource_name: resource.resource_name.clone(),
            configs,
        }
    };
    if request.resources.iter().any(|resource| ResourceType::from_repr(resource.resource_type).is_none()) {
        return reject_all(&request);
    }
    // Ignore duplicate entries, because a small request could otherwise cause a very large response.
    let mut visited = HashSet::new();
    let mut requested: Vec<&DescribeConfigsResource> = request.resources.iter().collect();
    requested.retain(|one| visited.insert((one.resource_type, &one.resource_name, &one.configuration_keys)));
    DescribeConfigsResponse { results: requested.into_iter().map(describe).collect(), ..Default::default() }
}

/// Returns an error for every resource. Used if any resource has an unknown type.
fn reject_all(request: &DescribeConfigsRequest) -> DescribeConfigsResponse {
    let reject = |resource: &DescribeConfigsResource| DescribeConfigsResult {
        error_code: ErrorCode::InvalidRequest.code(),
        error_message: Some("Unexpected resource type".into()),
        resource_type: resource.resource_type,
        resource_name: resource.resource_name.clone(),
        configs: Vec::new(),
    };
    let results = request.resources.iter().map(reject).collect();
    DescribeConfigsResponse { results, ..Default::default() }
}

fn too_many(max: usize) -> Rejection {
    let message = format!("More than {max} configurations in one response: request fewer resources.");
    Rejection::new(ErrorCode::PolicyViolation, message)
}

/// A config key with its values from all sources. The effective value is first.
struct Entry {
    key: &'static Key,
    /// The key's name, including the listener prefix if it has one.
    name: ByteString,
    read_only: bool,
    found: Vec<ConfigEntry>,
}

impl Entry {
    fn new(key: &'static Key, read_only: bool, found: Vec<ConfigEntry>) -> Self {
        Self { key, name: ByteString::from_static(key.name), read_only, found }
    }

    fn into_result(self, request: &DescribeConfigsRequest) -> DescribeConfigsResourceResult {
        let Self { key, name, read_only, found } = self;
        let visible = |value: Option<String>| value.filter(|_| !key.is_sensitive()).map(ByteString::from);
        // Values set on the resource are reported in normalized form. Broker values are reported as they were written.
        let synonym = |found: ConfigEntry| DescribeConfigsSynonym {
            name: found.name,
            source: found.source as i8,
            value: visible(match found.source {
                Source::Topic | Source::Group | Source::ClientMetrics => {
                    found.value.map(|value| key.display_value(&value))
                }
                _ => found.value,
            }),
        };
        let effective = found.first().cloned();
        let set = found.into_iter().filter(|found| found.listed && found.value.is_some());
        DescribeConfigsResourceResult {
            name,
            config_source: effective.as_ref().map_or(-1, |found| found.source as i8),
            value: effective.and_then(|found| visible(found.value.map(|value| key.display_value(&value)))),
            read_only,
            is_sensitive: key.is_sensitive(),
            synonyms: if request.include_synonyms { set.map(synonym).collect() } else { Vec::new() },
            config_type: key.value_type as i8,
            documentation: request.include_documentation.then(|| key.documentation.into()),
        }
    }
}

fn describe(
    broker: &Broker,
    image: &MetadataImage,
    request: &DescribeConfigsRequest,
    requested: &DescribeConfigsResource,
) -> Result<Vec<DescribeConfigsResourceResult>, Rejection> {
    let name = &requested.resource_name;
    let invalid = |message: String| Err(Rejection::new(ErrorCode::InvalidRequest, message));
    let Some(kind) = ResourceType::from_repr(requested.resource_type) else {
        return invalid(format!("Unsupported resource type: {}", requested.resource_type));
    };
    let resource = ConfigResource::new(kind, name.clone());
    let layers = image.layers(broker.node_id, Some(&resource), &broker.config.properties);
    let keys: BTreeSet<&ByteString> = requested.configuration_keys.iter().flatten().collect();
    let is_requested = |name: &ByteString| keys.is_empty() || keys.contains(name);
    let mut entries = match kind {
        ResourceType::Topic => {
            topic_name::validate(name)
                .map_err(|error| Rejection::new(ErrorCode::InvalidTopicException, error.to_string()))?;
            image.topic(name).ok_or(ErrorCode::UnknownTopicOrPartition)?;
            let mut entries = table_entries(topic::KEYS, |key| layers.describe_topic(key));
            entries.extend(mirror_entries(layers.own, Source::Topic));
            entries
        }
        ResourceType::Group if name.is_empty() => return invalid("Group name must not be empty".to_owned()),
        ResourceType::Group => table_entries(group::KEYS, |key| layers.group(key)),
        ResourceType::ClientMetrics if name.is_empty() => {
            return invalid("Client metrics subscription name must not be empty".to_owned());
        }
        ResourceType::ClientMetrics => {
            table_entries(milena_core::config::client_metrics::KEYS, |key| client_metrics(layers.own, key))
        }
        ResourceType::Broker => broker_entries(broker, image, name, &layers)?,
        ResourceType::BrokerLogger => {
            check_broker(broker, name)?;
            return Ok(loggers().filter(|logger| is_requested(&logger.name)).collect());
        }
    };
    entries.retain(|entry| is_requested(&entry.name));
    entries.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(entries.into_iter().map(|entry| entry.into_result(request)).collect())
}

fn loggers() -> impl Iterator<Item = DescribeConfigsResourceResult> {
    levels::current().into_iter().map(|(name, level)| DescribeConfigsResourceResult {
        name: name.into(),
        value: Some(level.into()),
        config_source: LOGGER_SOURCE,
        ..Default::default()
    })
}

fn table_entries(keys: &[&'static Key], found: impl Fn(&'static Key) -> Vec<ConfigEntry>) -> Vec<Entry> {
    let is_set = |entry: &Entry| entry.found.iter().any(|found| found.source != Source::Default);
    let entries = keys.iter().map(|key| Entry::new(key, false, found(key)));
    entries.filter(|entry| !entry.key.internal || is_set(entry)).collect()
}

fn broker_entries(
    broker: &Broker,
    image: &MetadataImage,
    name: &str,
    layers: &Layers<'_>,
) -> Result<Vec<Entry>, Rejection> {
    if name.is_empty() {
        let set =
            broker::keys().filter(|key| layers.cluster.is_some_and(|values| values.contains_key(key.name)));
        let only_cluster = Layers { own: None, broker: None, ..*layers };
        let is_dynamic = |found: &ConfigEntry| found.source == Source::DynamicDefaultBroker;
        let found = |key| only_cluster.broker(key).into_iter().filter(is_dynamic).collect();
        let set = set.map(|key| Entry::new(key, false, found(key)));
        let mut per_listener = listener_entries(&only_cluster);
        per_listener.iter_mut().for_each(|entry| entry.found.retain(is_dynamic));
        per_listener.retain(|entry| !entry.found.is_empty());
        return Ok(set
            .chain(per_listener)
            .chain(mirror_entries(layers.cluster, Source::DynamicDefaultBroker))
            .collect());
    }
    check_broker(broker, name)?;
    let entry = |key: &'static Key| {
        let mut found = layers.broker(key);
        // Some tools create their topics with the reported value.
        if *key == broker::server::DEFAULT_REPLICATION_FACTOR
            && let [only] = &mut found[..]
        {
            only.value = Some(default_replicas(image, 0).to_string());
        }
        Entry::new(key, !key.is_dynamic(), found)
    };
    let is_set = |entry: &Entry| entry.found.iter().any(|found| found.source != Source::Default);
    let visible = broker::keys().map(entry).filter(|entry| !entry.key.internal || is_set(entry));
    Ok(visible.chain(listener_entries(layers)).collect())
}

fn listener_entries(layers: &Layers<'_>) -> Vec<Entry> {
    let entry = |(name, (key, found))| Entry { key, name, read_only: false, found };
    layers.listener_entries().into_iter().map(entry).collect()
}

fn mirror_entries(values: Option<&Values>, source: Source) -> impl Iterator<Item = Entry> {
    let is_topic = source == Source::Topic;
    values.into_iter().flatten().filter(|(name, _)| mirror::is_mirror_key(name)).map(move |(name, value)| {
        let key = if is_topic { mirror::keys::topic_key(name) } else { mirror::keys::broker_key(name) };
        let found =
            vec![ConfigEntry { name: name.clone(), value: Some(value.to_string()), source, listed: true }];
        Entry { key: key.unwrap_or(&UNKNOWN_MIRROR_KEY), name: name.clone(), read_only: is_topic, found }
    })
}

/// Checks that `name` is this broker's id. A broker describes only its own configs.
fn check_broker(broker: &Broker, name: &str) -> Result<(), Rejection> {
    let message = match name.parse::<i32>() {
        Ok(id) if id == broker.node_id.0 => return Ok(()),
        Ok(id) => {
            format!("Unexpected broker id, expected {} or empty string, but received {id}", broker.node_id)
        }
        Err(_) => format!("Broker id must be an integer, but it is: {name}"),
    };
    Err(Rejection::new(ErrorCode::InvalidRequest, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(name: &str, source: Source) -> Option<DescribeConfigsResourceResult> {
        let values = Values::unit(name.into(), "hunter2".into());
        let request = DescribeConfigsRequest { include_synonyms: true, ..Default::default() };
        mirror_entries(Some(&values), source).next().map(|entry| entry.into_result(&request))
    }

    #[test]
    fn credentials_of_mirrors_appear_in_no_value_or_synonym() {
        for setting in ["sasl.jaas.config", "ssl.keystore.key", "ssl.key.password", "unknown"] {
            let result = described(&format!("mirror.m.{setting}"), Source::DynamicDefaultBroker).unwrap();
            assert!(result.is_sensitive && !format!("{result:?}").contains("hunter2"), "{result:?}");
        }
    }

    #[test]
    fn mirror_keys_of_a_topic_are_visible_and_read_only() {
        let result = described("mirror.failed.3", Source::Topic).unwrap();
        assert_eq!((result.value.as_deref(), result.read_only), (Some("hunter2"), true));
        assert_eq!(described("retention.ms", Source::Topic), None);
    }
}
