//! The certificate stage of a reconcile. It derives the desired certificates from the spec, applies them, and builds their
//! status.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;

use super::names;
use super::plan::{CertificatePlan, DesiredCerts};
use super::provided::{self, ProvidedCerts};
use crate::cluster::apply::ApplyError;
use crate::cluster::observe::ObservedCluster;
use crate::cluster::plan::external_access::Addresses;
use crate::cluster::resources::config::listener_name;
use crate::cluster::validate::ValidatedCluster;
use crate::crd::{CertificateStatus, KafkaCluster};
use crate::names::{ClusterKey, Role};
use crate::operator::Operator;

/// Requeue delay while a rotation step is waiting for pods.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Longest requeue delay when all certificates are up to date. It is limited because clocks can be adjusted and Secrets can
/// change.
const REQUEUE_DELAY_MAX: Duration = Duration::from_secs(24 * 3600);

/// The result of reconciling the certificates.
#[derive(Debug, Default)]
pub(crate) struct CertificatesOutcome {
    /// `None` if the certificates could not be checked.
    pub(crate) status: Option<Vec<CertificateStatus>>,
    /// Delay until the next check. `None` if the cluster has no certificates.
    pub(crate) requeue_after: Option<Duration>,
    /// Describes a missing Secret or file that prevents the pods from starting with this spec.
    pub(crate) missing: Option<String>,
    pub(crate) failure: Option<ApplyError>,
}

/// Creates and renews the certificates of `cluster`. The node counts in `cluster` must be those that run now, which can differ
/// from the spec during scaling.
pub(crate) async fn reconcile_certificates(
    operator: &Operator,
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
    addresses: &Addresses,
) -> CertificatesOutcome {
    let roles =
        Role::ALL.into_iter().filter(|role| cluster.replicas(*role) > 0 && cluster.has_certificates(*role));
    let pools = roles.map(|role| (role, Some(names::for_pool(cluster, role, addresses)))).collect();
    let ProvidedCerts { ca_certificates, missing } = match provided::observe(&operator.client, cluster).await
    {
        Ok(others) => others,
        Err(error) => return CertificatesOutcome { failure: Some(error), ..CertificatesOutcome::default() },
    };
    let with_others = cluster.listeners.iter().filter(|it| provided::secret(&cluster.key, it).is_some());
    let desired = DesiredCerts {
        key: &cluster.key,
        ca: &cluster.ca,
        pools,
        provided_cas: Some(&ca_certificates),
        provided_listeners: with_others.map(|listener| listener_name(&listener.name)).collect(),
    };
    if desired.pools.is_empty() {
        return CertificatesOutcome { status: Some(Vec::new()), ..CertificatesOutcome::default() };
    }
    match super::ensure_secrets(operator, &desired, &cluster.uid, observed).await {
        Ok(certificate_plan) => {
            // Changes to an externally provided Secret trigger no reconcile, so poll for them.
            let delay = match (&missing, desired.provided_listeners.is_empty()) {
                (Some(_), _) => POLL_INTERVAL,
                (None, true) => requeue_delay(&certificate_plan),
                (None, false) => requeue_delay(&certificate_plan).min(operator.options.drift_interval),
            };
            let status = Some(status(&cluster.key, &certificate_plan));
            CertificatesOutcome { status, requeue_after: Some(delay), missing, failure: None }
        }
        Err(error) => {
            let mut names = desired.pools.keys().map(|role| cluster.key.pods(*role));
            let lacking = names.find(|name| !owns_secret(operator, &cluster.key, &cluster.uid, name));
            let missing =
                missing.or(lacking.map(|name| format!("the Secret {name} has not been created yet")));
            CertificatesOutcome { missing, failure: Some(error), ..CertificatesOutcome::default() }
        }
    }
}

/// Returns true if the cluster owns a Secret with this name.
fn owns_secret(operator: &Operator, key: &ClusterKey, uid: &str, name: &str) -> bool {
    let secret = operator.caches.certificates.get(&key.namespace, name);
    secret.is_some_and(|secret| secret.owner_references().iter().any(|owner| owner.uid == uid))
}

/// Renews the existing certificates without applying changes from the spec. Returns the delay until the next check.
pub(crate) async fn renew_existing(
    operator: &Operator,
    cluster: &KafkaCluster,
    uid: &str,
    observed: &ObservedCluster,
) -> Result<Duration, ApplyError> {
    let key = ClusterKey::new(cluster.namespace().unwrap_or_default(), cluster.name_any());
    let pools = Role::ALL.into_iter().filter(|role| owns_secret(operator, &key, uid, &key.pods(*role)));
    let desired = DesiredCerts {
        key: &key,
        ca: &cluster.spec.cluster_ca,
        pools: pools.map(|role| (role, None)).collect(),
        provided_cas: None,
        provided_listeners: Default::default(),
    };
    if desired.pools.is_empty() {
        return Ok(REQUEUE_DELAY_MAX);
    }
    let certificate_plan = super::ensure_secrets(operator, &desired, uid, observed).await?;
    Ok(requeue_delay(&certificate_plan))
}

fn requeue_delay(certificate_plan: &CertificatePlan) -> Duration {
    if certificate_plan.waits_for.is_some() {
        return POLL_INTERVAL;
    }
    let rest = Timestamp::now().duration_until(certificate_plan.next_at);
    Duration::try_from(rest).unwrap_or(POLL_INTERVAL).clamp(POLL_INTERVAL, REQUEUE_DELAY_MAX)
}

fn status(key: &ClusterKey, certificate_plan: &CertificatePlan) -> Vec<CertificateStatus> {
    let ca_secret = key.ca_secret();
    let status = |(name, expires): (&String, &Timestamp)| CertificateStatus {
        secret_name: name.clone(),
        expires: Time(*expires),
        waits_for: certificate_plan.waits_for.clone().filter(|_| *name == ca_secret),
    };
    certificate_plan.expiries.iter().map(status).collect()
}
