//! ListConfigResources (key 74, versions 0-1): lists the resources that have or can have configs.
//!
//! - Topics and live brokers are always listed. Client metrics subscriptions and groups are listed only while they have a config
//!   set.
//! - An empty type list selects all types. If the request lists a type that its API version does not support, the whole request
//!   fails with UNSUPPORTED_VERSION.
//! - A broker counts as live if it is unfenced and has the listener on which the request arrived.
//!
//! Version 0 is ListClientMetricsResources (KIP-714), which supports only client metrics subscriptions. Version 1 adds the other
//! types (KIP-1142).

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::metadata::{MetadataImage, ResourceType};
use milena_protocol::ErrorCode;
use milena_protocol::messages::list_config_resources::{
    ConfigResource, ListConfigResourcesRequest, ListConfigResourcesResponse,
};

use crate::broker::Broker;
use crate::request::RequestContext;

/// The resource types of version 1, in response order.
const ALL: [ResourceType; 5] = [
    ResourceType::Group,
    ResourceType::ClientMetrics,
    ResourceType::BrokerLogger,
    ResourceType::Broker,
    ResourceType::Topic,
];

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    let served = if context.version == 0 { &[ResourceType::ClientMetrics][..] } else { &ALL };
    let requested = request.resource_types;
    if requested.iter().any(|code| served.iter().all(|kind| *kind as i8 != *code)) {
        let error_code = ErrorCode::UnsupportedVersion.code();
        return ListConfigResourcesResponse { error_code, ..Default::default() };
    }
    let image = broker.image();
    let kinds = served.iter().filter(|kind| requested.is_empty() || requested.contains(&(**kind as i8)));
    let config_resources = kinds.flat_map(|kind| {
        let resource = |resource_name| ConfigResource { resource_name, resource_type: *kind as i8 };
        names(&image, *kind, &context.listener.name).into_iter().map(resource)
    });
    ListConfigResourcesResponse { config_resources: config_resources.collect(), ..Default::default() }
}

fn names(image: &MetadataImage, kind: ResourceType, listener: &str) -> Vec<ByteString> {
    match kind {
        ResourceType::Topic => image.topics().map(|topic| topic.name.clone()).collect(),
        ResourceType::Broker | ResourceType::BrokerLogger => {
            let brokers = image.brokers();
            let live = brokers.filter(|broker| !broker.fenced && broker.endpoint(listener).is_some());
            live.map(|broker| broker.id.to_string().into()).collect()
        }
        ResourceType::ClientMetrics | ResourceType::Group => {
            let set = image.configs().map(|(resource, _)| resource);
            set.filter(|resource| resource.resource_type == kind)
                .map(|resource| resource.name.clone())
                .collect()
        }
    }
}
