//! What the authority of a cluster gives to its users: their certificates, and what verifies the brokers.

use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;

use super::rejection::Refusal;
use super::secret::TRUSTED;
use crate::ca::Authority;
use crate::names::ClusterKey;
use crate::operator::Operator;

/// The key of the authority, in PEM.
const KEY: &str = "ca.key";

#[derive(Debug)]
pub(super) struct Issuer {
    pub(super) authority: Result<Authority, Refusal>,
    /// What verifies the brokers, in PEM; absent in a cluster without certificates.
    pub(super) trusted: Option<String>,
    /// The versions of the Secrets that this is from.
    pub(super) version: String,
}

impl Issuer {
    pub(super) fn of(operator: &Operator, key: &ClusterKey) -> Self {
        let secret = |name: String| operator.caches.certificates.get(&key.namespace, &name);
        let (authority, trust) = (secret(key.authority_secret()), secret(key.trust_secret()));
        let version =
            |secret: Option<&Secret>| secret.and_then(ResourceExt::resource_version).unwrap_or_default();
        Self {
            version: format!("{}/{}", version(authority.as_deref()), version(trust.as_deref())),
            authority: match &authority {
                Some(secret) => read(secret),
                None => Err(Refusal::NoAuthority { cluster: key.clone() }),
            },
            trusted: trust.map(|secret| text(&secret, TRUSTED)).filter(|text| !text.is_empty()),
        }
    }
}

fn read(secret: &Secret) -> Result<Authority, Refusal> {
    let authority = Authority::from_pem(&text(secret, TRUSTED), &text(secret, KEY));
    authority
        .map_err(|error| Refusal::NotIssued { message: format!("Secret {}: {error}", secret.name_any()) })
}

fn text(secret: &Secret, key: &str) -> String {
    let value = secret.data.as_ref().and_then(|data| data.get(key));
    value.map(|value| String::from_utf8_lossy(&value.0).into_owned()).unwrap_or_default()
}
