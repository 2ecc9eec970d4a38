//! Leader election with a Lease, following the algorithm of Kubernetes' own clients.
//!
//! State transitions:
//!
//! - waiting -> holding: the Lease is new, released, already held by this process, or was not renewed for its duration. Expiry is
//!   measured with the local clock, because other clocks are not trusted.
//! - holding -> holding: each renewal.
//! - holding -> lost: another process holds the Lease, or no renewal succeeded for two thirds of the duration.
//! - holding -> released: clean shutdown.
//!
//! A process that loses the Lease starts again, so that none of its work continues.

use std::time::Duration;

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use kube::api::PostParams;
use kube::{Api, Client};
use tokio::time::{Instant, sleep, timeout};

use crate::names::MANAGER;
use crate::report::error_message;

const CONFLICT: u16 = 409;
/// Timeout of one attempt to acquire the Lease.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// A process that competes for the Lease.
pub(crate) struct Candidate {
    leases: Api<Lease>,
    name: String,
    identity: String,
    duration: Duration,
}

/// The last observed resource version of a Lease that another process holds, and the time when this process first saw that
/// version.
struct ObservedLease {
    version: Option<String>,
    since: Instant,
}

impl Candidate {
    /// Creates a candidate for the Lease `name` in `namespace`.
    pub(crate) fn new(
        client: Client,
        namespace: &str,
        name: &str,
        identity: &str,
        duration: Duration,
    ) -> Self {
        let (name, identity) = (name.to_owned(), identity.to_owned());
        Self { leases: Api::namespaced(client, namespace), name, identity, duration }
    }

    /// Waits until this process holds the Lease. After each unsuccessful attempt, calls `reached(true)` if the API server
    /// responded normally, or `reached(false)` after an error or a timeout.
    pub(crate) async fn acquire(&self, reached: impl Fn(bool)) -> Lease {
        let mut observed = ObservedLease { version: None, since: Instant::now() };
        loop {
            match timeout(ATTEMPT_TIMEOUT, self.attempt(&mut observed)).await {
                Ok(Ok(Some(lease))) => return lease,
                Ok(Ok(None)) => reached(true),
                Ok(Err(error)) => {
                    reached(false);
                    tracing::warn!(error = error_message(&error), "cannot read or acquire the Lease");
                }
                Err(_) => {
                    reached(false);
                    tracing::warn!("timed out acquiring the Lease");
                }
            }
            sleep(self.duration / 6).await;
        }
    }

    /// Renews the Lease until it is lost. Even if the API server hangs, this returns before other candidates see the Lease as
    /// expired.
    pub(crate) async fn hold(&self, mut lease: Lease) {
        loop {
            match timeout(self.duration * 2 / 3, self.renew(lease)).await {
                Ok(Some(renewed)) => lease = renewed,
                Ok(None) => return tracing::error!("another process acquired the Lease"),
                Err(_) => return tracing::error!("the Lease could not be renewed in time"),
            }
        }
    }

    /// Renews the Lease once, retrying until it succeeds. Returns `None` if another process holds it.
    async fn renew(&self, mut lease: Lease) -> Option<Lease> {
        sleep(self.duration / 3).await;
        loop {
            match self.take(lease.clone()).await {
                Ok(Some(renewed)) => return Some(renewed),
                Ok(None) => match self.leases.get_opt(&self.name).await {
                    Ok(Some(found)) if self.is_ours(&found) => lease = found,
                    Ok(_) => return None,
                    Err(error) => {
                        tracing::warn!(error = error_message(&error), "the Lease could not be read")
                    }
                },
                Err(error) => tracing::warn!(error = error_message(&error), "the Lease could not be renewed"),
            }
            sleep(self.duration / 15).await;
        }
    }

    /// Releases the Lease, so that another candidate can acquire it immediately.
    pub(crate) async fn release(&self) {
        let Ok(Some(mut lease)) = self.leases.get_opt(&self.name).await else { return };
        if !self.is_ours(&lease) {
            return;
        }
        if let Some(spec) = &mut lease.spec {
            spec.holder_identity = None;
        }
        if let Err(error) = self.leases.replace(&self.name, &params(), &lease).await {
            tracing::warn!(error = error_message(&error), "the Lease could not be released");
        }
    }

    async fn attempt(&self, observed: &mut ObservedLease) -> kube::Result<Option<Lease>> {
        let Some(lease) = self.leases.get_opt(&self.name).await? else {
            return self.create().await;
        };
        if observed.version != lease.metadata.resource_version {
            *observed =
                ObservedLease { version: lease.metadata.resource_version.clone(), since: Instant::now() };
        }
        let spec = lease.spec.as_ref();
        let is_free = spec.and_then(|spec| spec.holder_identity.as_deref()).is_none_or(str::is_empty);
        let seconds = spec.and_then(|spec| spec.lease_duration_seconds).unwrap_or(0);
        let is_expired = observed.since.elapsed() > Duration::from_secs(seconds.max(0).unsigned_abs().into());
        if is_free || is_expired || self.is_ours(&lease) {
            return self.take(lease).await;
        }
        Ok(None)
    }

    async fn create(&self) -> kube::Result<Option<Lease>> {
        let mut lease = Lease::default();
        lease.metadata.name = Some(self.name.clone());
        lease.spec = Some(self.holder_spec(None));
        or_none(self.leases.create(&params(), &lease).await)
    }

    /// Writes this process into `lease` as the holder. Returns `None` if the Lease was changed concurrently.
    async fn take(&self, mut lease: Lease) -> kube::Result<Option<Lease>> {
        lease.spec = Some(self.holder_spec(lease.spec.as_ref()));
        or_none(self.leases.replace(&self.name, &params(), &lease).await)
    }

    fn holder_spec(&self, before: Option<&LeaseSpec>) -> LeaseSpec {
        let now = MicroTime(Timestamp::now());
        let same = before.filter(|spec| spec.holder_identity.as_deref() == Some(&self.identity));
        let transitions = before.and_then(|spec| spec.lease_transitions).unwrap_or(0);
        LeaseSpec {
            holder_identity: Some(self.identity.clone()),
            // Round up to whole seconds, so that other candidates never see the Lease expire earlier than its holder does.
            lease_duration_seconds: i32::try_from(self.duration.as_millis().div_ceil(1000)).ok(),
            acquire_time: same.and_then(|spec| spec.acquire_time.clone()).or_else(|| Some(now.clone())),
            renew_time: Some(now),
            lease_transitions: Some(if same.is_some() || before.is_none() {
                transitions
            } else {
                transitions + 1
            }),
            ..LeaseSpec::default()
        }
    }

    fn is_ours(&self, lease: &Lease) -> bool {
        lease.spec.as_ref().and_then(|spec| spec.holder_identity.as_deref()) == Some(&self.identity)
    }
}

fn params() -> PostParams {
    PostParams { field_manager: Some(MANAGER.to_owned()), ..PostParams::default() }
}

fn or_none(result: kube::Result<Lease>) -> kube::Result<Option<Lease>> {
    match result {
        Ok(lease) => Ok(Some(lease)),
        Err(kube::Error::Api(status)) if status.code == CONFLICT => Ok(None),
        Err(error) => Err(error),
    }
}
