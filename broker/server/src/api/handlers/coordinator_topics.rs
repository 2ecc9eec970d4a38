//! The topics of coordinators, which come into being when the first key is looked up.

use std::sync::Arc;

use bytestring::ByteString;
use milena_protocol::{ErrorCode, PartitionIndex};

use crate::api::auto_create;
use crate::api::handlers::create_topics::{self, Creator};
use crate::broker::Broker;
use crate::coordinator::{Coordinators, Kind};
use crate::request::RequestContext;
use crate::runtime::task;

/// The partition that `key` belongs to. Creates the topic if this is the first key of all.
pub(super) async fn partition_for<K: Kind>(
    broker: &Arc<Broker>,
    context: &RequestContext,
    key: &str,
    of: impl Fn(&Broker) -> &Coordinators<K> + Send + 'static,
) -> Result<PartitionIndex, ErrorCode> {
    if let Some(partition) = Coordinators::<K>::partition_of(&broker.image(), key) {
        return Ok(partition);
    }
    // In a task of its own: a request that waits behind others of its connection must not keep the lock.
    let (creator, context) = (broker.clone(), context.clone());
    let created = task::spawn(async move {
        let _only = of(&creator).creation().await;
        let is_missing = creator.image().topic(K::TOPIC).is_none();
        if is_missing { create(&creator, &context, K::TOPIC).await } else { Ok(()) }
    });
    created.await.unwrap_or(Err(ErrorCode::CoordinatorNotAvailable))?;
    Coordinators::<K>::partition_of(&broker.image(), key).ok_or(ErrorCode::CoordinatorNotAvailable)
}

/// Resolves when this broker's image has the topic. A failure is logged; clients are told to come back.
async fn create(broker: &Arc<Broker>, context: &RequestContext, name: &'static str) -> Result<(), ErrorCode> {
    let topic = auto_create::automatic(&broker.config.properties, ByteString::from_static(name));
    for result in create_topics::ask(broker, context, vec![topic], Creator::Node).await {
        match ErrorCode::from(result.error_code) {
            ErrorCode::None => tracing::info!(name, "topic of coordinators created"),
            ErrorCode::TopicAlreadyExists => {}
            code => {
                let message = result.error_message.unwrap_or_default();
                tracing::warn!(name, %code, %message, "create the topic of coordinators");
                return Err(ErrorCode::CoordinatorNotAvailable);
            }
        }
    }
    Ok(())
}
