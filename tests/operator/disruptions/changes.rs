//! Reads the table of changes, and checks that it sets every field of the CRDs.

use std::collections::BTreeMap;

use anyhow::Result;
use milena_tests::paths;
use serde_json::Value;

/// Merge patches of specs, by `KIND/NAME`. Null deletes the resource.
pub(super) type Change = BTreeMap<String, Value>;

/// These fields are copied into the pods or the NetworkPolicy as a whole.
const COPIED_FIELDS: [&str; 4] = ["podTemplate", "resources", "networkPolicyPeers", "metricsPeers"];

pub(super) fn read(replacements: &[(&str, &str)]) -> Result<Vec<Change>> {
    let text = replacements
        .iter()
        .fold(include_str!("changes.yaml").to_owned(), |text, (word, value)| text.replace(word, value));
    Ok(serde_saphyr::from_str(&text)?)
}

/// Returns the paths of the fields that none of `values` sets.
fn unset_fields(path: &str, schema: &Value, values: &[&Value]) -> Vec<String> {
    if let Some(schema) = schema.get("items") {
        return unset_fields(
            path,
            schema,
            &Vec::from_iter(values.iter().filter_map(|it| it.as_array()).flatten()),
        );
    }
    let mut unset = Vec::new();
    for (name, schema) in schema["properties"].as_object().into_iter().flatten() {
        let (path, values) =
            (format!("{path}.{name}"), Vec::from_iter(values.iter().filter_map(|it| it.get(name))));
        if values.is_empty() {
            unset.push(path);
        } else if !COPIED_FIELDS.contains(&name.as_str()) {
            unset.extend(unset_fields(&path, schema, &values));
        }
    }
    unset
}

#[test]
fn table_sets_every_field() -> Result<()> {
    let changes = read(&[])?;
    for kind in ["KafkaCluster", "KafkaTopic", "KafkaUser"] {
        let file = paths::repository().join(format!("crds/{}s.yaml", kind.to_lowercase()));
        let definition: Value = serde_saphyr::from_str(&std::fs::read_to_string(file)?)?;
        let schema = &definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"];
        let specs =
            changes.iter().flatten().filter(|(resource, _)| resource.starts_with(kind)).map(|(_, spec)| spec);
        assert_eq!(unset_fields(kind, schema, &Vec::from_iter(specs)), [""; 0]);
    }
    Ok(())
}
