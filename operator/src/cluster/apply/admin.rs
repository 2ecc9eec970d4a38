//! Executes the steps of a scaling plan, and changes of feature levels, through the Kafka admin API.

use std::collections::{BTreeMap, BTreeSet};

use milena_client::admin::{ConfigChange, ConfigResource, PerItem};
use milena_client::{Admin, ClientError, Refused};
use milena_protocol::messages::update_features::{FeatureUpdateKey, UpdateFeaturesRequest};
use milena_protocol::{ErrorCode, NodeId};

use crate::cluster::approve::ApprovedSpec;
use crate::cluster::observe::kafka::{ALL_REPLICAS, THROTTLED_KEYS};
use crate::cluster::plan::features::FeaturePlan;
use crate::cluster::plan::scale_up::Step;
use crate::cluster::template::config::MIN_IN_SYNC_KEY;
use crate::conditions::Health;

/// The config key that lists the log directories that accept no new partitions.
const CORDONED_KEY: &str = "cordoned.log.dirs";

/// The config keys that limit a broker's reassignment traffic, in bytes per second.
const RATE_KEYS: [&str; 2] = ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];

const UPDATE_FEATURES_TIMEOUT_MS: i32 = 10_000;
/// The `upgrade_type` that forbids a downgrade.
const UPGRADE: i8 = 1;

/// Executes `step`. Returns the error message if it fails; the next reconcile then plans again.
pub(crate) async fn execute(
    admin: &Admin,
    cluster: &ApprovedSpec,
    cluster_id: &str,
    step: Option<&Step>,
) -> Option<String> {
    let step = step?;
    let outcome = match step {
        Step::AddVoter(voter) => {
            tracing::info!(cluster = %cluster.key, node = %voter.id, "adding voter");
            admin.add_raft_voter(cluster_id, voter).await
        }
        Step::RemoveVoter { id, directory } => {
            tracing::info!(cluster = %cluster.key, node = %id, %directory, "removing voter");
            admin.remove_raft_voter(cluster_id, (*id, *directory)).await
        }
        Step::SetMinInSync(count) => {
            tracing::info!(cluster = %cluster.key, count, "setting min.insync.replicas on all brokers");
            let change = BTreeMap::from([(MIN_IN_SYNC_KEY.to_owned(), ConfigChange::Set(count.to_string()))]);
            let outcomes =
                admin.incremental_alter_configs(&[(ConfigResource::all_brokers(), change)], false).await;
            outcomes.and_then(first_rejection)
        }
        Step::Unregister(id) => {
            tracing::info!(cluster = %cluster.key, broker = %id, "unregistering removed broker");
            admin.unregister_broker(*id).await
        }
        Step::Cordon { brokers, on } => {
            tracing::info!(cluster = %cluster.key, ?brokers, on, "changing the cordon state of brokers");
            cordon(admin, brokers, *on).await
        }
        Step::Unthrottle(topics) => {
            tracing::info!(cluster = %cluster.key, ?topics, "removing replication throttles");
            set_throttled(admin, topics.iter().map(String::as_str), &ConfigChange::Delete).await
        }
        Step::Move(assignments) => {
            tracing::info!(cluster = %cluster.key, partitions = assignments.len(), "reassigning partitions");
            let topics: BTreeSet<_> = assignments.keys().map(|(topic, _)| topic.as_str()).collect();
            match throttle(admin, cluster.move_rate, topics.into_iter()).await {
                Ok(()) => admin.alter_reassignments(assignments).await.and_then(first_rejection),
                failed => failed,
            }
        }
    };
    let error = outcome.err()?;
    tracing::warn!(cluster = %cluster.key, %error, "scaling step failed");
    Some(error.to_string())
}

/// Executes `plan`, and adds the result to `health`.
pub(crate) async fn raise_features(admin: &Admin, plan: &FeaturePlan, health: Health) -> Health {
    let problem = match plan {
        FeaturePlan::Done => return health,
        FeaturePlan::Blocked(problem) => problem.clone(),
        FeaturePlan::Raise(levels) => match update_features(admin, levels.clone()).await {
            Ok(()) => return Health::progressing("Applying", "raising the feature levels"),
            Err(error) => error.to_string(),
        },
    };
    health.with_warning("MetadataVersionNotApplied", format!("metadataVersion: {problem}"))
}

async fn update_features(admin: &Admin, levels: Vec<(String, i16)>) -> Result<(), ClientError> {
    tracing::info!(?levels, "raising feature levels");
    let update = |(name, max_version_level): (String, i16)| FeatureUpdateKey {
        feature: name.into(),
        max_version_level,
        allow_downgrade: false,
        upgrade_type: UPGRADE,
    };
    let feature_updates = levels.into_iter().map(update).collect();
    let request = UpdateFeaturesRequest {
        timeout_ms: UPDATE_FEATURES_TIMEOUT_MS,
        feature_updates,
        validate_only: false,
    };
    let response = admin.connection().await?.send(&request).await?;
    match ErrorCode::from(response.error_code) {
        ErrorCode::None => Ok(()),
        code => Err(Refused { code, message: response.error_message.map(|it| it.to_string()) }.into()),
    }
}

/// Sets the replication throttle for these topics before their reassignments start.
async fn throttle(
    admin: &Admin,
    rate: Option<i64>,
    topics: impl Iterator<Item = &str>,
) -> Result<(), ClientError> {
    let Some(rate) = rate else { return Ok(()) };
    let rates = RATE_KEYS.map(|key| (key.to_owned(), ConfigChange::Set(rate.to_string())));
    let changes = [(ConfigResource::all_brokers(), BTreeMap::from(rates))];
    admin.incremental_alter_configs(&changes, false).await.and_then(first_rejection)?;
    set_throttled(admin, topics, &ConfigChange::Set(ALL_REPLICAS.to_owned())).await
}

async fn set_throttled(
    admin: &Admin,
    topics: impl Iterator<Item = &str>,
    change: &ConfigChange,
) -> Result<(), ClientError> {
    let keys = BTreeMap::from(THROTTLED_KEYS.map(|key| (key.to_owned(), change.clone())));
    let changes: Vec<_> = topics.map(|topic| (ConfigResource::topic(topic), keys.clone())).collect();
    admin.incremental_alter_configs(&changes, false).await.and_then(first_rejection)
}

fn first_rejection<K>(outcomes: PerItem<K, ()>) -> Result<(), ClientError> {
    outcomes.into_values().collect::<Result<(), Refused>>().map_err(ClientError::from)
}

/// Cordons the brokers so that they receive no new partitions, or uncordons them if `on` is false.
async fn cordon(admin: &Admin, brokers: &[NodeId], on: bool) -> Result<(), ClientError> {
    let change = if on { ConfigChange::Set("*".to_owned()) } else { ConfigChange::Delete };
    let change = BTreeMap::from([(CORDONED_KEY.to_owned(), change)]);
    let changes: Vec<_> = brokers.iter().map(|id| (ConfigResource::broker(*id), change.clone())).collect();
    admin.incremental_alter_configs(&changes, false).await.and_then(first_rejection)
}
