//! Rejects the deletion of `mirror.name` until every replica has confirmed that it needs no mirror keys.
//!
//! The deletion removes `mirror.end.PARTITION`. A replica that then restored a producer of the source could acknowledge a local
//! batch as a duplicate. A confirmation stays valid, because a replica gets batches only from the other replicas and clients.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use milena_client::ClientError;
use milena_core::controller::Rejection;
use milena_core::metadata::{ConfigResource, ResourceType};
use milena_core::mirror::keys;
use milena_protocol::messages::describe_mirrors::{DescribeMirrorsRequest, DescribeMirrorsResponse};
use milena_protocol::messages::incremental_alter_configs::AlterConfigsResource;
use milena_protocol::{ErrorCode, NodeId, PartitionIndex};
use tokio::time::timeout;

use super::DELETE;
use crate::broker::Broker;
use crate::mirror::log::MirroredLog;
use crate::request::RequestContext;

/// The time limit for the confirmation of one broker.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
enum DetachError {
    #[error("a controller cannot check the replicas; send the request to a broker")]
    OnController,
    #[error("broker {0} did not respond")]
    Timeout(NodeId),
    #[error("broker {node}: {cause}")]
    OnBroker { node: NodeId, cause: Box<DetachError> },
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The message of another broker.
    #[error("{0}")]
    Rejected(ByteString),
    #[error("the topic is unknown")]
    UnknownTopic,
    #[error("the topic is not promoted")]
    NotPromoted,
    #[error("cannot read partition {index}: {}", code.name())]
    Unreadable { index: PartitionIndex, code: ErrorCode },
    #[error(
        "partition {0} may still have copied records or their producer state, so a new batch could be dropped as \
         a duplicate; wait until retention has deleted its oldest segments, and write one record first if it is empty"
    )]
    NeedsKeys(PartitionIndex),
}

/// Returns the topics that must keep `mirror.name`. It waits only if the request deletes that key.
pub(super) async fn rejections(
    broker: &Arc<Broker>,
    context: &RequestContext,
    resources: &[AlterConfigsResource],
) -> BTreeMap<ByteString, Rejection> {
    let mut rejections = BTreeMap::new();
    if context.session.is_forwarded() {
        return rejections;
    }
    for topic in detached_topics(broker, resources) {
        let checked = if context.listener.is_controller {
            Err(DetachError::OnController)
        } else {
            check_brokers(broker.clone(), topic.clone()).await
        };
        if let Err(cause) = checked {
            let message = format!("Cannot delete mirror.name of topic {topic}: {cause}.");
            rejections.insert(topic, Rejection::new(ErrorCode::PolicyViolation, message));
        }
    }
    rejections
}

/// Responds to another broker's `topic_to_detach`.
pub(crate) async fn respond(broker: &Broker, topic: &str) -> DescribeMirrorsResponse {
    match check_replicas(broker, topic).await {
        Ok(()) => DescribeMirrorsResponse::default(),
        Err(cause) => DescribeMirrorsResponse {
            error_code: ErrorCode::PolicyViolation.code(),
            error_message: Some(cause.to_string().into()),
            ..Default::default()
        },
    }
}

fn detached_topics(broker: &Broker, resources: &[AlterConfigsResource]) -> BTreeSet<ByteString> {
    let image = broker.image();
    let is_mirrored = |name: &ByteString| {
        let values = image.config(&ConfigResource::new(ResourceType::Topic, name.clone()));
        values.is_some_and(|values| values.contains_key(keys::NAME))
    };
    let deleting = resources.iter().filter(|resource| {
        resource.resource_type == ResourceType::Topic as i8
            && resource.configs.iter().any(|it| it.name == keys::NAME && it.config_operation == DELETE)
    });
    deleting.map(|resource| resource.resource_name.clone()).filter(is_mirrored).collect()
}

async fn check_brokers(broker: Arc<Broker>, topic: ByteString) -> Result<(), DetachError> {
    let replicas = replicas_by_broker(&broker, &topic)?;
    for node in replicas.into_keys() {
        let checked = timeout(CHECK_TIMEOUT, check_broker(&broker, node, &topic)).await;
        checked
            .map_err(|_| DetachError::Timeout(node))?
            .map_err(|cause| DetachError::OnBroker { node, cause: Box::new(cause) })?;
    }
    Ok(())
}

async fn check_broker(broker: &Broker, node: NodeId, topic: &ByteString) -> Result<(), DetachError> {
    if node == broker.node_id {
        return check_replicas(broker, topic).await;
    }
    let request = DescribeMirrorsRequest { topic_to_detach: Some(topic.clone()), ..Default::default() };
    let response = broker.channel.send(node, &request).await?;
    match ErrorCode::from(response.error_code) {
        ErrorCode::None => Ok(()),
        code => Err(DetachError::Rejected(response.error_message.unwrap_or_else(|| code.name().into()))),
    }
}

async fn check_replicas(broker: &Broker, topic: &str) -> Result<(), DetachError> {
    let indexes = replicas_by_broker(broker, topic)?.remove(&broker.node_id).unwrap_or_default();
    for index in indexes {
        let unreadable = |code| DetachError::Unreadable { index, code };
        let partition = broker.partitions.by_name(topic, index).map_err(unreadable)?;
        if partition.is_read_only() {
            return Err(DetachError::NotPromoted);
        }
        if MirroredLog(&partition).needs_keys().await.map_err(unreadable)? {
            return Err(DetachError::NeedsKeys(index));
        }
    }
    Ok(())
}

fn replicas_by_broker(
    broker: &Broker,
    topic: &str,
) -> Result<BTreeMap<NodeId, Vec<PartitionIndex>>, DetachError> {
    let image = broker.image();
    let mut replicas = BTreeMap::<NodeId, Vec<PartitionIndex>>::new();
    for (index, partition) in image.topic(topic).ok_or(DetachError::UnknownTopic)?.partitions() {
        partition.replicas.iter().for_each(|node| replicas.entry(*node).or_default().push(index));
    }
    Ok(replicas)
}
