//! The internal topics of the coordinators. Each topic is created when one of its coordinators is first looked up.

use std::sync::Arc;

use bytestring::ByteString;
use milena_protocol::{ErrorCode, PartitionIndex};

use crate::api::auto_create;
use crate::api::handlers::create_topics::{self, Creator};
use crate::broker::Broker;
use crate::coordinator::{Coordinators, Kind};
use crate::request::RequestContext;

/// Returns the partition that `key` belongs to. Creates the topic if it does not exist.
pub(super) async fn partition_for<K: Kind>(
    broker: &Arc<Broker>,
    context: &RequestContext,
    key: &str,
    coordinators: &Coordinators<K>,
) -> Result<PartitionIndex, ErrorCode> {
    if let Some(partition) = Coordinators::<K>::partition_of(&broker.image(), key) {
        return Ok(partition);
    }
    let _guard = coordinators.creation().await;
    if broker.image().topic(K::TOPIC).is_none() {
        create(broker, context, K::TOPIC).await?;
    }
    Coordinators::<K>::partition_of(&broker.image(), key).ok_or(ErrorCode::CoordinatorNotAvailable)
}

/// Creates the topic and waits until it is in this broker's metadata image. A failure is logged and returned as a retriable
/// error.
async fn create(broker: &Arc<Broker>, context: &RequestContext, name: &'static str) -> Result<(), ErrorCode> {
    let topic = auto_create::topic_definition(
        &broker.config.properties,
        &broker.image(),
        ByteString::from_static(name),
    );
    for result in create_topics::create_on_controller(broker, context, vec![topic], Creator::Node).await {
        match ErrorCode::from(result.error_code) {
            ErrorCode::None => tracing::info!(name, "created coordinator topic"),
            ErrorCode::TopicAlreadyExists => {}
            code => {
                let message = result.error_message.unwrap_or_default();
                tracing::warn!(name, %code, %message, "cannot create coordinator topic");
                return Err(ErrorCode::CoordinatorNotAvailable);
            }
        }
    }
    Ok(())
}
