//! The `uninstall-check` command. It fails if an uninstall would leave topics whose deletion needs a running operator.

use anyhow::{Context, bail};
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};

use crate::cli::Scope;
use crate::crd::{DeletionPolicy, KafkaTopic};

/// Maximum number of topics listed by name in the error.
const NAMED_MAX: usize = 10;

/// Fails if any KafkaTopic has `deletionPolicy: Delete`, because the operator gives such resources a finalizer. The error lists
/// them.
pub(crate) async fn check(scope: &Scope) -> anyhow::Result<()> {
    let client = Client::try_default().await.context("cannot find the API server")?;
    let mut apis: Vec<Api<KafkaTopic>> =
        scope.namespaces().iter().map(|namespace| Api::namespaced(client.clone(), namespace)).collect();
    if apis.is_empty() {
        apis.push(Api::all(client));
    }
    let mut names = Vec::new();
    for api in apis {
        let topics = match api.list(&ListParams::default()).await {
            Ok(topics) => topics,
            // The CRD is not installed, so there are no topics.
            Err(kube::Error::Api(status)) if status.code == 404 => continue,
            Err(error) => return Err(error).context("cannot list the KafkaTopics"),
        };
        let with_finalizer =
            topics.items.into_iter().filter(|topic| topic.spec.deletion_policy == DeletionPolicy::Delete);
        names.extend(
            with_finalizer
                .map(|topic| format!("{}/{}", topic.namespace().unwrap_or_default(), topic.name_any())),
        );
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
