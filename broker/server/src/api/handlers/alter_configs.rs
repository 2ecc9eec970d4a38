//! AlterConfigs (key 33, versions 0-2): replaces all configs of a resource. Omitted configs are reset to their defaults.
//!
//! - Resources are topics, brokers (an empty name means all brokers), groups and client metrics subscriptions. Each resource is
//!   changed atomically and independently of the others. A duplicate resource or key gets INVALID_REQUEST.
//! - A value must not be null. To remove a key, omit it.
//! - Mirror keys stay unchanged, even if they are omitted.
//! - Values are validated as in IncrementalAlterConfigs (KIP-339), which replaces this API.
//! - The response is sent when the change is in this broker's metadata image and is applied to its logs.
//!
//! Deliberate difference: Apache Kafka never responds to a request with a duplicate resource, because
//! `AlterConfigsResponse.errors` fails on the duplicate.

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::controller::{AlterConfigs, Rejection};
use milena_protocol::messages::alter_configs::{
    AlterConfigsRequest, AlterConfigsResourceResponse, AlterConfigsResponse,
};

use super::incremental_alter_configs::{listeners, precheck};
use crate::api::forward::forward;
use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    mut request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let mut responses = Vec::with_capacity(request.resources.len());
    let mut resources = Vec::with_capacity(request.resources.len());
    for resource in std::mem::take(&mut request.resources) {
        let set = resource.configs.iter();
        let set = set.filter_map(|config| Some((&*config.name, &**config.value.as_ref()?)));
        let (kind, name) = (resource.resource_type, &resource.resource_name);
        let rejection = precheck(broker, context, kind, name, set).or_else(|| {
            let keys = resource.configs.iter().map(|config| &config.name);
            let values =
                resource.configs.iter().map(|config| Some((config.name.clone(), config.value.clone()?)));
            listeners::check(broker, kind, name, keys, |_, _| values.collect())
        });
        match rejection {
            None => resources.push(resource),
            Some(rejection) => {
                responses.push(response(resource.resource_type, resource.resource_name, Some(rejection)));
            }
        }
    }
    let request = AlterConfigsRequest { resources, ..request };
    if let Some(forwarded) = forward(broker, context, &request).await {
        responses.extend(forwarded.responses);
        return AlterConfigsResponse { responses, ..forwarded };
    }
    let AlterConfigsRequest { resources, validate_only } = request;
    let names: Vec<_> = resources.iter().map(|r| (r.resource_type, r.resource_name.clone())).collect();
    let altered = broker.quorum.submit(AlterConfigs { resources, validate_only }).await;
    let results = altered.unwrap_or_else(|rejection| {
        names.into_iter().map(|(kind, name)| (kind, name, Err(rejection.clone()))).collect()
    });
    responses.extend(results.into_iter().map(|(kind, name, result)| response(kind, name, result.err())));
    AlterConfigsResponse { responses, ..Default::default() }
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
