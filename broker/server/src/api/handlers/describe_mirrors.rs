//! DescribeMirrors (key 20000, version 0): returns the settings and the progress of mirrors. Apache Kafka does not have this API.
//!
//! - A name that is not a mirror is omitted from the response.
//! - With `topic_to_detach`, the broker only checks that its replicas of that topic need no mirror keys.
//! - With `local_only`, the response has only the partitions that this broker leads, and its sync status.
//! - Otherwise the broker asks all brokers and lists every partition. If a leader does not respond, its partitions have an error.

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::mirror::mirror_names;
use milena_core::mirror::sync::cluster_values;
use milena_protocol::messages::describe_mirrors::{DescribeMirrorsRequest, DescribeMirrorsResponse};

use crate::broker::Broker;
use crate::mirror::sync::reports;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: DescribeMirrorsRequest,
) -> DescribeMirrorsResponse {
    if let Some(topic) = &request.topic_to_detach {
        return super::incremental_alter_configs::detach::respond(broker, topic).await;
    }
    let mut names: Vec<ByteString> =
        mirror_names(&cluster_values(&broker.image())).into_iter().map(Into::into).collect();
    names.retain(|name| request.names.as_ref().is_none_or(|wanted| wanted.contains(name)));
    let context = broker.mirror_context();
    if request.local_only || names.is_empty() {
        return DescribeMirrorsResponse { mirrors: reports::local(&context, &names), ..Default::default() };
    }
    DescribeMirrorsResponse { mirrors: reports::merged(&context, &names).await, ..Default::default() }
}
