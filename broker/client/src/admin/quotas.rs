//! Quotas of clients.

use std::collections::BTreeMap;

use milena_protocol::messages::alter_client_quotas::{OpData, RequestEntityData, RequestEntryData};
use milena_protocol::messages::describe_client_quotas::{ComponentData, EntryData};
use milena_protocol::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};

use super::{Admin, PerItem, text};
use crate::{ClientError, Refused};

/// The entity that a quota applies to: a name per type (`user`, `client-id` or `ip`). `None` is the default entity.
pub type QuotaEntity = BTreeMap<String, Option<String>>;

/// Selects which entity names of a type match.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QuotaMatch {
    /// Exactly this name, or the default entity if `None`.
    One(Option<String>),
    /// All names and the default entity.
    Any,
}

impl Admin {
    /// Returns the quotas of the entities that match `filter`, by entity and quota key. An entity matches only if it has exactly
    /// the entity types in `filter`.
    pub async fn describe_client_quotas(
        &self,
        filter: &BTreeMap<String, QuotaMatch>,
    ) -> Result<BTreeMap<QuotaEntity, BTreeMap<String, f64>>, ClientError> {
        let component = |(kind, quota_match): (&String, &QuotaMatch)| {
            let (match_type, name) = match quota_match {
                QuotaMatch::One(Some(name)) => (0, Some(text(name))),
                QuotaMatch::One(None) => (1, None),
                QuotaMatch::Any => (2, None),
            };
            ComponentData { entity_type: text(kind), match_type, r#match: name }
        };
        let components = filter.iter().map(component).collect();
        let request = DescribeClientQuotasRequest { components, strict: true };
        let response = self.connection().await?.send(&request).await?;
        Refused::check(response.error_code, response.error_message.as_ref())?;
        Ok(response.entries.into_iter().flatten().map(entry).collect())
    }

    /// Sets or removes (`None`) quotas by entity and key, and leaves other keys unchanged. `validate_only` only validates the
    /// changes.
    pub async fn alter_client_quotas(
        &self,
        changes: &[(QuotaEntity, BTreeMap<String, Option<f64>>)],
        validate_only: bool,
    ) -> Result<PerItem<QuotaEntity, ()>, ClientError> {
        let entries = changes.iter().map(alteration).collect();
        let request = AlterClientQuotasRequest { entries, validate_only };
        let response = self.connection().await?.send(&request).await?;
        let result = response.entries.into_iter().map(|entry| {
            let names = entry.entity.into_iter();
            let names = names.map(|it| (it.entity_type.to_string(), it.entity_name.map(|it| it.to_string())));
            (names.collect(), Refused::check(entry.error_code, entry.error_message.as_ref()))
        });
        Ok(result.collect())
    }
}

fn entry(entry: EntryData) -> (QuotaEntity, BTreeMap<String, f64>) {
    let names = entry.entity.into_iter();
    let names = names.map(|it| (it.entity_type.to_string(), it.entity_name.map(|it| it.to_string())));
    (names.collect(), entry.values.into_iter().map(|it| (it.key.to_string(), it.value)).collect())
}

fn alteration((entity, values): &(QuotaEntity, BTreeMap<String, Option<f64>>)) -> RequestEntryData {
    let names = entity.iter().map(|(kind, name)| RequestEntityData {
        entity_type: text(kind),
        entity_name: name.as_deref().map(text),
    });
    let ops = values.iter().map(|(key, value)| OpData {
        key: text(key),
        value: value.unwrap_or_default(),
        remove: value.is_none(),
    });
    RequestEntryData { entity: names.collect(), ops: ops.collect() }
}
