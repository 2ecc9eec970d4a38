//! IncrementalAlterConfigs (key 44, versions 0-1): sets or deletes individual configs, or adds and removes list elements.
//!
//! - Resources are topics, brokers (an empty name means all brokers), groups and client metrics subscriptions. Each resource is
//!   changed atomically and independently of the others.
//! - APPEND and SUBTRACT work only on keys of type LIST. They modify the key's current value, or its default if the key is not
//!   set.
//! - The resulting set of configs is validated as a whole. As in Apache Kafka, the error is INVALID_CONFIG for topics and groups,
//!   and INVALID_REQUEST for brokers.
//! - One request can at most double or halve the size of a thread pool.
//! - Read-only broker keys and the list of listeners cannot change while a broker runs. Unknown broker keys are rejected;
//!   Apache Kafka stores them for plugins.
//! - TLS and SASL settings that a listener cannot load are rejected; see [`listeners`].
//! - With `validate_only`, the broker also connects to the source of each changed mirror; see [`mirrors`].
//! - `mirror.name` can be deleted only if no replica needs the mirror keys; see [`detach`].
//! - Broker logger resources change only the node that receives the request; see [`loggers`].
//! - The response is sent when the change is in this broker's metadata image and is applied to its logs.

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::config::{Properties, broker, unsupported};
use milena_core::controller::{IncrementalAlterConfigs, Rejection, altered_values};
use milena_core::metadata::ResourceType;
use milena_protocol::ErrorCode;
use milena_protocol::messages::incremental_alter_configs::{
    AlterConfigsResourceResponse, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};

use crate::api::forward::forward;
use crate::broker::Broker;
use crate::request::RequestContext;

pub(super) mod detach;
pub(super) mod listeners;
mod loggers;
mod mirrors;

/// The operation that sets a value.
const SET: i8 = 0;
/// The operation that removes a value.
const DELETE: i8 = 1;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let mirror_changes = mirrors::changes(context, &request);
    let mut response = alter(broker, context, request).await;
    mirrors::probe(broker, &mirror_changes, &mut response).await;
    response
}

async fn alter(
    broker: &Arc<Broker>,
    context: &RequestContext,
    mut request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let (levels, stored): (Vec<_>, Vec<_>) = std::mem::take(&mut request.resources)
        .into_iter()
        .partition(|resource| resource.resource_type == ResourceType::BrokerLogger as i8);
    let mut responses = loggers::alter_all(broker.node_id, &levels, request.validate_only);
    if stored.is_empty() {
        return IncrementalAlterConfigsResponse { responses, ..Default::default() };
    }
    let attached = detach::rejections(broker, context, &stored).await;
    let mut resources = Vec::with_capacity(stored.len());
    for resource in stored {
        let set = resource.configs.iter().filter(|config| config.config_operation == SET);
        let set = set.filter_map(|config| Some((&*config.name, &**config.value.as_ref()?)));
        let (kind, name) = (resource.resource_type, &resource.resource_name);
        let rejection = precheck(broker, context, kind, name, set).or_else(|| {
            let keys = resource.configs.iter().map(|config| &config.name);
            listeners::check(broker, kind, name, keys, |id, before| {
                altered_values(id, before, &resource.configs).ok()
            })
        });
        match rejection.or_else(|| attached.get(name).filter(|_| kind == ResourceType::Topic as i8).cloned())
        {
            None => resources.push(resource),
            Some(rejection) => {
                responses.push(response(resource.resource_type, resource.resource_name, Some(rejection)));
            }
        }
    }
    let request = IncrementalAlterConfigsRequest { resources, ..request };
    if let Some(reply) = forward(broker, context, &request).await {
        responses.extend(reply.responses);
        return IncrementalAlterConfigsResponse { responses, ..reply };
    }
    let IncrementalAlterConfigsRequest { resources, validate_only } = request;
    let names: Vec<_> = resources.iter().map(|r| (r.resource_type, r.resource_name.clone())).collect();
    let altered = broker.quorum.submit(IncrementalAlterConfigs { resources, validate_only }).await;
    let results = altered.unwrap_or_else(|rejection| {
        names.into_iter().map(|(kind, name)| (kind, name, Err(rejection.clone()))).collect()
    });
    responses.extend(results.into_iter().map(|(kind, name, result)| response(kind, name, result.err())));
    IncrementalAlterConfigsResponse { responses, ..Default::default() }
}

/// Runs the broker's checks before it forwards a request. Rejects configs of another broker, references to config
/// providers, unsupported listener settings, and thread pool sizes that change too much.
pub(super) fn precheck<'a>(
    broker: &Broker,
    context: &RequestContext,
    resource_type: i8,
    name: &str,
    mut set: impl Iterator<Item = (&'a str, &'a str)>,
) -> Option<Rejection> {
    if context.listener.is_controller {
        // The forwarding broker has already run these checks.
        return None;
    }
    let properties = broker.live.current();
    let check = |(name, value): (&str, &str)| {
        // A dynamic `config.providers` hides the static list, so check both.
        let checked = broker.config.properties.check_no_reference(name, value);
        if let Err(error) = checked.and(properties.check_no_reference(name, value)) {
            return Some(error);
        }
        // The controller reports unknown keys, invalid values and security keys without a listener.
        let mut alone = Properties::default();
        if broker::listener_key(name).is_some()
            && alone.set(name, value).is_ok()
            && let Err(error) = unsupported::check(&alone)
        {
            return Some(error);
        }
        let key = broker::key(name).filter(|key| broker::is_pool(key))?;
        let (current, next) = (properties.integer(key)?, value.trim().parse().ok()?);
        broker::check_resize(key, current, next).err()
    };
    let mut check_all =
        || set.find_map(check).map(|error| Rejection::new(ErrorCode::InvalidRequest, error.0));
    reject_other_broker(broker, resource_type, name)
        .or_else(|| if resource_type == ResourceType::Broker as i8 { check_all() } else { None })
}

/// Rejects a resource that belongs to another broker. Clients must send a broker's configs to that broker.
fn reject_other_broker(broker: &Broker, resource_type: i8, name: &str) -> Option<Rejection> {
    let is_broker = [ResourceType::Broker, ResourceType::BrokerLogger]
        .into_iter()
        .any(|kind| kind as i8 == resource_type);
    let is_other = is_broker && name.parse::<i32>().is_ok_and(|id| id != broker.node_id.0);
    let expected = broker.node_id;
    is_other.then(|| {
        let message =
            format!("Unexpected broker id, expected {expected} or empty string, but received {name}");
        Rejection::new(ErrorCode::InvalidRequest, message)
    })
}

fn response(
    resource_type: i8,
    resource_name: ByteString,
    rejection: Option<Rejection>,
) -> AlterConfigsResourceResponse {
    AlterConfigsResourceResponse {
        error_code: rejection.as_ref().map_or(0, |rejection| rejection.code.code()),
        error_message: rejection.map(Rejection::text),
        resource_type,
        resource_name,
    }
}
