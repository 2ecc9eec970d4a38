//! `kafka-configs` for the quotas of users, client ids and IP addresses. It also changes and shows the passwords of users.
//!
//! Apache Kafka's tool prints entities and keys in hash order. This tool sorts them.

use std::collections::BTreeMap;
use std::io::Write as _;

use milena_client::admin::{QuotaEntity, QuotaMatch};

use super::{Entity, users};
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::{Out, java};

const CLIENT_QUOTA_KEYS: [&str; 4] =
    ["producer_byte_rate", "consumer_byte_rate", "request_percentage", "controller_mutation_rate"];
const IP_QUOTA_KEYS: [&str; 1] = ["connection_creation_rate"];

impl Entity {
    /// Returns the entity type as the quota APIs name it.
    fn quota_type(&self) -> String {
        match self.kind {
            "users" => "user",
            "clients" => "client-id",
            _ => "ip",
        }
        .to_owned()
    }
}

pub(super) async fn alter(
    cluster: &Cluster,
    entities: &[Entity],
    added: &[(String, String)],
    deleted: &[String],
    out: &mut Out,
) -> Result<(), Failure> {
    let fail = |message: String| Err(Failure::Failed(message));
    if entities.iter().any(|entity| entity.name.is_none()) {
        return fail("An entity name must be specified for every entity type".to_owned());
    }
    let keys: Vec<&str> = added.iter().map(|(key, _)| key).chain(deleted).map(String::as_str).collect();
    if let [Entity { kind: "users", name: Some(user), .. }] = entities
        && keys.iter().any(|key| users::is_mechanism(key))
    {
        if user.is_empty() {
            return fail("The default user entity cannot have a password".to_owned());
        }
        if !keys.iter().all(|key| users::is_mechanism(key)) {
            let message = "Cannot alter both quota and SCRAM credential configs simultaneously for 'users'";
            return fail(message.to_owned());
        }
        return users::alter(cluster, user, added, deleted, out).await;
    }
    let kind = entities[0].kind;
    let known = if kind == "ips" { &IP_QUOTA_KEYS[..] } else { &CLIENT_QUOTA_KEYS };
    if let Some(unknown) = keys.iter().find(|key| !known.contains(key)) {
        return fail(format!("{unknown} is not a quota for {kind}; valid quotas are {}", known.join(", ")));
    }
    let before = quotas(cluster, entities).await?.into_values().next().unwrap_or_default();
    let missing: Vec<&str> =
        deleted.iter().map(String::as_str).filter(|key| !before.contains_key(*key)).collect();
    if !missing.is_empty() {
        return fail(format!("Invalid config(s): {}", missing.join(",")));
    }
    let mut values: BTreeMap<String, Option<f64>> = BTreeMap::new();
    for (key, value) in added {
        let unreadable =
            |_| Failure::Failed(format!("Cannot parse quota configuration value for {key}: {value}"));
        values.insert(key.clone(), Some(value.parse().map_err(unreadable)?));
    }
    values.extend(deleted.iter().map(|key| (key.clone(), None)));
    let name = |entity: &Entity| entity.name.clone().filter(|name| !name.is_empty());
    let entity: QuotaEntity = entities.iter().map(|entity| (entity.quota_type(), name(entity))).collect();
    let results = cluster.admin.alter_client_quotas(&[(entity, values)], false).await?;
    results.into_values().collect::<Result<(), _>>()?;
    entities[0].print_updated(out)
}

/// Returns the quotas that match the given entities. A quota must have exactly the same entity types, and the same name wherever
/// a name is given.
async fn quotas(
    cluster: &Cluster,
    entities: &[Entity],
) -> Result<BTreeMap<QuotaEntity, BTreeMap<String, f64>>, Failure> {
    let requested = |entity: &Entity| match entity.name.as_deref() {
        None => QuotaMatch::Any,
        Some("") => QuotaMatch::One(None),
        Some(name) => QuotaMatch::One(Some(name.to_owned())),
    };
    let filter = entities.iter().map(|entity| (entity.quota_type(), requested(entity))).collect();
    Ok(cluster.retry(async || cluster.admin.describe_client_quotas(&filter).await).await?)
}

pub(super) async fn describe(cluster: &Cluster, entities: &[Entity], out: &mut Out) -> Result<(), Failure> {
    for (entity, values) in quotas(cluster, entities).await? {
        let name = |(kind, printed): (&str, &str)| {
            entity.get(kind).map(|name| match name {
                Some(name) => format!("{printed} '{name}'"),
                None => format!("the default {printed}"),
            })
        };
        let types = [("user", "user-principal"), ("client-id", "client-id"), ("ip", "ip")];
        let names: Vec<String> = types.into_iter().filter_map(name).collect();
        let values = values.iter().map(|(key, value)| format!("{key}={}", java::double(*value)));
        let values: Vec<String> = values.collect();
        writeln!(out, "Quota configs for {} are {}", names.join(", "), values.join(", "))?;
    }
    match entities {
        [Entity { kind: "users", name, .. }] if name.as_deref() != Some("") => {
            users::describe(cluster, name.as_deref(), out).await
        }
        _ => Ok(()),
    }
}
