//! AlterClientQuotas. Each entity in a request is changed independently and atomically. Only changed values produce records.
//!
//! Source: `ClientQuotaControlManager` of Apache Kafka, with two deliberate differences. If an entity appears twice in a request,
//! Milena returns an error and changes none of its quotas, while Kafka changes them despite the error. Milena also rejects NaN.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use bytestring::ByteString;
use milena_protocol::ErrorCode;
use milena_protocol::messages::alter_client_quotas::{OpData, RequestEntryData};
use milena_protocol::messages::metadata_records::MetadataRecord;

use super::request::AlterClientQuotas;
use super::{Controller, ControllerReply, Decision, RECORDS_PER_REQUEST_MAX, Rejection};
use crate::metadata::{QuotaEntity, quota_record};
use crate::quota::Kind;
use crate::quota::limits::{CLIENT_ID, IP, USER};

/// The largest value of a Java `long`.
const LONG_MAX: f64 = i64::MAX as f64;
const INT_MAX: f64 = i32::MAX as f64;

impl Controller {
    pub(super) fn alter_quotas(&self, change: AlterClientQuotas) -> Decision {
        let AlterClientQuotas { entries, hosts, validate_only } = change;
        let mut outcomes = BTreeMap::<QuotaEntity, Result<Vec<MetadataRecord>, Rejection>>::new();
        for RequestEntryData { entity, ops } in entries {
            let entity: QuotaEntity =
                entity.into_iter().map(|named| (named.entity_type, named.entity_name)).collect();
            let outcome = match outcomes.remove(&entity) {
                None => self.alter_entity(&entity, &ops, &hosts),
                Some(_) => Err(invalid(format!("Ignoring duplicate entity {}", text(&entity)))),
            };
            outcomes.insert(entity, outcome);
        }
        let records = outcomes.values().flatten().flatten();
        if records.clone().count() > RECORDS_PER_REQUEST_MAX {
            let message =
                format!("Cannot change more than {RECORDS_PER_REQUEST_MAX} quotas in a single operation.");
            let rejection = Rejection::new(ErrorCode::PolicyViolation, message);
            let rejected = outcomes.into_keys().map(|entity| (entity, Err(rejection.clone())));
            return (Vec::new(), ControllerReply::QuotasAltered(rejected.collect()));
        }
        let records = if validate_only { Vec::new() } else { records.cloned().collect() };
        let results = outcomes.into_iter().map(|(entity, outcome)| (entity, outcome.map(drop)));
        (records, ControllerReply::QuotasAltered(results.collect()))
    }

    fn alter_entity(
        &self,
        entity: &QuotaEntity,
        ops: &[OpData],
        hosts: &BTreeSet<ByteString>,
    ) -> Result<Vec<MetadataRecord>, Rejection> {
        let kinds = kinds(entity, hosts)?;
        let mut keys = BTreeSet::new();
        if let Some(twice) = ops.iter().find(|op| !keys.insert(&op.key)) {
            return Err(invalid(format!("Duplicate quota key {}", twice.key)));
        }
        let current = self.image.quotas().get(entity);
        let mut records = Vec::new();
        for op in ops {
            let before = current.and_then(|values| values.get(&op.key)).copied();
            let after = (!op.remove).then_some(op.value);
            if let Some(value) = after {
                check_value(kinds, &op.key, value)?;
            }
            if before != after {
                records.push(quota_record(entity, &op.key, after).into());
            }
        }
        Ok(records)
    }
}

fn invalid(message: String) -> Rejection {
    Rejection::new(ErrorCode::InvalidRequest, message)
}

/// Formats an entity as Kafka does.
fn text(entity: &QuotaEntity) -> String {
    let name = |name: &Option<ByteString>| name.as_deref().unwrap_or("null").to_owned();
    let names: Vec<String> = entity.iter().map(|(kind, it)| format!("{kind}={}", name(it))).collect();
    format!("ClientQuotaEntity(entries={{{}}})", names.join(", "))
}

/// Validates an entity and returns the quota types that apply to it. `hosts` contains the host names that could be resolved.
fn kinds(entity: &QuotaEntity, hosts: &BTreeSet<ByteString>) -> Result<&'static [Kind], Rejection> {
    if let Some(kind) = entity.keys().find(|kind| ![USER, CLIENT_ID, IP].contains(&&***kind)) {
        return Err(invalid(format!("Unhandled client quota entity type: {kind}")));
    }
    let is_empty = |name: &Option<ByteString>| name.as_ref().is_some_and(|name| name.is_empty());
    if let Some((kind, _)) = entity.iter().find(|(_, name)| is_empty(name)) {
        return Err(invalid(format!("Empty {kind} not supported")));
    }
    match entity.get(IP) {
        None if entity.is_empty() => Err(invalid("Invalid empty client quota entity".to_owned())),
        None => Ok(&Kind::CLIENT_QUOTAS),
        Some(_) if entity.len() > 1 => {
            let message =
                "Invalid quota entity combination, IP entity should not be combined with User or ClientId";
            Err(invalid(message.to_owned()))
        }
        Some(Some(host)) if host.parse::<IpAddr>().is_err() && !hosts.contains(host) => {
            Err(invalid(format!("{host} is not a valid IP or resolvable host.")))
        }
        Some(_) => Ok(&[Kind::Connections]),
    }
}

fn check_value(kinds: &[Kind], key: &str, value: f64) -> Result<(), Rejection> {
    let Some(kind) = kinds.iter().find(|kind| kind.key() == key) else {
        return Err(invalid(format!("Invalid configuration key {key}")));
    };
    // This comparison also rejects NaN.
    if !matches!(value.partial_cmp(&0.0), Some(std::cmp::Ordering::Greater)) {
        return Err(invalid(format!("Quota {key} must be greater than 0")));
    }
    let (value_max, name) = match kind {
        Kind::Produced | Kind::Fetched => (LONG_MAX, "a LONG"),
        Kind::Connections => (INT_MAX, "an INT"),
        Kind::Time | Kind::Mutations => return Ok(()),
    };
    if value > value_max {
        return Err(invalid(format!("Proposed value for {key} is too large for {name}.")));
    }
    if value.fract() > 1e-6 {
        return Err(invalid(format!("{key} cannot be a fractional value.")));
    }
    Ok(())
}
