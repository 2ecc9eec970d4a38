//! Client quotas as stored in the metadata log.
//!
//! A quota applies to an entity with the types `user`, `client-id`, both of these, or `ip`. A name of `None` is the default for
//! all names. Unknown types and keys are retained, so that snapshots include them.

use std::collections::BTreeMap;

use bytestring::ByteString;
use imbl::OrdMap;
use milena_protocol::messages::metadata_records::client_quota_record::EntityData;
use milena_protocol::messages::metadata_records::{ClientQuotaRecord, MetadataRecord};

/// Maps each entity type to a name, or to `None` for the default.
pub type QuotaEntity = BTreeMap<ByteString, Option<ByteString>>;
/// Maps each quota key to its value.
pub type QuotaValues = OrdMap<ByteString, f64>;

/// The quotas of all entities.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ClientQuotas(OrdMap<QuotaEntity, QuotaValues>);

impl ClientQuotas {
    /// Returns the quotas of `entity`.
    pub fn get(&self, entity: &QuotaEntity) -> Option<&QuotaValues> {
        self.0.get(entity)
    }

    /// Iterates over all entities and their quotas.
    pub fn iter(&self) -> impl Iterator<Item = (&QuotaEntity, &QuotaValues)> {
        self.0.iter()
    }

    /// Returns true if any quota differs from `other`. The cost is proportional to the size of the difference.
    pub(super) fn differs(&self, other: &Self) -> bool {
        self.0.diff(&other.0).next().is_some()
    }

    pub(super) fn replay(&mut self, record: &ClientQuotaRecord) {
        // Copy the names, so that the image does not keep the log's read buffer in memory.
        let owned = |text: &ByteString| ByteString::from(&**text);
        let names = record.entity.iter();
        let entity: QuotaEntity =
            names.map(|it| (owned(&it.entity_type), it.entity_name.as_ref().map(owned))).collect();
        let mut values = self.0.get(&entity).cloned().unwrap_or_default();
        if record.remove {
            values.remove(&record.key);
        } else {
            values.insert(owned(&record.key), record.value);
        }
        if values.is_empty() {
            self.0.remove(&entity);
        } else {
            self.0.insert(entity, values);
        }
    }

    pub(super) fn records(&self) -> impl Iterator<Item = MetadataRecord> {
        self.iter().flat_map(|(entity, values)| {
            values.iter().map(|(key, value)| quota_record(entity, key, Some(*value)).into())
        })
    }
}

/// Returns the record that sets a quota, or removes it if `value` is `None`.
pub(crate) fn quota_record(entity: &QuotaEntity, key: &ByteString, value: Option<f64>) -> ClientQuotaRecord {
    let names =
        entity.iter().map(|(kind, name)| EntityData { entity_type: kind.clone(), entity_name: name.clone() });
    ClientQuotaRecord {
        entity: names.collect(),
        key: key.clone(),
        value: value.unwrap_or_default(),
        remove: value.is_none(),
    }
}
