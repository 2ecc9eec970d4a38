//! Decodes Avro's binary encoding to JSON.

use std::collections::{BTreeMap, BTreeSet};

use serde_avro_fast::Schema;
use serde_avro_fast::de::DeserializerState;
use serde_json::Value;
use serde_transcode::Transcoder;

use super::error::SchemaError;
use super::json;
use super::registry::{Sources, check_name};

/// Maximum total number of fields in a schema's record types. The fields of a nested record type are counted again for each use
/// of that type. The parser's cycle check visits all these fields, and their number can double with each record type.
const EXPANDED_FIELDS_MAX: usize = 1_000_000;

/// A schema and the schemas that it references. The parser accepts only one document, so they are combined as the branches of a
/// union.
#[derive(Debug)]
pub(super) struct Avro(Schema);

impl Avro {
    pub(super) fn compile(sources: &Sources) -> Result<Self, SchemaError> {
        let branches: Vec<_> =
            [&sources.main].into_iter().chain(sources.references.values()).map(String::as_str).collect();
        let text = format!("[{}]", branches.join(","));
        let document: Value = serde_json::from_str(&text)?;
        let mut records = Records::default();
        records.add(&document, "")?;
        records.check_expansion()?;
        Ok(Self(text.parse::<Schema>()?))
    }

    pub(super) fn decode(&self, payload: &[u8], bytes_max: usize) -> Result<String, SchemaError> {
        // The compiled schema is a union of the main schema and its references. A leading zero byte selects the main schema.
        let datum = [&[0], payload].concat();
        Ok(json::write(
            &Transcoder::new(DeserializerState::from_slice(&datum, &self.0).deserializer()),
            bytes_max,
        )?)
    }
}

/// A namespace and a name.
type Name<'a> = (&'a str, &'a str);

#[derive(Default)]
struct Records<'a> {
    /// The field types of each record; `None` for a union, an array or a map.
    fields: BTreeMap<Name<'a>, Vec<Option<Name<'a>>>>,
    /// Unqualified names of arrays and maps. `references` holds the unqualified names of referenced types.
    containers: BTreeSet<&'a str>,
    references: BTreeSet<&'a str>,
}

impl<'a> Records<'a> {
    /// Adds the record types that `node` defines. Returns the type name of `node`, or `None` if it has no name.
    fn add(&mut self, node: &'a Value, namespace: &'a str) -> Result<Option<Name<'a>>, SchemaError> {
        if let Some(reference) = node.as_str() {
            let name = qualify(reference, namespace);
            self.references.insert(name.1);
            return Ok(Some(name));
        }
        for child in node.as_array().into_iter().flatten().chain(node.get("items")).chain(node.get("values"))
        {
            self.add(child, namespace)?;
        }
        let Some(name) = node["name"].as_str() else { return Ok(None) };
        let name = qualify(name, node["namespace"].as_str().unwrap_or(namespace));
        check_name(name.0.len() + name.1.len())?;
        // Treat an object in `type` as an array or map too, because the parser also accepts the form `{"array": null}`.
        if node["type"].is_object() || matches!(node["type"].as_str(), Some("array" | "map")) {
            self.containers.insert(name.1);
        }
        for field in node["fields"].as_array().into_iter().flatten() {
            // The parser also accepts a field in the form `[name, type]`.
            let kind = self.add(field.get("type").unwrap_or(&field[1]), name.0)?;
            self.fields.entry(name).or_default().push(kind);
        }
        Ok(Some(name))
    }

    fn check_expansion(&self) -> Result<(), SchemaError> {
        // Reject references to arrays or maps, which Avro does not allow. The parser would accept such a reference and expand it
        // without a limit.
        if let Some(name) = self.containers.intersection(&self.references).next() {
            return Err(SchemaError::ContainerReference { name: (*name).to_owned() });
        }
        self.count_fields(self.fields.values().flatten(), &mut BTreeMap::new()).map(drop)
    }

    /// Counts `fields` and their nested fields. `counts` has the result for each record, or `None` while it is being counted.
    fn count_fields<'s>(
        &'s self,
        fields: impl Iterator<Item = &'s Option<Name<'a>>>,
        counts: &mut BTreeMap<Name<'a>, Option<usize>>,
    ) -> Result<usize, SchemaError> {
        let mut count = 0;
        for field in fields {
            count += 1;
            if let Some((name, nested)) = field.and_then(|name| self.fields.get_key_value(&name)) {
                if !counts.contains_key(name) {
                    counts.insert(*name, None);
                    let nested = self.count_fields(nested.iter(), counts)?;
                    counts.insert(*name, Some(nested));
                }
                count +=
                    counts[name].ok_or_else(|| SchemaError::ContainsItself { name: name.1.to_owned() })?;
            }
            if count > EXPANDED_FIELDS_MAX {
                return Err(SchemaError::TooManyFields { max: EXPANDED_FIELDS_MAX });
            }
        }
        Ok(count)
    }
}

fn qualify<'a>(name: &'a str, namespace: &'a str) -> Name<'a> {
    name.rsplit_once('.').unwrap_or((namespace, name))
}
