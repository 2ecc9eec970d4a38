//! The part of a pass that looks after certificates: what is asked of [`certificates`], and what is said of it.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;

use super::names;
use super::plan::{Planned, Wanted};
use super::provided::{self, Others};
use crate::cluster::apply::ApplyError;
use crate::cluster::observe::ObservedCluster;
use crate::cluster::plan::external_access::Addresses;
use crate::cluster::resources::config::listener_name;
use crate::cluster::validate::ValidatedCluster;
use crate::crd::{CertificateStatus, KafkaCluster};
use crate::names::{ClusterKey, Role};
use crate::operator::Operator;

/// How soon a change that waits for pods is looked at again.
const LOOK_AGAIN: Duration = Duration::from_secs(2);
/// How long a cluster whose certificates are in order is left alone at most: clocks are set, and Secrets change.
const REST_MAX: Duration = Duration::from_secs(24 * 3600);

/// What a pass has to say of certificates.
#[derive(Debug, Default)]
pub(crate) struct Certified {
    /// Absent where the certificates could not be looked at.
    pub(crate) status: Option<Vec<CertificateStatus>>,
    /// When to look again; absent for a cluster without any.
    pub(crate) again: Option<Duration>,
    /// What is missing before pods can start as the spec says.
    pub(crate) missing: Option<String>,
    pub(crate) failure: Option<ApplyError>,
}

/// Looks after the certificates of `cluster`, which has the nodes that there are now.
pub(crate) async fn certify(
    operator: &Operator,
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
    addresses: &Addresses,
) -> Certified {
    let roles =
        Role::ALL.into_iter().filter(|role| cluster.replicas(*role) > 0 && cluster.has_certificates(*role));
    let pools = roles.map(|role| (role, Some(names::of_pool(cluster, role, addresses)))).collect();
    let Others { authorities, missing } = match provided::look(&operator.client, cluster).await {
        Ok(others) => others,
        Err(error) => return Certified { failure: Some(error), ..Certified::default() },
    };
    let with_others = cluster.listeners.iter().filter(|it| provided::secret(&cluster.key, it).is_some());
    let wanted = Wanted {
        key: &cluster.key,
        authority: &cluster.authority,
        pools,
        others: Some(&authorities),
        other_listeners: with_others.map(|listener| listener_name(&listener.name)).collect(),
    };
    if wanted.pools.is_empty() {
        return Certified { status: Some(Vec::new()), ..Certified::default() };
    }
    match super::tend(operator, &wanted, (&cluster.uid, observed)).await {
        Ok(planned) => {
            // Nobody says when a Secret from elsewhere changes.
            let rest = match (&missing, wanted.other_listeners.is_empty()) {
                (Some(_), _) => LOOK_AGAIN,
                (None, true) => rest(&planned),
                (None, false) => rest(&planned).min(operator.options.drift_interval),
            };
            let status = Some(status(&cluster.key, &planned));
            Certified { status, again: Some(rest), missing, failure: None }
        }
        Err(error) => {
            let mut names = wanted.pools.keys().map(|role| cluster.key.pods(*role));
            let lacking = names.find(|name| !has_own(operator, (&cluster.key, &cluster.uid), name));
            let missing = missing.or(lacking.map(|name| format!("the Secret {name} has yet to be made")));
            Certified { missing, failure: Some(error), ..Certified::default() }
        }
    }
}

/// Whether the cluster has a Secret of its own by this name.
fn has_own(operator: &Operator, (key, uid): (&ClusterKey, &str), name: &str) -> bool {
    let secret = operator.caches.certificates.get(&key.namespace, name);
    secret.is_some_and(|secret| secret.owner_references().iter().any(|owner| owner.uid == uid))
}

/// Renews the certificates that there are, without a word from the spec. Says when to look again.
pub(crate) async fn keep(
    operator: &Operator,
    cluster: &KafkaCluster,
    observed: &ObservedCluster,
) -> Result<Duration, ApplyError> {
    let key = ClusterKey::new(cluster.namespace().unwrap_or_default(), cluster.name_any());
    let uid = cluster.uid().unwrap_or_default();
    let pools = Role::ALL.into_iter().filter(|role| has_own(operator, (&key, &uid), &key.pods(*role)));
    let wanted = Wanted {
        key: &key,
        authority: &cluster.spec.cluster_ca,
        pools: pools.map(|role| (role, None)).collect(),
        others: None,
        other_listeners: Default::default(),
    };
    if wanted.pools.is_empty() {
        return Ok(REST_MAX);
    }
    let planned = super::tend(operator, &wanted, (&uid, observed)).await?;
    Ok(rest(&planned))
}

fn rest(planned: &Planned) -> Duration {
    if planned.waits_for.is_some() {
        return LOOK_AGAIN;
    }
    let rest = Timestamp::now().duration_until(planned.next_at);
    Duration::try_from(rest).unwrap_or(LOOK_AGAIN).clamp(LOOK_AGAIN, REST_MAX)
}

fn status(key: &ClusterKey, planned: &Planned) -> Vec<CertificateStatus> {
    let authority = key.authority_secret();
    let status = |(name, expires): (&String, &Timestamp)| CertificateStatus {
        secret_name: name.clone(),
        expires: Time(*expires),
        waits_for: planned.waits_for.clone().filter(|_| *name == authority),
    };
    planned.expiries.iter().map(status).collect()
}
