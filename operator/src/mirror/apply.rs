//! Executes the planned action for a mirror. Credentials go from the Secrets to the [`files`] of the brokers.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Secret;
use kube::{Api, ResourceExt};
use milena_client::admin::{ConfigChange, ConfigResource};
use milena_client::{Admin, ClientError};
use milena_core::config::mirror::cluster::SOURCE_CONFIG;
use milena_core::mirror::keys;
use milena_protocol::ErrorCode;

use super::plan::{Action, CLOSED_PATTERN};
use super::validate::{Rejection, ValidatedMirror};
use super::{files, secret};
use crate::conditions::Health;
use crate::crd::KafkaMirror;
use crate::error::ReconcileError;
use crate::finalizer;
use crate::names::ClusterKey;
use crate::operator::Operator;
use crate::report::error_message;

/// After this time the brokers end a promotion that still waits, and the operator starts it again.
const PROMOTE_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) enum ApplyError {
    /// The action was not executed, for a reason that belongs in the status.
    Blocked(Health),
    Aborted(ReconcileError),
}

impl ApplyError {
    pub(super) fn into_health(self) -> Result<Health, ReconcileError> {
        match self {
            Self::Blocked(health) => Ok(health),
            Self::Aborted(error) => Err(error),
        }
    }
}

impl From<ClientError> for ApplyError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Refused(error) => Self::Blocked(Health::failing("ChangeFailed", error.to_string())),
            error => Self::Aborted(error.into()),
        }
    }
}

impl From<Rejection> for ApplyError {
    fn from(rejection: Rejection) -> Self {
        Self::Blocked(rejection.health())
    }
}

pub(super) async fn apply(
    operator: &Operator,
    admin: &Admin,
    mirror: &KafkaMirror,
    action: &Action,
) -> Result<(), ApplyError> {
    match action {
        Action::Configure(desired) => configure(operator, admin, mirror, desired).await?,
        Action::Promote(topics) => {
            admin
                .promote_topics_with(
                    &names(topics),
                    PROMOTE_TIMEOUT,
                    mirror.spec.accept_differences == Some(true),
                )
                .await?
        }
        Action::CancelPromotion(topics) => admin.cancel_promotion(&names(topics)).await?,
        Action::FailOver(topics) => admin.fail_over_topics(&names(topics)).await?,
        Action::Close => close(admin, &mirror.name_any()).await?,
        Action::Delete => admin.delete_mirror(&mirror.name_any()).await?,
    }
    Ok(())
}

fn names(topics: &[String]) -> Vec<&str> {
    topics.iter().map(String::as_str).collect()
}

/// Removes the credentials of deleted resources. A mirror that outlives its resource keeps its file.
pub(super) async fn remove_orphans(
    operator: &Operator,
    admin: &Admin,
    key: &ClusterKey,
) -> Result<(), ApplyError> {
    let in_use = files_in_use(admin).await?;
    files::store(operator, key, None, None, &in_use).await
}

async fn files_in_use(admin: &Admin) -> Result<files::InUse, ClientError> {
    let (resources, mut in_use) = ([ConfigResource::all_brokers()], BTreeMap::new());
    for entries in admin.describe_configs(&resources).await?.into_values() {
        for (key, entry) in entries? {
            let mirror = keys::split(&key).filter(|(_, setting)| *setting == SOURCE_CONFIG.name);
            in_use.extend(mirror.map(|(mirror, _)| mirror.to_owned()).zip(entry.value));
        }
    }
    Ok(in_use)
}

/// Keeps the other settings, so it needs neither the source nor the Secrets.
async fn close(admin: &Admin, name: &str) -> Result<(), ClientError> {
    let set = |key: &str, value: &str| (keys::setting(name, key), ConfigChange::Set(value.to_owned()));
    let values = BTreeMap::from([set("topics", CLOSED_PATTERN), set("acls", "false")]);
    let changes = [(ConfigResource::all_brokers(), values)];
    for result in admin.incremental_alter_configs(&changes, false).await?.into_values() {
        result?;
    }
    Ok(())
}

/// Stores the settings only if a broker can connect with them, so that a wrong Secret cannot stop a working mirror.
async fn configure(
    operator: &Operator,
    admin: &Admin,
    mirror: &KafkaMirror,
    desired: &ValidatedMirror,
) -> Result<(), ApplyError> {
    let (name, source) = (mirror.name_any(), &mirror.spec.source);
    let api: Api<Secret> = Api::namespaced(operator.client.clone(), &mirror.namespace().unwrap_or_default());
    let credentials = read(&api, source.secret_name.as_deref()).await?;
    let ca = read(&api, source.ca_secret_name.as_deref()).await?;
    let client = secret::client_settings(credentials.as_ref(), ca.as_ref())?;
    let (settings, file) = files::split(&name, desired, client);
    let (key, mut in_use) = (mirror.cluster(), files_in_use(admin).await?);
    files::store(operator, &key, Some(name.as_str()), file.as_ref(), &in_use).await?;
    match admin.check_mirror(&name, &settings).await {
        Err(ClientError::Refused(error)) if error.code == ErrorCode::ResourceNotFound => {
            let message = "waiting until the brokers have the credentials; the first ones need a rolling restart of the cluster";
            return Err(ApplyError::Blocked(Health::progressing("MirrorStarting", message)));
        }
        Err(ClientError::Refused(error)) if error.code == ErrorCode::InvalidConfig => {
            return Err(ApplyError::Blocked(Health::failing(
                "SourceCheckFailed",
                error.message.unwrap_or_default(),
            )));
        }
        checked => checked?,
    }
    if !finalizer::set(operator, mirror, true).await.map_err(|error| ApplyError::Aborted(error.into()))? {
        return Err(ApplyError::Blocked(Health::progressing(
            "MirrorStarting",
            "the resource changed during the check",
        )));
    }
    admin.set_mirror(&name, &settings).await?;
    tracing::info!(name, "wrote the settings of a mirror");
    in_use.remove(&name);
    files::store(operator, &key, Some(name.as_str()), file.as_ref(), &in_use).await
}

async fn read(api: &Api<Secret>, name: Option<&str>) -> Result<Option<Secret>, ApplyError> {
    let Some(name) = name else { return Ok(None) };
    match api.get_opt(name).await {
        Ok(None) => Err(Rejection::SecretMissing(name.to_owned()).into()),
        Ok(secret) => Ok(secret),
        Err(error) => {
            let message = format!("read Secret {name}: {}", error_message(&error));
            Err(ApplyError::Blocked(Health::failing("SecretFailed", message)))
        }
    }
}
