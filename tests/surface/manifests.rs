//! The schemas of the CRDs and the values of the chart, without their descriptions.

use serde_json::Value;

use crate::{Entries, compare, read};

/// Adds one `path = value` entry for each leaf of `value`.
fn flatten(path: &str, value: &Value, entries: &mut Entries) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (name, field) in fields {
                let is_text = field.is_string() && (name == "description" || name == "message");
                match name.as_str() {
                    _ if is_text => {}
                    "properties" => flatten(path, field, entries),
                    "openAPIV3Schema" => flatten("", field, entries),
                    _ => flatten(&format!("{path}.{name}"), field, entries),
                }
            }
        }
        Value::Array(items) if items.iter().any(Value::is_object) => {
            for (index, item) in items.iter().enumerate() {
                flatten(&format!("{path}[{index}]"), item, entries);
            }
        }
        leaf => {
            entries.insert(format!("{path} = {leaf}"));
        }
    }
}

fn leaves(path: &str) -> Entries {
    let mut entries = Entries::new();
    flatten("", &serde_saphyr::from_str(&read(path)).expect("valid YAML"), &mut entries);
    entries
}

#[test]
fn crd_schemas_are_unchanged() {
    for name in ["kafkaclusters", "kafkatopics", "kafkausers", "kafkamirrors"] {
        compare(name, &leaves(&format!("crds/{name}.yaml")));
    }
}

#[test]
fn chart_values_are_unchanged() {
    compare("chart-values", &leaves("charts/milena/values.yaml"));
}
