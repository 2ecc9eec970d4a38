//! Creates the topics listed in `create.topics` after the broker has started.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_client::admin::NewTopic;
use milena_client::patiently;
use milena_protocol::ErrorCode;

use crate::config::{Config, InitialTopic};
use crate::rpc::local_client;

/// How long to wait for the other brokers that a topic's replication factor requires.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Creates every topic that does not exist. Failures are logged.
pub(crate) async fn create(config: &Config) {
    let Some(admin) = local_client::admin(config) else { return };
    for topic in &config.create_topics {
        let new = [new_topic(topic)];
        let created = patiently(TIMEOUT, async || {
            let mut results = admin.create_topics(&new, false).await?;
            match results.remove(&topic.name) {
                Some(Err(rejection)) if rejection.code == ErrorCode::TopicAlreadyExists => Ok(false),
                // There are too few brokers, but more may still be starting. Convert the error to a retriable error.
                Some(Err(mut rejection)) if rejection.code == ErrorCode::InvalidReplicationFactor => {
                    rejection.code = ErrorCode::LeaderNotAvailable;
                    Err(rejection.into())
                }
                Some(Err(rejection)) => Err(rejection.into()),
                _ => Ok(true),
            }
        });
        match created.await {
            Ok(true) => tracing::info!(name = topic.name, "created topic listed in create.topics"),
            Ok(false) => {}
            Err(error) => {
                tracing::error!(name = topic.name, %error, "cannot create topic listed in create.topics")
            }
        }
    }
}

fn new_topic(topic: &InitialTopic) -> NewTopic {
    let policy = topic.cleanup_policy.iter().map(|policy| ("cleanup.policy".to_owned(), policy.clone()));
    NewTopic {
        name: topic.name.clone(),
        partitions: Some(topic.partitions),
        replication_factor: Some(topic.replicas),
        configs: BTreeMap::from_iter(policy),
    }
}
