//! Keeps one admin client per cluster, which connects on first use. If the nodes use TLS, the operator does too, and
//! authenticates as a super user with a certificate that it issues to itself.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use milena_client::security::{SecurityError, Tls, TlsSettings};
use milena_client::{Admin, Options, Security};
use milena_sync::Mutex;

use crate::ca::{Ca, CaError};
use crate::cluster::certificates::{files, plan};
use crate::names::{ClusterKey, MANAGER};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(25);
/// Validity of the operator's certificate. A new one is issued after `RENEW_AFTER`.
const VALID_DAYS: u32 = 30;
const RENEW_AFTER: SignedDuration = SignedDuration::from_hours(24 * 20);

/// The admin clients of the clusters that have topics or several nodes.
#[derive(Debug)]
pub(crate) struct Sessions {
    /// Replaces every broker's address, for environments where DNS cannot resolve pods.
    address_override: Option<String>,
    sessions: Mutex<HashMap<ClusterKey, Session>>,
}

#[derive(Debug)]
struct Session {
    admin: Arc<Admin>,
    /// The resource version of the CA Secret at the time when the operator's certificate was issued, and the time to renew that
    /// certificate. `None` for plaintext.
    certificate: Option<(Option<String>, Timestamp)>,
}

impl Session {
    fn is_current(&self, ca: Option<&Secret>) -> bool {
        match (&self.certificate, ca) {
            (None, None) => true,
            (Some((version, until)), Some(secret)) => {
                *version == secret.resource_version() && Timestamp::now() < *until
            }
            _ => false,
        }
    }
}

impl Sessions {
    pub(crate) fn new(address_override: Option<String>) -> Self {
        Self { address_override, sessions: Mutex::default() }
    }

    /// Returns true if a fixed address is used instead of the addresses of the pods.
    pub(crate) fn is_overridden(&self) -> bool {
        self.address_override.is_some()
    }

    /// Returns the admin client of a cluster whose brokers are currently at `addresses`. `ca` is the cluster's CA Secret if the
    /// nodes use TLS.
    pub(crate) fn admin(&self, key: &ClusterKey, addresses: Vec<String>, ca: Option<&Secret>) -> Arc<Admin> {
        let addresses = self.address_override.clone().map_or(addresses, |address| vec![address]);
        let mut sessions = self.sessions.lock();
        let session = match sessions.remove(key).filter(|session| session.is_current(ca)) {
            Some(session) => session,
            None => self.connect(key, ca),
        };
        session.admin.set_bootstrap(addresses);
        sessions.entry(key.clone()).insert_entry(session).get().admin.clone()
    }

    /// Closes the connection to a cluster that is deleted or no longer used.
    pub(crate) fn close(&self, key: &ClusterKey) {
        self.sessions.lock().remove(key);
    }

    fn connect(&self, key: &ClusterKey, ca: Option<&Secret>) -> Session {
        let security = ca.map(tls_security).transpose().unwrap_or_else(|error| {
            tracing::warn!(cluster = %key, error = error.to_string(), "cannot issue the operator's client certificate");
            None
        });
        let options = Options {
            client_id: ByteString::from_static(MANAGER),
            connect_timeout: CONNECT_TIMEOUT,
            request_timeout: REQUEST_TIMEOUT,
            security: security.unwrap_or_default(),
            ..Options::default()
        };
        let admin = Admin::new([], options).with_address_override(self.address_override.clone());
        let until = Timestamp::now().saturating_add(RENEW_AFTER).unwrap_or(Timestamp::MAX);
        let certificate = ca.map(|secret| (secret.resource_version(), until));
        Session { admin: Arc::new(admin), certificate }
    }
}

/// Why the operator has no TLS settings for a cluster.
#[derive(Debug, thiserror::Error)]
enum ClientTlsError {
    #[error(transparent)]
    Issue(#[from] CaError),
    #[error(transparent)]
    Load(#[from] SecurityError),
}

/// Issues a certificate for the operator and returns the TLS settings that use it.
fn tls_security(secret: &Secret) -> Result<Security, ClientTlsError> {
    let files = files(secret);
    let file = |name: &str| files.get(name).map(String::as_str).unwrap_or_default();
    let issued = Ca::from_pem(file(plan::CA_CERTIFICATE), file(plan::CA_KEY))
        .and_then(|ca| ca.issue_to_node(MANAGER, &[], Timestamp::now(), VALID_DAYS))?;
    let keys = [
        ("ssl.keystore.key", issued.key),
        ("ssl.keystore.certificate.chain", issued.certificate),
        ("ssl.truststore.certificates", plan::trusted(&files)),
        // The operator connects to pod IPs, so host names cannot be verified. A user still cannot impersonate a node, because
        // only node certificates are valid for server authentication.
        ("ssl.endpoint.identification.algorithm", String::new()),
    ];
    let settings = TlsSettings::read(&|key| Some(keys.iter().find(|(name, _)| *name == key)?.1.clone()));
    let tls = settings.and_then(|settings| Tls::new(&settings))?;
    Ok(Security { tls: Some(tls), login: None })
}
