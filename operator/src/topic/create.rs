//! Creates topics, and records their owners both before and after the request.

use std::collections::BTreeMap;

use milena_client::admin::NewTopic;
use milena_client::{Admin, ClientError};
use milena_core::clamp;

use super::Owner;
use super::apply::{Outcomes, merge, split};
use super::claim::Claim;
use crate::operator::Operator;
use crate::ownership::OwnershipStore;

/// Creates `topics`. A topic whose owner cannot be recorded is not created, and has no outcome.
pub(super) async fn create(
    operator: &Operator,
    admin: &Admin,
    store: &mut OwnershipStore,
    owners: &mut [Owner],
    topics: Vec<NewTopic>,
) -> Result<Outcomes, ClientError> {
    let mut outcomes = Outcomes::new();
    for topics in split(topics, |new| 1 + clamp::count(new.partitions.unwrap_or(1)) + new.configs.len()) {
        outcomes.extend(create_in_one_request(operator, admin, store, owners, topics).await?);
    }
    Ok(outcomes)
}

async fn create_in_one_request(
    operator: &Operator,
    admin: &Admin,
    store: &mut OwnershipStore,
    owners: &mut [Owner],
    mut topics: Vec<NewTopic>,
) -> Result<Outcomes, ClientError> {
    let mut outcomes = Outcomes::new();
    // Validate first. Otherwise a spec that Kafka rejects would claim the name again in every reconcile.
    for (name, result) in admin.create_topics(&topics, true).await? {
        merge(&mut outcomes, result.err().map(|error| (name, Err(error))), None);
    }
    topics.retain(|new| !outcomes.contains_key(&new.name));
    let mut owners: BTreeMap<_, _> = owners.iter_mut().map(|owner| (owner.name.clone(), owner)).collect();
    for new in &topics {
        let Some(owner) = owners.get_mut(&new.name) else { continue };
        owner.claim = Some(Claim::for_creation(&owner.resource, new));
        store.set(&new.name, owner.claim.as_ref());
    }
    store.save(operator).await;
    topics.retain(|new| store.failure(&new.name).is_none());
    if topics.is_empty() {
        return Ok(outcomes);
    }
    for (name, result) in admin.create_topics(&topics, false).await? {
        let Some(owner) = owners.get_mut(&name) else { continue };
        match &result {
            Ok(id) => owner.claim = Some(Claim::new(&owner.resource, Some(id.to_string()))),
            // After a timeout, Kafka may still create the topic.
            Err(error) if error.code.retriable() => {}
            Err(_) => owner.cancel_creation(),
        }
        store.set(&name, owner.claim.as_ref());
        merge(&mut outcomes, [(name, result.map(|_| ()))], None);
    }
    store.save(operator).await;
    Ok(outcomes)
}
