//! The ownership entry of a KafkaUser: the credential, ACLs and quotas that it has written to Kafka.

use std::collections::HashMap;
use std::sync::Arc;

use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use super::member::ManagedUser;
use super::plan::ManagedState;
use super::rejection::Rejection;
use super::validate::{self, Ownership, principal};
use crate::conditions::Health;
use crate::crd::{KafkaCluster, KafkaUser, ManagedEntries};
use crate::names::ClusterKey;
use crate::ownership::OwnershipStore;

#[derive(Debug, Default, Serialize, Deserialize)]
struct Claim {
    /// The resource that last managed the user.
    uid: Option<String>,
    principal: Option<String>,
    written: ManagedEntries,
}

/// Returns the name of a resource's entry.
pub(super) fn name(user: &KafkaUser) -> String {
    format!("{}_{}", user.namespace().unwrap_or_default(), user.name_any())
}

/// Decides what each of `users` may write and must remove. An error is the state to report for a resource that does neither.
pub(super) fn resolve(
    store: &OwnershipStore,
    key: &ClusterKey,
    cluster: Option<&KafkaCluster>,
    users: &[Arc<KafkaUser>],
) -> Vec<Result<ManagedUser, Health>> {
    let holder = |name: String| Some((store.get::<Claim>(&name)?.principal?, name.replacen('_', "/", 1)));
    let holders: HashMap<String, String> = store.names().into_iter().filter_map(holder).collect();
    let trusts_status = |user: &KafkaUser| {
        // A deleted ConfigMap is repaired for allowed namespaces, which can grant themselves every permission anyway.
        let repairs = !store.has_shard(&name(user))
            && cluster.is_some_and(|cluster| validate::may_own(key, cluster, user).is_ok());
        (repairs || store.trusts_status(&user.metadata))
            && recorded_principal(user).is_none_or(|principal| !holders.contains_key(principal))
    };
    let recorded: Vec<_> = users.iter().map(|user| recorded(store, user, trusts_status(user))).collect();
    let ownerships = validate::resolve_ownership(key, cluster, &recorded);
    let mut resolved = Vec::with_capacity(users.len());
    for ((user, recorded), mut ownership) in users.iter().zip(recorded).zip(ownerships) {
        if let Ownership::Owner(desired) = &ownership {
            let principal = principal(&desired.name);
            // The holder may be unreadable or not restored yet.
            if recorded_principal(&recorded) != Some(&principal)
                && let Some(owner) = holders.get(&principal).cloned()
            {
                ownership = Ownership::Denied(Rejection::UserClaimed { principal, owner });
            }
        }
        let is_inherited =
            || store.get::<Claim>(&name(user)).is_some_and(|claim| claim.uid != user.metadata.uid);
        resolved.push(match ownership {
            Ownership::Denied(rejection) if is_inherited() => Err(rejection.health()),
            ownership => ManagedUser::new(user, &recorded, ownership),
        });
    }
    resolved
}

fn recorded_principal(user: &KafkaUser) -> Option<&String> {
    user.status.as_ref()?.principal.as_ref()
}

/// Returns `user` with the principal and the written state of its entry in the status.
fn recorded(store: &OwnershipStore, user: &Arc<KafkaUser>, trusts_status: bool) -> Arc<KafkaUser> {
    let claim = store.get::<Claim>(&name(user));
    if claim.is_none() && trusts_status {
        return user.clone();
    }
    let claim = claim.unwrap_or_default();
    let mut user = KafkaUser::clone(user);
    let status = user.status.get_or_insert_default();
    status.principal = claim.principal;
    status.written = claim.written;
    Arc::new(user)
}

/// Sets the entry of a resource, or removes it if `written` is empty.
pub(super) fn set(store: &mut OwnershipStore, user: &ManagedUser, written: &ManagedState) {
    let claim =
        Claim { uid: user.resource.uid(), principal: Some(principal(&user.name)), written: written.into() };
    store.set(&name(&user.resource), (!written.is_empty()).then_some(&claim));
}
