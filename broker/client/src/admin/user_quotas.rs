//! Per-broker quotas of users (KIP-546).

use std::collections::BTreeMap;

use milena_protocol::messages::alter_client_quotas::{OpData, RequestEntityData, RequestEntryData};
use milena_protocol::messages::describe_client_quotas::{ComponentData, EntityData, EntryData};
use milena_protocol::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};

use super::{Admin, CHANGES_PER_REQUEST_MAX, PerItem, text};
use crate::{ClientError, Refused};

/// The entity type of user quotas.
const USER: &str = "user";
/// The match type that selects all named entities, but not the default entity.
const ANY_NAME: i8 = 2;

/// The quotas of a user by their keys, such as `producer_byte_rate`.
pub type Quotas = BTreeMap<String, f64>;

impl Admin {
    /// Returns the quotas that are set on a user alone, without a client id.
    pub async fn describe_user_quotas(&self) -> Result<BTreeMap<String, Quotas>, ClientError> {
        let component = ComponentData { entity_type: text(USER), match_type: ANY_NAME, r#match: None };
        let request = DescribeClientQuotasRequest { components: vec![component], strict: true };
        let response = self.connection().await?.send(&request).await?;
        Refused::check(response.error_code, response.error_message.as_ref())?;
        let user_quotas = |entry: EntryData| {
            let [EntityData { entity_name: Some(name), .. }] = entry.entity.as_slice() else { return None };
            let values = entry.values.iter().map(|value| (value.key.to_string(), value.value));
            Some((name.to_string(), values.collect()))
        };
        Ok(response.entries.unwrap_or_default().into_iter().filter_map(user_quotas).collect())
    }

    /// Sets quotas of users. A `None` value removes the quota. Other quotas are unchanged.
    pub async fn alter_user_quotas(
        &self,
        changes: &BTreeMap<String, BTreeMap<String, Option<f64>>>,
    ) -> Result<PerItem<String, ()>, ClientError> {
        let changes: Vec<_> = changes.iter().collect();
        let mut results = BTreeMap::new();
        for changes in changes.chunks(CHANGES_PER_REQUEST_MAX) {
            let entries = changes.iter().map(|(user, quotas)| entry(user, quotas)).collect();
            let request = AlterClientQuotasRequest { entries, validate_only: false };
            let response = self.connection().await?.send(&request).await?;
            results.extend(response.entries.into_iter().filter_map(|entry| {
                let user = entry.entity.first()?.entity_name.as_ref()?.to_string();
                Some((user, Refused::check(entry.error_code, entry.error_message.as_ref())))
            }));
        }
        Ok(results)
    }
}

fn entry(user: &str, quotas: &BTreeMap<String, Option<f64>>) -> RequestEntryData {
    let change = |(key, value): (&String, &Option<f64>)| OpData {
        key: text(key),
        value: value.unwrap_or_default(),
        remove: value.is_none(),
    };
    RequestEntryData {
        entity: vec![RequestEntityData { entity_type: text(USER), entity_name: Some(text(user)) }],
        ops: quotas.iter().map(change).collect(),
    }
}
