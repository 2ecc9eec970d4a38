//! Decides which resource owns each user, and converts its spec to the desired state. This module does no I/O.
//!
//! If several resources name the same user, one resource owns the user until that resource is gone. A resource that has already
//! written state for the user is preferred. Otherwise the oldest resource is the owner. Ties are decided by namespace and name.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use kube::ResourceExt;

use super::acl::{self, AclEntry};
use super::certificate::Validity;
use super::rejection::Rejection;
use crate::crd::{KafkaCluster, KafkaUser, Quotas, SecretKeyRef, UserAuthentication, UserAuthenticationType};
use crate::deletion::is_for_earlier_cluster;
use crate::names::ClusterKey;

/// Default validity of a certificate, and the default number of days before its expiry at which it is renewed.
const VALIDITY_DAYS: u32 = 365;
const RENEWAL_DAYS: u32 = 30;

/// The desired state of a user.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ValidatedUser {
    /// The user name in SCRAM credentials and quotas.
    pub(super) name: String,
    pub(super) credential: Credential,
    pub(super) acls: BTreeSet<AclEntry>,
    /// Quota values by Kafka's quota key.
    pub(super) quotas: BTreeMap<String, f64>,
}

/// The kind of credential in a user's Secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Credential {
    /// The operator manages no credential, so the user has no Secret.
    External,
    /// A password, copied from another Secret if one is given.
    Password(Option<SecretKeyRef>),
    Certificate(Validity),
}

/// Whether a resource owns the user that it names.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Ownership {
    /// The cluster does not exist or is being deleted.
    Orphan,
    /// The resource may not manage the user. Any state that it wrote is removed.
    Denied(Rejection),
    Owner(ValidatedUser),
}

/// Returns the ownership of each of `users`, which all refer to the cluster `key`.
pub(super) fn resolve_ownership(
    key: &ClusterKey,
    cluster: Option<&KafkaCluster>,
    users: &[Arc<KafkaUser>],
) -> Vec<Ownership> {
    let Some(cluster) = cluster.filter(|cluster| cluster.metadata.deletion_timestamp.is_none()) else {
        return users.iter().map(|_| Ownership::Orphan).collect();
    };
    let mut owners: HashMap<String, &KafkaUser> = HashMap::new();
    for user in users.iter().filter(|user| may_own(key, cluster, user).is_ok()) {
        let owner = owners.entry(name(user)).or_insert(user);
        if seniority(user) < seniority(owner) {
            *owner = user;
        }
    }
    let ownership = |user: &Arc<KafkaUser>| match (may_own(key, cluster, user), owners.get(&name(user))) {
        _ if is_for_earlier_cluster(&user.metadata, cluster) => Ownership::Orphan,
        (Err(rejection), _) => Ownership::Denied(rejection),
        (Ok(()), Some(owner)) if owner.metadata.uid != user.metadata.uid => {
            let owner = format!("{}/{}", owner.namespace().unwrap_or_default(), owner.name_any());
            Ownership::Denied(Rejection::UserClaimed { principal: principal(&name(user)), owner })
        }
        (Ok(()), _) => Ownership::Owner(validate(user)),
    };
    users.iter().map(ownership).collect()
}

pub(super) fn may_own(key: &ClusterKey, cluster: &KafkaCluster, user: &KafkaUser) -> Result<(), Rejection> {
    let namespace = user.namespace().unwrap_or_default();
    let listed = |allowed: &String| *allowed == namespace || allowed == "*";
    if namespace != key.namespace && !cluster.spec.allowed_user_namespaces.iter().any(listed) {
        return Err(Rejection::NamespaceNotAllowed { cluster: key.clone(), namespace });
    }
    Ok(())
}

/// Returns the sort key for ownership. The resource with the smallest key owns the user.
fn seniority(user: &KafkaUser) -> impl Ord + use<> {
    let principal = principal(&name(user));
    let has_written = user
        .status
        .as_ref()
        .is_some_and(|status| !status.written.is_empty() && status.principal.as_ref() == Some(&principal));
    let created = user.metadata.creation_timestamp.as_ref().map(|time| time.0);
    (!has_written, created, user.namespace(), user.name_any())
}

/// Returns the Kafka user name. For certificate authentication, it is the certificate's whole subject.
fn name(user: &KafkaUser) -> String {
    match user.spec.authentication.as_ref().map(|authentication| authentication.kind) {
        Some(UserAuthenticationType::Tls | UserAuthenticationType::TlsExternal) => {
            format!("CN={}", user.name_any())
        }
        Some(UserAuthenticationType::ScramSha512) | None => user.name_any(),
    }
}

/// Returns the ACL principal of the user `name`.
pub(super) fn principal(name: &str) -> String {
    format!("User:{name}")
}

/// Returns the user name in a principal.
pub(super) fn name_of(principal: &str) -> Option<&str> {
    principal.strip_prefix("User:")
}

fn validate(user: &KafkaUser) -> ValidatedUser {
    let acls = user.spec.authorization.as_ref().map(|authorization| authorization.acls.as_slice());
    ValidatedUser {
        name: name(user),
        credential: credential(user.spec.authentication.as_ref()),
        acls: acl::expand(acls.unwrap_or_default()),
        quotas: user.spec.quotas.as_ref().map(quotas).unwrap_or_default(),
    }
}

fn credential(authentication: Option<&UserAuthentication>) -> Credential {
    let Some(authentication) = authentication else { return Credential::External };
    match authentication.kind {
        UserAuthenticationType::TlsExternal => Credential::External,
        UserAuthenticationType::ScramSha512 => {
            let from = authentication.password.as_ref().map(|password| &password.value_from.secret_key_ref);
            Credential::Password(from.cloned())
        }
        UserAuthenticationType::Tls => Credential::Certificate(Validity {
            days: authentication.validity_days.unwrap_or(VALIDITY_DAYS),
            renewal_days: authentication.renewal_days.unwrap_or(RENEWAL_DAYS),
        }),
    }
}

fn quotas(quotas: &Quotas) -> BTreeMap<String, f64> {
    #[allow(clippy::cast_precision_loss, reason = "Kafka keeps quotas as floating-point numbers")]
    let bytes = |rate: Option<i64>| rate.map(|rate| rate as f64);
    let all = [
        ("producer_byte_rate", bytes(quotas.producer_byte_rate)),
        ("consumer_byte_rate", bytes(quotas.consumer_byte_rate)),
        ("request_percentage", quotas.request_percentage),
        ("controller_mutation_rate", quotas.controller_mutation_rate),
    ];
    all.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect()
}

#[cfg(test)]
mod tests;
