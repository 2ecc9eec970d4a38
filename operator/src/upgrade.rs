//! The command `upgrade-check`, which the chart runs before Helm changes anything.
//!
//! It compares each cluster's existing NetworkPolicy with the one that this operator would write. The operator cannot know the
//! clients of a port, so every port that would no longer admit all sources stops the upgrade. So does a running scale-down.

use anyhow::{Context, ensure};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::{Api, Client};

use crate::cli::Scope;
use crate::cluster::resources::policies::{console_peers, listener_peers};
use crate::cluster::validate::layout::Layout;
use crate::cluster::validate::validate;
use crate::crd::{Approval, KafkaCluster};
use crate::names::{CONSOLE_PORT, HTTP_PORT};
use crate::shutdown::Pages;

const ALL_SOURCES: &str =
    "networkPolicyPeers: [{namespaceSelector: {}}, {ipBlock: {cidr: 0.0.0.0/0}}, {ipBlock: {cidr: '::/0'}}]";

/// Fails if a cluster can lose clients. The error names the line to add to each of these clusters.
pub(crate) async fn check(scope: &Scope) -> anyhow::Result<()> {
    let client = Client::try_default().await.context("cannot find the API server")?;
    let mut pages = Pages::new::<KafkaCluster>(&client, scope);
    let mut problems = Vec::new();
    while let Some(page) = pages.next_page().await {
        for object in page.context("cannot list the KafkaClusters")? {
            // The operator does not change a cluster that it cannot read.
            let Ok(cluster) = object.try_parse::<KafkaCluster>() else { continue };
            let key = cluster.key();
            // Version 0.3.0 cordons the leaving brokers, and only its operator removes those cordons.
            let is_shrinking = cluster.status.as_ref().is_some_and(|it| it.leaving.is_some());
            ensure!(!is_shrinking, "KafkaCluster {key} is scaling down; let that finish, or cancel it");
            let api: Api<NetworkPolicy> = Api::namespaced(client.clone(), &key.namespace);
            let policy = api.get_opt(&key.brokers()).await;
            let policy = policy.with_context(|| format!("cannot read the NetworkPolicy of {key}"))?;
            let found = policy.iter().flat_map(|policy| closed_ports(&cluster, policy));
            problems.extend(found.map(|problem| format!("KafkaCluster {key}: {problem}")));
        }
    }
    ensure!(
        !pages.was_forbidden || !scope.namespaces().is_empty(),
        "not allowed to list the KafkaClusters of all namespaces; name yours with --watch-namespaces"
    );
    ensure!(
        problems.is_empty(),
        "the upgrade would close ports that admit all sources now.\n\n{}\n\nThese lines keep all sources. You can name only your \
         clients instead. If no client needs these ports, upgrade with --set upgradeCheck.enabled=false.",
        problems.join("\n")
    );
    Ok(())
}

/// Describes the ports that `policy` opens to all sources, and that this operator would restrict.
fn closed_ports(resource: &KafkaCluster, policy: &NetworkPolicy) -> Vec<String> {
    let (access, open_ports) = (&resource.spec.network_policy, open_ports(policy));
    let closes = |port| {
        access.enabled && access.is_created() && !access.ports.contains(&port) && open_ports.contains(&port)
    };
    let may_close = open_ports.iter().any(|port| *port != HTTP_PORT);
    // Until the approval, the operator applies the previous spec, whose ports may lack authentication.
    let mut steps = resource.status.iter().flat_map(|it| &it.plan).flat_map(|plan| &plan.steps);
    let changes_access =
        |step: &String| ["listeners", "console", "networkPolicy"].iter().any(|it| step.ends_with(it));
    if may_close && resource.spec.approval == Approval::Manual && steps.any(changes_access) {
        return vec!["its plan changes the access to its ports; approve or revert it first".to_owned()];
    }
    let layouts = [Layout::for_new_cluster(&resource.spec.listeners), Layout::FIRST];
    let Some(cluster) = layouts.into_iter().find_map(|it| validate(resource, "", "", it).ok()) else {
        // A rejected spec closes the ports as soon as it is corrected.
        return Vec::from_iter(may_close.then(|| "its spec is rejected; correct it first".to_owned()));
    };
    // Peers take effect only after their approval. Until then, the default applies.
    let unapproved = (resource.spec.approval == Approval::Manual)
        .then(|| "approve the plan that adds its networkPolicyPeers".to_owned());
    let mut problems = Vec::new();
    for listener in cluster.listeners.iter().filter(|it| closes(it.port)) {
        let (name, port) = (&listener.name, listener.port);
        let line = match resource.spec.listeners.is_empty() {
            true => format!("spec:\n  listeners: [{{name: {name}, port: {port}, {ALL_SOURCES}}}]"),
            false => format!("that listener:\n  {ALL_SOURCES}"),
        };
        if !listener.network_policy_peers.is_empty() {
            problems.extend(unapproved.clone());
        } else if listener_peers(&cluster, listener).is_some() {
            problems.push(format!(
                "the listener {name} would admit only its own and its allowed namespaces. Add to {line}"
            ));
        }
    }
    match cluster.console.as_ref().filter(|_| closes(CONSOLE_PORT)).and_then(console_peers) {
        Some(peers) if peers.is_empty() => {
            problems.push(format!(
                "the console would allow only port forwarding. Add to spec.console:\n  {ALL_SOURCES}"
            ));
        }
        Some(_) => problems.extend(unapproved),
        None => {}
    }
    problems.dedup();
    problems
}

fn open_ports(policy: &NetworkPolicy) -> Vec<i32> {
    let rules = policy.spec.iter().flat_map(|spec| spec.ingress.iter().flatten());
    let ports = rules.filter(|rule| rule.from.is_none()).flat_map(|rule| rule.ports.iter().flatten());
    ports
        .filter_map(|it| if let Some(IntOrString::Int(port)) = it.port { Some(port) } else { None })
        .collect()
}
