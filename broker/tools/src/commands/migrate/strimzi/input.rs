//! Reads Strimzi's resources and Secrets from YAML or JSON, also inside lists. Other kinds are skipped.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use milena_core::config::file;
use serde_json::Value;

use super::document::Document;
use crate::failure::Failure;

const FILE_BYTES_MAX: usize = 64 << 20;
/// The number of YAML nodes in a file. It suffices for about 50,000 topics as `kubectl` prints them.
const NODES_MAX: usize = 4_000_000;

/// Returns the documents, sorted by kind, namespace and name. As with `kubectl apply`, the last of two definitions counts.
pub(super) fn read(paths: &[PathBuf]) -> Result<Vec<Document>, Failure> {
    let mut documents = BTreeMap::<_, Document>::new();
    for path in paths {
        let failed = |cause: &dyn std::fmt::Display| {
            Failure::Failed(format!("Cannot read {}: {cause}", path.display()))
        };
        for value in parse(path).map_err(|error| failed(&error))?.into_iter().flat_map(items) {
            let version = value["apiVersion"].as_str().unwrap_or_default();
            let is_secret = version == "v1" && value["kind"] == "Secret";
            if !version.starts_with("kafka.strimzi.io/") && !is_secret {
                continue;
            }
            let document = Document::new(value);
            if document.name().is_empty() && !is_secret {
                return Err(failed(&format!("a {} has no metadata.name", document.kind())));
            }
            let key = [document.kind(), document.namespace().unwrap_or_default(), document.name()]
                .map(str::to_owned);
            if documents.get(&key).is_some_and(|it| conflicts(it, &document)) {
                document.at("spec").report(true, "the input has different definitions; the last one is used");
            } else if documents.get(&key).is_some_and(Document::is_export) && !document.is_export() {
                // Only the export shows whether Strimzi has applied this spec.
                continue;
            }
            documents.insert(key, document);
        }
    }
    // A manifest without a namespace can be the origin of an export.
    let mut origins = Vec::new();
    for ([kind, namespace, name], export) in documents.iter().filter(|(_, it)| it.is_export()) {
        let key = [kind.clone(), String::new(), name.clone()];
        let Some(origin) = documents.get(&key).filter(|_| !namespace.is_empty()) else { continue };
        if conflicts(origin, export) {
            export.at("spec").report(true, "the input has different definitions; the export is used");
        }
        origins.push(key);
    }
    for key in origins {
        documents.remove(&key);
    }
    if documents.values().all(|it| it.kind() == "Secret") {
        return Err(Failure::Failed("The input has no resource of kafka.strimzi.io.".to_owned()));
    }
    Ok(documents.into_values().collect())
}

fn conflicts(dropped: &Document, used: &Document) -> bool {
    dropped.at("spec").value != used.at("spec").value
        || dropped.cluster() != used.cluster()
        || dropped.blockers() > 0
}

fn parse(path: &Path) -> io::Result<Vec<Value>> {
    let input: Box<dyn Read> = if path == "-" { Box::new(io::stdin()) } else { Box::new(File::open(path)?) };
    let mut bytes = Vec::new();
    if input.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)? > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("it has more than {} MiB", FILE_BYTES_MAX >> 20)));
    }
    let text = file::decode(&bytes).map_err(io::Error::other)?;
    // Kubernetes reads 0440 as an octal number. An error shows no part of the file, which can have Secrets.
    let options = serde_saphyr::options! {
        legacy_octal_numbers: true,
        with_snippet: false,
        budget: serde_saphyr::budget! {
            max_nodes: NODES_MAX,
            max_events: 2 * NODES_MAX,
            max_documents: NODES_MAX,
            enforce_alias_anchor_ratio: false,
        },
    };
    serde_saphyr::from_str_multiple_with_options::<Value, _>(&text, options)
        .map_err(|error| io::Error::other(error.to_string()))
}

fn items(mut value: Value) -> Vec<Value> {
    match value.get_mut("items").map(Value::take) {
        Some(Value::Array(list)) => list.into_iter().flat_map(items).collect(),
        _ => vec![value],
    }
}
