//! Schema helpers for cases that the derive macro cannot generate.

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A Kafka config value. Users write `7`, `0.5`, `true` or `"compact"`, and each is converted to a string for Kafka.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, derive_more::Display)]
#[serde(untagged)]
#[display("{}", self.text().unwrap_or_default())]
pub(crate) enum ConfigValue {
    Text(String),
    Flag(bool),
    Number(serde_json::Number),
    /// An object, a list or null. Validation rejects it later, so that the error can name the key.
    Other(Value),
}

impl ConfigValue {
    /// Returns the value as a string, or `None` for objects, lists and null.
    pub(crate) fn text(&self) -> Option<String> {
        match self {
            Self::Text(text) => Some(text.clone()),
            Self::Flag(flag) => Some(flag.to_string()),
            Self::Number(number) => Some(number.to_string()),
            Self::Other(_) => None,
        }
    }
}

impl JsonSchema for ConfigValue {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> std::borrow::Cow<'static, str> {
        "ConfigValue".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"x-kubernetes-preserve-unknown-fields": true})
    }
}

/// Returns the schema of an embedded Kubernetes type without descriptions, which would add hundreds of kilobytes to the CRD.
pub(crate) fn bare<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    let mut value = generator.subschema_for::<T>().to_value();
    strip_descriptions(&mut value);
    Schema::try_from(value).expect("a schema without descriptions is still a schema")
}

/// Returns the schema of a list of arbitrary objects. The full schema of these objects would double the size of the CRD. The API
/// server still validates them later, as part of the object that the operator generates.
pub(crate) fn objects(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "array",
        "maxItems": 64,
        "items": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
    })
}

fn strip_descriptions(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            if fields.get("description").is_some_and(Value::is_string) {
                fields.remove("description");
            }
            fields.values_mut().for_each(strip_descriptions);
        }
        Value::Array(items) => items.iter_mut().for_each(strip_descriptions),
        _ => {}
    }
}

/// Joins the lines of descriptions, because `kubectl explain` wraps text itself. Also removes `nullable`, because a null would
/// pass `has()` and then break the CEL rules that read the field. Adds the bounds of 32-bit integers, because the API server
/// ignores their `format`.
pub(crate) fn tidy(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            if let Some(Value::String(text)) = fields.get_mut("description") {
                *text = text.split_whitespace().collect::<Vec<_>>().join(" ");
            }
            if fields.get("nullable").is_some_and(Value::is_boolean) {
                fields.remove("nullable");
            }
            if fields.get("format").is_some_and(|format| format == "int32") {
                fields.entry("minimum").or_insert(i32::MIN.into());
                fields.entry("maximum").or_insert(i32::MAX.into());
            }
            fields.values_mut().for_each(tidy);
        }
        Value::Array(items) => items.iter_mut().for_each(tidy),
        _ => {}
    }
}
