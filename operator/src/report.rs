//! Writes the status and publishes the Events of resources, but only when the status differs from the cached one.

use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Patch, PatchParams};
use kube::core::object::HasStatus;
use kube::runtime::events::{Event, EventType, Recorder, Reporter};
use kube::{Api, Client, Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use thiserror::Error;

use crate::conditions::{self, Health, find};
use crate::crd::{ClusterStatus, KafkaUser, MirrorStatus, TopicStatus, UserStatus};
use crate::names::MANAGER;
use crate::operator::Operator;

/// Maximum length of an Event's note.
const NOTE_BYTES_MAX: usize = 1000;
const NOT_FOUND: u16 = 404;
const CONFLICT: u16 = 409;
/// Maximum number of retries of a status write whose resource has changed meanwhile.
const WRITE_RETRIES_MAX: u32 = 5;

/// An error while writing a status.
#[derive(Debug, Error)]
#[error("cannot write the status of {name}: {}", error_message(source))]
pub(crate) struct ReportError {
    name: String,
    source: Box<kube::Error>,
}

/// Returns the API server's error message, without the rest of its response.
pub(crate) fn error_message(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) => status.message.clone(),
        other => other.to_string(),
    }
}

/// The status of a custom resource.
pub(crate) trait Status: PartialEq + Default + Clone + Serialize {
    fn conditions(&self) -> &[Condition];
    /// Replaces the conditions, and the observed generation if one is given.
    fn with(self, conditions: Vec<Condition>, observed_generation: Option<i64>) -> Self;
}

macro_rules! statuses {
    ($($name:ty),*) => {$(
        impl Status for $name {
            fn conditions(&self) -> &[Condition] {
                &self.conditions
            }

            fn with(self, conditions: Vec<Condition>, observed_generation: Option<i64>) -> Self {
                let observed_generation = observed_generation.or(self.observed_generation);
                Self { conditions, observed_generation, ..self }
            }
        }
    )*};
}

statuses!(ClusterStatus, TopicStatus, UserStatus, MirrorStatus);

/// A custom resource that has a `Status`.
pub(crate) trait Reporting:
    Resource<DynamicType = (), Scope = NamespaceResourceScope>
    + HasStatus<Status: Status>
    + Clone
    + Debug
    + DeserializeOwned
{
}

impl<K> Reporting for K where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + HasStatus<Status: Status>
        + Clone
        + Debug
        + DeserializeOwned
{
}

/// Writes the status if it changed. If `health` is given, also publishes an Event for a new problem.
pub(crate) async fn status<K: Reporting>(
    operator: &Operator,
    resource: &K,
    status: K::Status,
    health: Option<&Health>,
) -> Result<(), ReportError> {
    let before = resource.status().cloned().unwrap_or_default();
    if before != status {
        write(operator, resource, &status).await?;
    }
    publish_problem(operator, resource, before.conditions(), health).await;
    Ok(())
}

/// Updates only the conditions and the observed generation of a resource.
pub(crate) async fn health<K: Reporting>(
    operator: &Operator,
    resource: &K,
    health: &Health,
) -> Result<(), ReportError> {
    let before = resource.status().cloned().unwrap_or_default();
    let generation = resource.meta().generation;
    let conditions = health.conditions(before.conditions(), generation, Timestamp::now());
    status(operator, resource, before.with(conditions, generation), Some(health)).await
}

/// Reports that the resource must wait. A resource that is already ready keeps its status, so that it stays ready while a broker
/// restarts.
pub(crate) async fn wait<K: Reporting>(
    operator: &Operator,
    resource: &K,
    health: &Health,
) -> Result<(), ReportError> {
    let before = resource.status().cloned().unwrap_or_default();
    let generation = resource.meta().generation;
    let is_ready = find(before.conditions(), "Ready")
        .is_some_and(|ready| ready.status == "True" && ready.observed_generation == generation);
    if is_ready && resource.meta().deletion_timestamp.is_none() {
        return Ok(());
    }
    let conditions = health.conditions(before.conditions(), generation, Timestamp::now());
    status(operator, resource, before.with(conditions, None), Some(health)).await
}

/// Reports that the resource is paused.
pub(crate) async fn pause<K: Reporting>(operator: &Operator, resource: &K) -> Result<(), ReportError> {
    let before = resource.status().cloned().unwrap_or_default();
    let conditions = conditions::paused(before.conditions(), resource.meta().generation, Timestamp::now());
    status(operator, resource, before.with(conditions, None), None).await
}

async fn write<K: Reporting>(
    operator: &Operator,
    resource: &K,
    status: &K::Status,
) -> Result<(), ReportError> {
    let name = resource.name_any();
    let api: Api<K> = Api::namespaced(operator.client.clone(), &resource.namespace().unwrap_or_default());
    let failed = |source| ReportError { name: name.clone(), source: Box::new(source) };
    // A status write ignores the UID, so only the resource version protects a new resource with the same name.
    let (mut version, mut retries) = (resource.resource_version(), 0);
    loop {
        let patch = Patch::Apply(json!({
            "apiVersion": K::api_version(&()),
            "kind": K::kind(&()),
            "metadata": {"name": name, "resourceVersion": version},
            "status": status,
        }));
        match api.patch_status(&name, &PatchParams::apply(MANAGER).force(), &patch).await {
            // The resource was deleted in the meantime.
            Err(kube::Error::Api(it)) if it.code == NOT_FOUND => return Ok(()),
            Err(kube::Error::Api(it)) if it.code == CONFLICT && retries < WRITE_RETRIES_MAX => retries += 1,
            written => return written.map(drop).map_err(failed),
        }
        let current = api.get_metadata_opt(&name).await.map_err(failed)?;
        let Some(current) = current.filter(|it| it.uid() == resource.uid()) else { return Ok(()) };
        version = current.resource_version();
    }
}

/// Publishes a warning Event when a rejection or a warning first appears or changes.
async fn publish_problem<K>(operator: &Operator, resource: &K, before: &[Condition], health: Option<&Health>)
where
    K: Resource<DynamicType = ()>,
{
    let (reason, message) = match health {
        Some(Health::Rejected { reason, message }) => (reason.as_str(), message),
        Some(Health::ReadyWithWarning { reason, warning, .. }) => (*reason, warning),
        _ => return,
    };
    let is_reported =
        find(before, "Degraded").is_some_and(|it| it.reason == reason && it.message == *message);
    if is_reported {
        return;
    }
    tracing::warn!(kind = %K::kind(&()), name = resource.meta().name, reason, message, "resource is degraded");
    publish(operator, resource, EventType::Warning, reason, message).await;
}

/// Publishes an Event for a topic that stays in Kafka although its resource is deleted.
pub(crate) async fn topic_kept<K: Reporting>(operator: &Operator, resource: &K, topic: &str, cause: &str) {
    let message = format!("Kafka keeps the topic {topic} and its records: {cause}");
    publish(operator, resource, EventType::Warning, "TopicKept", &message).await;
}

/// Publishes an Event for ACLs that stay in Kafka although the user's resource is deleted.
pub(crate) async fn acls_kept(operator: &Operator, user: &KafkaUser, message: &str) {
    publish(operator, user, EventType::Warning, "RulesKept", message).await;
}

/// Publishes an Event. A failure is not retried, because a condition has the same information.
pub(crate) async fn publish<K>(
    operator: &Operator,
    resource: &K,
    kind: EventType,
    reason: &str,
    message: &str,
) where
    K: Resource<DynamicType = ()>,
{
    // Use a new recorder each time. A shared recorder would merge Events that have the same reason, and keep only the text of the
    // first Event.
    let recorder = Recorder::new(operator.client.clone(), operator.reporter.clone());
    record(&recorder, &resource.object_ref(&()), kind, reason, message).await;
}

/// Publishes Events about the operator's own pod.
#[derive(Clone)]
pub(crate) struct OperatorEvents {
    pub(crate) client: Client,
    pub(crate) reporter: Reporter,
    pub(crate) namespace: String,
}

impl OperatorEvents {
    pub(crate) async fn warn(&self, reason: &str, message: &str) {
        let pod = ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Pod".to_owned()),
            namespace: Some(self.namespace.clone()),
            name: self.reporter.instance.clone(),
            ..ObjectReference::default()
        };
        let recorder = Recorder::new(self.client.clone(), self.reporter.clone());
        record(&recorder, &pod, EventType::Warning, reason, message).await;
    }
}

async fn record(recorder: &Recorder, object: &ObjectReference, kind: EventType, reason: &str, message: &str) {
    let event = Event {
        type_: kind,
        reason: reason.to_owned(),
        note: Some(message.chars().scan(0, within).collect()),
        action: "Reconcile".to_owned(),
        secondary: None,
    };
    if let Err(error) = recorder.publish(&event, object).await {
        tracing::warn!(%error, "cannot publish Event");
    }
}

fn within(bytes: &mut usize, c: char) -> Option<char> {
    *bytes += c.len_utf8();
    (*bytes <= NOTE_BYTES_MAX).then_some(c)
}
