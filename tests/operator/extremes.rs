//! Sets each number and string in the specs of the three CRDs to its extremes. The API server must reject the value, or the
//! operator must report on the resource and continue.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use milena_tests::{TestBroker, paths};
use serde_json::{Value, json};

use crate::api::until;
use crate::cluster::with;
use crate::fixture::Fixture;

/// Returns a valid value with only the required fields.
fn minimal(schema: &Value) -> Value {
    match schema["type"].as_str() {
        _ if schema["enum"].is_array() => schema["enum"][0].clone(),
        Some("object") => {
            let required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
            required.map(|name| (name, minimal(&schema["properties"][name]))).collect()
        }
        Some("array") => json!([minimal(&schema["items"])]),
        Some("integer" | "number") => json!(schema["minimum"].as_f64().map_or(1, |it| it as i64)),
        _ => json!("1"),
    }
}

fn extremes(schema: &Value) -> Vec<Value> {
    let bounds =
        ["minimum", "maximum"].into_iter().filter_map(|bound| Some(json!(schema[bound].as_f64()? as i64)));
    let numbers =
        [i64::MIN, i32::MIN.into(), i32::MAX.into(), i64::MAX].map(Value::from).into_iter().chain(bounds);
    let longest = schema["maxLength"].as_u64().map_or(70_000, |it| it as usize);
    let strings =
        [String::new(), "9".repeat(longest), "a".repeat(longest), "\"\n\0/$(é)".to_owned()].map(Value::from);
    match schema["type"].as_str() {
        _ if schema["enum"].is_array() => Vec::new(),
        Some("boolean") => Vec::new(),
        Some("integer") => numbers.collect(),
        Some("number") => numbers.chain([f64::MIN_POSITIVE, f64::MAX].map(Value::from)).collect(),
        Some("string") => strings.into(),
        _ => numbers.chain(strings).collect(),
    }
}

/// Returns copies of `base` in which one field has an extreme value, each with the path of that field.
fn variants(schema: &Value, base: &Value) -> Vec<(String, Value)> {
    let base = if base.is_null() { minimal(schema) } else { base.clone() };
    match schema["type"].as_str() {
        Some("array") => {
            let items = base.as_array().into_iter().flatten();
            items
                .flat_map(|item| variants(&schema["items"], item))
                .map(|(path, item)| (path, json!([item])))
                .collect()
        }
        Some("object") => {
            let key = base.as_object().and_then(|it| it.keys().next()).map_or("key", String::as_str);
            let fields =
                schema["properties"].as_object().into_iter().flatten().map(|(name, it)| (name.as_str(), it));
            let mut all = Vec::new();
            for (name, field) in fields.chain(schema.get("additionalProperties").map(|it| (key, it))) {
                for (path, value) in variants(field, &base[name]) {
                    let mut changed = base.clone();
                    changed[name] = value;
                    all.push((format!(".{name}{path}"), changed));
                }
            }
            all
        }
        _ => extremes(schema).into_iter().map(|value| (String::new(), value)).collect(),
    }
}

/// Checks the variants of each base spec, for the fields whose path starts with the given prefix.
async fn check(kind: &str, bases: &[(&str, Value)]) -> Result<()> {
    let broker = TestBroker::start()?;
    let fixture = Fixture::new("extremes").await?;
    // Kubernetes would take minutes to create the PVCs and pods of the largest cluster.
    let limits = json!({"spec": {"limits": [{"type": "PersistentVolumeClaim", "max": {"storage": "1"}}]}});
    fixture.apply("LimitRange", "none", limits).await?;
    let operator = fixture.operator(Some(&broker))?;
    // With volumes that are kept, each deletion below would be delayed.
    fixture.apply("KafkaCluster", "demo", with("deleteClaims", json!(true))).await?;
    let file = paths::repository().join(format!("crds/{}s.yaml", kind.to_lowercase()));
    let definition: Value = serde_saphyr::from_str(&std::fs::read_to_string(file)?)?;
    let schema = &definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"];
    let all: Vec<_> = bases
        .iter()
        .flat_map(|(prefix, base)| {
            variants(schema, base).into_iter().filter(move |(path, _)| path.starts_with(prefix))
        })
        .collect();
    let mut accepted = 0;
    let (mut rejections, mut reached) = (BTreeMap::new(), BTreeSet::new());
    for (index, (path, spec)) in all.iter().enumerate() {
        let name = format!("r{index}");
        match fixture.apply(kind, &name, json!({"spec": spec})).await {
            Err(kube::Error::Api(status)) if status.code == 422 => {
                rejections.insert(path, status.message);
                continue;
            }
            result => drop(result?),
        }
        accepted += 1;
        reached.insert(path);
        let reason = until(&format!("a condition for {path}"), || async {
            fixture.get(kind, &name).await?.data["status"]["conditions"][0]["reason"]
                .as_str()
                .map(str::to_owned)
        })
        .await;
        ensure!(reason != "Unreadable", "the CRD accepts a value of {path} that the operator cannot read");
        fixture.remove(kind, &name).await?;
    }
    eprintln!("{kind}: the API server accepted {accepted} of {} values", all.len());
    // A field is untested if all of its values were rejected because of another field.
    rejections.retain(|path, message| {
        !reached.contains(path) && !path.rsplit('.').next().is_some_and(|it| message.contains(it))
    });
    ensure!(rejections.is_empty(), "{rejections:#?}");
    assert_eq!(operator.lines().iter().find(|line| line.contains("panicked")), None);
    Ok(())
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn extreme_clusters_are_rejected_or_reconciled() -> Result<()> {
        let oauth = json!({"type": "oauth", "validIssuerUri": "https://a.example", "jwksEndpointUri": "https://a.example/keys"});
        let listeners = json!([
            {"name": "a", "port": 9094, "type": "LoadBalancer", "tls": true, "authentication": oauth},
            {
                "name": "a", "port": 9094, "type": "TLSRoute", "tls": true, "gateway": {"name": "g"}, "service": {"host": "b{id}"},
                "certificate": {"issuerRef": {"name": "ca"}},
            },
        ]);
        let spec = json!({"brokers": 1, "storage": {"size": "1Gi"}, "config": {"log.retention.ms": 1}});
        let mut with_listeners = spec.clone();
        with_listeners["listeners"] = listeners;
        check("KafkaCluster", &[("", spec), (".listeners", with_listeners)]).await
    }

    #[tokio::test]
    async fn extreme_topics_are_rejected_or_reconciled() -> Result<()> {
        check(
            "KafkaTopic",
            &[("", json!({"clusterRef": {"name": "demo"}, "partitions": 1, "config": {"retention.ms": 1}}))],
        )
        .await
    }

    #[tokio::test]
    async fn extreme_users_are_rejected_or_reconciled() -> Result<()> {
        let acls = json!({"type": "simple", "acls": [{"resource": {"type": "topic", "name": "a"}, "operations": ["Read"]}]});
        let user = |kind| json!({"clusterRef": {"name": "demo"}, "authentication": {"type": kind}, "authorization": acls});
        check("KafkaUser", &[("", user("scram-sha-512")), (".authentication", user("tls"))]).await
    }
}
