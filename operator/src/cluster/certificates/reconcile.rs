//! The certificate stage of a reconcile. It derives the desired certificates from the spec, applies them, and builds their
//! status.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;

use super::metadata::Owner;
use super::plan::{CA_CERTIFICATE, CA_KEY, CERTIFICATE, CertificatePlan, DesiredCerts, Pools};
use super::provided::{self, ProvidedCerts};
use crate::ca::{Ca, Certificate};
use crate::cluster::observe::ObservedCluster;
use crate::cluster::plan::external_access::Addresses;
use crate::cluster::plan::nodes::RunningSpec;
use crate::cluster::resources::certificate_names;
use crate::cluster::template::config::listener_name;
use crate::cluster::template::security::provided_secret;
use crate::cluster::writes::ApplyError;
use crate::crd::{CertificateStatus, KafkaCluster};
use crate::deletion::deletes_all_data;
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
    /// The reason and message of a problem with which the cluster is Ready but Degraded.
    pub(crate) warning: Option<(&'static str, String)>,
    pub(crate) failure: Option<ApplyError>,
}

/// Creates and renews the certificates of `cluster`. The node counts in `cluster` must be those that run now, which can differ
/// from the spec during scaling.
pub(crate) async fn reconcile_certificates(
    operator: &Operator,
    resource: &KafkaCluster,
    cluster: &RunningSpec,
    observed: &ObservedCluster,
    addresses: &Addresses,
) -> CertificatesOutcome {
    let deletes_ca = cluster.delete_claims && deletes_all_data(operator, resource).await;
    let owner = Owner { key: &cluster.key, uid: &cluster.uid, ca: &cluster.ca, deletes_ca };
    let updated = owner.update_secrets(operator).await;
    let roles =
        Role::ALL.into_iter().filter(|role| cluster.replicas(*role) > 0 && cluster.has_certificates(*role));
    let pools: Pools =
        roles.map(|role| (role, Some(certificate_names::for_pool(cluster, role, addresses)))).collect();
    let outcome = if pools.is_empty() {
        CertificatesOutcome { status: Some(Vec::new()), ..CertificatesOutcome::default() }
    } else {
        issue(operator, cluster, observed, &owner, pools).await
    };
    CertificatesOutcome { failure: outcome.failure.or(updated.err()), ..outcome }
}

async fn issue(
    operator: &Operator,
    cluster: &RunningSpec,
    observed: &ObservedCluster,
    owner: &Owner<'_>,
    mut pools: Pools,
) -> CertificatesOutcome {
    let key = &cluster.key;
    let node_names: Vec<String> = pools.values().flatten().flatten().cloned().collect();
    let others = match provided::observe(&operator.client, cluster, observed, &node_names).await {
        Ok(others) => others,
        Err(error) => {
            let missing = Some(error.to_string());
            return CertificatesOutcome { missing, failure: Some(error), ..CertificatesOutcome::default() };
        }
    };
    if others.ca_error.is_some() && !owner.has_secret(operator, &key.ca_secret()) {
        let requeue_after = Some(POLL_INTERVAL);
        return CertificatesOutcome {
            missing: others.ca_error,
            requeue_after,
            ..CertificatesOutcome::default()
        };
    }
    let forbidden = signing_error(operator, cluster, &node_names);
    if forbidden.is_some() {
        pools.retain(|role, _| owner.has_secret(operator, &key.pods(*role)));
        pools.values_mut().for_each(|names| *names = None);
    }
    let with_others = cluster.listeners.iter().filter(|it| provided_secret(key, it).is_some());
    let desired = DesiredCerts {
        key,
        ca: &cluster.ca,
        imported_ca: others.ca.as_ref(),
        pools,
        provided_cas: Some(&others.ca_certificates),
        keeps_provided_cas: others.missing.is_some() || !provided::are_mounted(cluster, observed),
        provided_listeners: with_others.map(|listener| listener_name(&listener.name)).collect(),
    };
    let missing = others.missing.clone().or(forbidden);
    match super::ensure_secrets(operator, &desired, owner, observed).await {
        Ok(certificate_plan) => {
            // Changes to an externally provided Secret trigger no reconcile, so poll for them.
            let has_provided = !desired.provided_listeners.is_empty() || cluster.ca.secret_name.is_some();
            let delay = match (&missing, has_provided) {
                (Some(_), _) => POLL_INTERVAL,
                (None, false) => requeue_delay(&certificate_plan),
                (None, true) => requeue_delay(&certificate_plan).min(operator.options.drift_interval),
            };
            let status = Some(status(key, &certificate_plan));
            let warning = warning(key, &certificate_plan, &others);
            let missing = missing.or_else(|| missing_name(key, &certificate_plan));
            CertificatesOutcome { status, requeue_after: Some(delay), missing, warning, failure: None }
        }
        Err(error) => {
            let mut names = desired.pools.keys().map(|role| key.pods(*role));
            let lacking = names.find(|name| !owner.has_secret(operator, name));
            let missing =
                missing.or(lacking.map(|name| format!("the Secret {name} has not been created yet")));
            CertificatesOutcome { missing, failure: Some(error), ..CertificatesOutcome::default() }
        }
    }
}

/// Describes why the CA that signs now cannot issue a usable certificate for new `names`, such as its name constraints.
fn signing_error(operator: &Operator, cluster: &RunningSpec, names: &[String]) -> Option<String> {
    let certificate = |role| {
        let secret = operator.caches.certificates.get(&cluster.key.namespace, &cluster.key.pods(role))?;
        Certificate::read(super::files(&secret).get(CERTIFICATE)?)
    };
    let signed = Vec::from_iter(Role::ALL.into_iter().filter_map(certificate).flat_map(|it| it.names));
    names.iter().find(|name| !signed.contains(name))?;
    let files =
        super::files(&*operator.caches.certificates.get(&cluster.key.namespace, &cluster.key.ca_secret())?);
    let ca = Ca::from_pem(files.get(CA_CERTIFICATE)?, files.get(CA_KEY)?).ok()?;
    let error = ca.check_signing(names, Timestamp::now()).err()?;
    Some(format!("the nodes keep their current names: {error}"))
}

fn missing_name(key: &ClusterKey, certificate_plan: &CertificatePlan) -> Option<String> {
    let (name, cause) = (certificate_plan.missing_name.as_ref()?, lost_ca(key, certificate_plan)?);
    Some(format!("the nodes need a certificate for {name}, but {cause}"))
}

fn lost_ca(key: &ClusterKey, certificate_plan: &CertificatePlan) -> Option<String> {
    let (secret, trusted) = (key.ca_secret(), key.trust_secret());
    certificate_plan.is_ca_lost.then(|| match certificate_plan.lost_ca_until {
        Some(until) => format!(
            "the Secret {secret} no longer has the CA of the nodes' certificates, so names cannot be added to them; \
             restore it, or give clients the new ca.crt from {trusted} before {until:.0}"
        ),
        None => format!(
            "the Secret {secret} has lost its CA, and the nodes already use a new one; \
             restore it, or give clients the new ca.crt from {trusted} now"
        ),
    })
}

fn warning(
    key: &ClusterKey,
    certificate_plan: &CertificatePlan,
    others: &ProvidedCerts,
) -> Option<(&'static str, String)> {
    let changing = certificate_plan.delayed_until.map(|until| {
        format!(
            "the nodes switch to an unrelated CA at {until:.0}; \
             give clients the new ca.crt from {} before then, or revert the change",
            key.trust_secret(),
        )
    });
    let warnings = [
        ("CaLost", lost_ca(key, certificate_plan)),
        ("CaChanging", changing),
        ("CaNotImported", others.ca_error.clone()),
        ("CertificateNotReady", others.not_ready.clone()),
    ];
    let (reasons, messages): (Vec<_>, Vec<_>) =
        warnings.into_iter().filter_map(|(reason, message)| Some((reason, message?))).unzip();
    Some((*reasons.first()?, messages.join("; ")))
}

/// Renews the existing certificates while the spec is rejected, and applies `deleteClaims: false` to the CA.
/// Returns their status, if they were checked, and the delay until the next check.
pub(crate) async fn renew_existing(
    operator: &Operator,
    cluster: &KafkaCluster,
    uid: &str,
    observed: &ObservedCluster,
) -> (Option<Vec<CertificateStatus>>, Result<Duration, ApplyError>) {
    let key = cluster.key();
    let deletes_ca = cluster.spec.delete_claims && deletes_all_data(operator, cluster).await;
    let owner = Owner { key: &key, uid, ca: &cluster.spec.cluster_ca, deletes_ca };
    let updated = owner.update_secrets(operator).await;
    let pools = Role::ALL.into_iter().filter(|role| owner.has_secret(operator, &key.pods(*role)));
    let desired = DesiredCerts {
        key: &key,
        ca: &cluster.spec.cluster_ca,
        imported_ca: None,
        pools: pools.map(|role| (role, None)).collect(),
        provided_cas: None,
        keeps_provided_cas: true,
        provided_listeners: Default::default(),
    };
    if desired.pools.is_empty() {
        return (None, updated.map(|()| REQUEUE_DELAY_MAX));
    }
    match super::ensure_secrets(operator, &desired, &owner, observed).await {
        Ok(plan) => (Some(status(&key, &plan)), updated.map(|()| requeue_delay(&plan))),
        Err(error) => (None, Err(error)),
    }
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
    let delay =
        certificate_plan.delayed_until.map(|until| format!("clients to trust the next CA, until {until:.0}"));
    let waits_for = delay.or_else(|| certificate_plan.waits_for.clone());
    let status = |(name, expires): (&String, &Timestamp)| CertificateStatus {
        secret_name: name.clone(),
        expires: Time(*expires),
        waits_for: waits_for.clone().filter(|_| *name == ca_secret),
    };
    certificate_plan.expiries.iter().map(status).collect()
}
