//! The ownership entry of a KafkaUser: the credential, ACLs and quotas that it has written to Kafka.

use std::sync::Arc;

use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use super::member::ManagedUser;
use super::plan::ManagedState;
use super::validate::principal;
use crate::crd::{KafkaUser, ManagedEntries};
use crate::ownership::OwnershipStore;

#[derive(Debug, Default, Serialize, Deserialize)]
struct Claim {
    principal: Option<String>,
    written: ManagedEntries,
}

/// Returns the name of a resource's entry.
pub(super) fn name(user: &KafkaUser) -> String {
    format!("{}_{}", user.namespace().unwrap_or_default(), user.name_any())
}

/// Returns `user` with the principal and the written state of its entry in the status.
pub(super) fn recorded(store: &OwnershipStore, user: &Arc<KafkaUser>) -> Arc<KafkaUser> {
    let claim = store.get::<Claim>(&name(user));
    if claim.is_none() && store.trusts_status(&user.metadata) {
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
    let claim = Claim { principal: Some(principal(&user.name)), written: written.into() };
    store.set(&name(&user.resource), (!written.is_empty()).then_some(&claim));
}
