//! The commands `uninstall-check` and `prepare-uninstall`. The chart runs the second one before Helm deletes anything.
//!
//! The operator cannot remove its finalizers during an uninstall, because Helm deletes its permissions together with its
//! Deployment.

use anyhow::{Context, bail, ensure};
use k8s_openapi::api::apps::v1::Deployment;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use serde_json::json;

use crate::cli::{RunOptions, Scope};
use crate::crd::{KafkaMirror, KafkaTopic};
use crate::finalizer::Finalized as _;
use crate::lease::Candidate;
use crate::shutdown::{self, FORBIDDEN, NOT_FOUND, Pages};

/// Maximum number of topics listed by name in the error.
const NAMED_MAX: usize = 10;

/// Fails if any KafkaTopic has `deletionPolicy: Delete`, because only the operator can delete its topic. The error lists them.
/// Also fails while a KafkaMirror needs the operator to reach its state.
pub(crate) async fn check(scope: &Scope) -> anyhow::Result<()> {
    let client = Client::try_default().await.context("cannot find the API server")?;
    check_mirrors(&client, scope).await?;
    let mut pages = Pages::new::<KafkaTopic>(&client, scope);
    let mut names = Vec::new();
    while let Some(page) = pages.next_page().await {
        for topic in page.context("cannot list the KafkaTopics")? {
            if topic.data["spec"]["deletionPolicy"] != "Retain" {
                names.push(format!("{}/{}", topic.namespace().unwrap_or_default(), topic.name_any()));
            }
        }
    }
    if names.is_empty() {
        return Ok(());
    }
    let count = names.len();
    names.truncate(NAMED_MAX);
    bail!(
        "{count} KafkaTopic resources have deletionPolicy Delete, which only a running operator can execute: {}{}. \
         Delete them first, or set their deletionPolicy to Retain.",
        names.join(", "),
        if count > NAMED_MAX { ", ..." } else { "" }
    )
}

async fn check_mirrors(client: &Client, scope: &Scope) -> anyhow::Result<()> {
    let mut pages = Pages::new::<KafkaMirror>(client, scope);
    while let Some(page) = pages.next_page().await {
        for mirror in page.context("cannot list the KafkaMirrors")? {
            let (desired, reached) = (&mirror.data["spec"]["state"], &mirror.data["status"]["state"]);
            // After a failover, a mirror has its finalizer until its settings are deleted from the cluster.
            let has_settings = mirror.finalizers().iter().any(|name| name == KafkaMirror::FINALIZER);
            ensure!(
                !has_settings || reached == "Promoted" || (desired == "Following" && reached != "Promoting"),
                "KafkaMirror {}/{} needs a running operator to reach the state {desired}. Wait until it is ready.",
                mirror.namespace().unwrap_or_default(),
                mirror.name_any()
            );
        }
    }
    Ok(())
}

/// Scales the operator to zero, waits until it has stopped, and removes the finalizers that remain.
pub(crate) async fn prepare(options: &RunOptions) -> anyhow::Result<()> {
    let client = Client::try_default().await.context("cannot find the API server")?;
    let deployment = options.deployment.as_deref().context("--deployment is required")?;
    let api: Api<Deployment> = Api::namespaced(client.clone(), &options.namespace);
    let patch = Patch::Merge(json!({"spec": {"replicas": 0}}));
    match api.patch_scale(deployment, &PatchParams::default(), &patch).await {
        Ok(_) => {}
        Err(kube::Error::Api(status)) if status.code == NOT_FOUND => {}
        // The permissions were granted manually. They outlive the release, so the operator can use them when it stops.
        Err(kube::Error::Api(status)) if status.code == FORBIDDEN => {
            tracing::warn!(error = status.message, "cannot stop the operator; leaving the finalizers to it");
            return Ok(());
        }
        Err(error) => return Err(error).context("cannot scale the operator to zero"),
    }
    // An operator that still holds the Lease would add the finalizers again.
    let candidate = Candidate::new(
        client.clone(),
        &options.namespace,
        &options.lease,
        &options.identity,
        options.lease_duration,
    );
    candidate.acquire(|_| ()).await;
    let is_complete = shutdown::remove_all_finalizers(&client, &options.scope).await;
    candidate.release().await;
    ensure!(is_complete, "some finalizers remain, and the operator is scaled to zero: uninstall again");
    Ok(())
}
