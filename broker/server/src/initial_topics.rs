//! Creates the topics of `create.topics` once the broker serves.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_client::admin::NewTopic;
use milena_client::patiently;
use milena_protocol::ErrorCode;

use crate::config::{Config, FirstTopic};
use crate::rpc::local_client;

/// How long other brokers may take to come, if a topic has replicas there.
const PATIENCE: Duration = Duration::from_secs(60);

/// Creates every topic that is not there. What fails is logged.
pub(crate) async fn create(config: &Config) {
    let Some(admin) = local_client::admin(config) else { return };
    for topic in &config.create_topics {
        let new = [new_topic(topic)];
        let created = patiently(PATIENCE, async || {
            let mut results = admin.create_topics(&new, false).await?;
            match results.remove(&topic.name) {
                Some(Err(refused)) if refused.code == ErrorCode::TopicAlreadyExists => Ok(false),
                // Others may still be starting.
                Some(Err(mut refused)) if refused.code == ErrorCode::InvalidReplicationFactor => {
                    refused.code = ErrorCode::LeaderNotAvailable;
                    Err(refused.into())
                }
                Some(Err(refused)) => Err(refused.into()),
                _ => Ok(true),
            }
        });
        match created.await {
            Ok(true) => tracing::info!(name = topic.name, "topic of create.topics created"),
            Ok(false) => {}
            Err(error) => tracing::error!(name = topic.name, %error, "create a topic of create.topics"),
        }
    }
}

fn new_topic(topic: &FirstTopic) -> NewTopic {
    let policy = topic.cleanup_policy.iter().map(|policy| ("cleanup.policy".to_owned(), policy.clone()));
    NewTopic {
        name: topic.name.clone(),
        partitions: Some(topic.partitions),
        replication_factor: Some(topic.replicas),
        configs: BTreeMap::from_iter(policy),
    }
}
