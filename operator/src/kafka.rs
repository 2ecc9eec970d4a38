//! One connection for each cluster, dialled when it is first needed. Where the nodes speak TLS, the operator does, too, and logs in
//! as a super user by a certificate that it makes for itself.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytestring::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use milena_client::security::{Tls, TlsSettings};
use milena_client::{Admin, Options, Security};

use crate::ca::Authority;
use crate::cluster::certificates::{files, plan};
use crate::names::{ClusterKey, MANAGER};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(25);
/// For how long the operator's certificate is valid, and when it takes another one.
const VALID_DAYS: u32 = 30;
const USED_MAX: SignedDuration = SignedDuration::from_hours(24 * 20);

/// The clients of the clusters that have topics or several nodes.
#[derive(Debug)]
pub(crate) struct Sessions {
    /// Stands in for the address of every broker where no DNS leads to pods.
    address_override: Option<String>,
    sessions: Mutex<HashMap<ClusterKey, Session>>,
}

#[derive(Debug)]
struct Session {
    admin: Arc<Admin>,
    /// The version of the authority that signed the operator's certificate, and until when that is used. None for plain text.
    certified: Option<(Option<String>, Timestamp)>,
}

impl Session {
    fn fits(&self, authority: Option<&Secret>) -> bool {
        match (&self.certified, authority) {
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

    /// Whether brokers are reached without a look at their pods.
    pub(crate) fn is_overridden(&self) -> bool {
        self.address_override.is_some()
    }

    /// The client of a cluster whose brokers are at `addresses` now. `authority` is the Secret of its authority where the nodes
    /// speak TLS.
    pub(crate) fn admin(
        &self,
        key: &ClusterKey,
        addresses: Vec<String>,
        authority: Option<&Secret>,
    ) -> Arc<Admin> {
        let addresses = self.address_override.clone().map_or(addresses, |address| vec![address]);
        let mut sessions = self.sessions.lock().unwrap_or_else(PoisonError::into_inner);
        let session = match sessions.remove(key).filter(|session| session.fits(authority)) {
            Some(session) => session,
            None => self.connect(key, authority),
        };
        session.admin.set_bootstrap(addresses);
        sessions.entry(key.clone()).insert_entry(session).get().admin.clone()
    }

    /// Closes the connection to a cluster that is gone, or that nobody asks anything.
    pub(crate) fn close(&self, key: &ClusterKey) {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner).remove(key);
    }

    fn connect(&self, key: &ClusterKey, authority: Option<&Secret>) -> Session {
        let security = authority.map(certified).transpose().unwrap_or_else(|error| {
            tracing::warn!(cluster = %key, error, "the operator has no certificate");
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
        let until = Timestamp::now().saturating_add(USED_MAX).unwrap_or(Timestamp::MAX);
        let certified = authority.map(|secret| (secret.resource_version(), until));
        Session { admin: Arc::new(admin), certified }
    }
}

/// TLS with a certificate of the operator.
fn certified(secret: &Secret) -> Result<Security, String> {
    let files = files(secret);
    let file = |name: &str| files.get(name).map(String::as_str).unwrap_or_default();
    let issued = Authority::from_pem(file(plan::AUTHORITY), file(plan::AUTHORITY_KEY))
        .and_then(|authority| authority.issue_to_node(MANAGER, &[], Timestamp::now(), VALID_DAYS))
        .map_err(|error| error.to_string())?;
    let keys = [
        ("ssl.keystore.key", issued.key),
        ("ssl.keystore.certificate.chain", issued.certificate),
        ("ssl.truststore.certificates", plan::trusted(&files)),
        // Brokers are dialled by the addresses of their pods. Only nodes have certificates for servers.
        ("ssl.endpoint.identification.algorithm", String::new()),
    ];
    let settings = TlsSettings::read(&|key| Some(keys.iter().find(|(name, _)| *name == key)?.1.clone()));
    let tls = settings.and_then(|settings| Tls::new(&settings)).map_err(|error| error.to_string())?;
    Ok(Security { tls: Some(tls), login: None })
}
