//! Renders `docs/reference/crds.md` from the CRDs in `crds/`. With `MILENA_WRITE_DOCS` the test writes the page.

use std::fmt::Write as _;
use std::fs;

use milena_tests::paths;
use serde_json::Value;

const INTRODUCTION: &str = "\
# CRD reference

`make docs` generates this page from the CRDs. All resources are namespaced and have the API version
`kafka.milena.dev/v1alpha1`. A required field is required only if its parent is present. `kubectl explain` shows the same
descriptions. [Conditions](conditions.md) lists the reasons in `status.conditions`.
";
/// Kubernetes defines the fields below these, and its own reference describes them.
const KUBERNETES_TYPES: [&str; 9] = [
    "affinity",
    "conditions",
    "containerSecurityContext",
    "env",
    "imagePullSecrets",
    "resources",
    "securityContext",
    "tolerations",
    "topologySpreadConstraints",
];

/// The type and the constraints of a field.
fn constraints(schema: &Value, is_required: bool) -> String {
    let name = |schema: &Value| schema["type"].as_str().unwrap_or("any").to_owned();
    let mut parts = vec![schema.get("items").map_or(name(schema), |item| format!("list of {}", name(item)))];
    parts.extend(is_required.then(|| "required".to_owned()));
    let values = schema.get("items").unwrap_or(schema)["enum"].as_array().into_iter().flatten();
    parts.extend(values.filter_map(Value::as_str).map(|value| format!("`{value}`")));
    for limit in ["minimum", "maximum"] {
        // The bounds of the integer types are of no interest to users.
        let bound = schema[limit].as_f64().filter(|value| value.abs() < f64::from(i32::MAX));
        parts.extend(bound.map(|value| format!("{limit} {value}")));
    }
    parts
        .extend(schema.get("default").filter(|it| !it.is_object()).map(|value| format!("default `{value}`")));
    parts.join(", ")
}

/// Appends one row for each field of `schema`, depth first.
fn rows(page: &mut String, prefix: &str, schema: &Value) {
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        let is_required = schema["required"].as_array().is_some_and(|all| all.iter().any(|it| it == name));
        let text = field["description"].as_str().unwrap_or("").replace('\n', " ").replace('|', "\\|");
        let text = text.replace('<', "&lt;").replace('[', "&#91;");
        writeln!(page, "| `{prefix}{name}` | {} | {text} |", constraints(field, is_required)).unwrap();
        match field.get("items") {
            _ if KUBERNETES_TYPES.contains(&name.as_str()) => {}
            Some(item) => rows(page, &format!("{prefix}{name}[]."), item),
            None => rows(page, &format!("{prefix}{name}."), field),
        }
    }
}

fn markdown() -> String {
    let mut page = INTRODUCTION.to_owned();
    for file in ["kafkaclusters", "kafkatopics", "kafkausers", "kafkamirrors"] {
        let text = fs::read_to_string(paths::repository().join(format!("crds/{file}.yaml"))).unwrap();
        let crd: Value = serde_saphyr::from_str(&text).unwrap();
        let schema = &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
        let [kind, about] =
            [&crd["spec"]["names"]["kind"], &schema["description"]].map(|it| it.as_str().unwrap());
        write!(page, "\n## {kind}\n\n{about}\n").unwrap();
        for part in ["spec", "status"] {
            write!(page, "\n### {kind} {part}\n\n| Field | Type | Description |\n|---|---|---|\n").unwrap();
            rows(&mut page, "", &schema["properties"][part]);
        }
    }
    page
}

#[test]
fn crd_reference_is_current() {
    let path = paths::repository().join("docs/reference/crds.md");
    if std::env::var_os("MILENA_WRITE_DOCS").is_some() {
        fs::write(&path, markdown()).unwrap();
    }
    assert!(fs::read_to_string(&path).unwrap() == markdown(), "run `make docs`");
}
