//! Executes the steps of a scaling plan, and changes of feature levels, through the Kafka admin API.

use std::collections::BTreeMap;

use milena_client::admin::{ConfigChange, ConfigResource, PerItem};
use milena_client::{Admin, ClientError, Refused};
use milena_protocol::ErrorCode;
use milena_protocol::messages::update_features::{FeatureUpdateKey, UpdateFeaturesRequest};

use crate::cluster::approve::ApprovedSpec;
use crate::cluster::observe::balance;
use crate::cluster::plan::features::FeaturePlan;
use crate::cluster::plan::scale_up::Step;
use crate::cluster::template::config::MIN_IN_SYNC_KEY;
use crate::conditions::Health;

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
        Step::Move(request) => {
            let (drain, spare, factors) = (&request.drain, &request.spare, &request.factors);
            tracing::info!(cluster = %cluster.key, ?drain, ?spare, ?factors, "changing the controller's settings for moves");
            balance::send(admin, request).await.map(drop)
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

fn first_rejection<K>(outcomes: PerItem<K, ()>) -> Result<(), ClientError> {
    outcomes.into_values().collect::<Result<(), Refused>>().map_err(ClientError::from)
}
