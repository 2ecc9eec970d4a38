//! `milena migrate strimzi`: converts Strimzi's resources to Milena's, without a connection.
//!
//! Each field of a converted resource is used or reported. A field that the converter does not know is a blocker. The output
//! never grants more access than the input: a listener or user with a blocker is left out.

use std::io::Write as _;
use std::iter::repeat;
use std::path::PathBuf;

use serde_json::{Map, Value, json};

use self::document::{Document, Field, Severity};
use crate::Out;
use crate::commands::table::Format;
use crate::failure::Failure;

mod addresses;
mod cluster;
mod config;
mod custom_oauth;
mod document;
mod entities;
mod input;
mod listener;
mod mirror;
mod nodes;

/// Prefixes of the labels and annotations by which other tools track an object. They would delete or claim the new one.
const TRACKING_KEYS: [&str; 10] = [
    "app.kubernetes.io/instance",
    "app.kubernetes.io/managed-by",
    "applyset.kubernetes.io/",
    "argocd.argoproj.io/instance",
    "argocd.argoproj.io/tracking-id",
    "helm.toolkit.fluxcd.io/name",
    "kubectl.kubernetes.io/",
    "kustomize.toolkit.fluxcd.io/name",
    "meta.helm.sh/",
    "strimzi.io/",
];

#[derive(Debug, clap::Args)]
pub(in crate::commands) struct Arguments {
    /// Files with Kafka, KafkaNodePool, KafkaTopic and KafkaUser resources, and their Secrets; - is standard input
    #[arg(default_value = "-")]
    files: Vec<PathBuf>,
    /// Print resources that run beside Strimzi: with a KafkaMirror, and without the addresses that Strimzi still has
    #[arg(long)]
    mirror: bool,
    /// Appended to the cluster's name, because Strimzi's pods and PVCs can have the same names as Milena's
    #[arg(long, default_value = "-milena", allow_hyphen_values = true)]
    suffix: String,
}

/// The input and the output of one conversion.
struct Converter<'a> {
    arguments: &'a Arguments,
    documents: &'a [Document],
    output: Vec<Value>,
}

pub(super) fn run(arguments: &Arguments, format: Format, out: &mut Out) -> Result<(), Failure> {
    let documents = input::read(&arguments.files)?;
    let mut converter = Converter { arguments, documents: &documents, output: Vec::new() };
    converter.of_kind("Kafka").for_each(|it| converter.cluster(it));
    converter.topics();
    converter.of_kind("KafkaUser").for_each(|it| converter.user(it));
    let mut findings =
        Vec::from_iter(documents.iter().flat_map(|it| it.finish().into_iter().zip(repeat(it))));
    findings.sort_by_key(|(finding, _)| finding.severity);
    for (finding, document) in &findings {
        let severity = format!("{:?}", finding.severity).to_lowercase();
        let line = format!("{severity}: {} {}: {}", document.kind(), document.name(), finding.message);
        eprintln!("{}", line.replace(char::is_control, " "));
    }
    let blockers = findings.partition_point(|(finding, _)| finding.severity == Severity::Blocker);
    let printed = print(converter.output, format, out);
    if blockers > 0 {
        return Err(Failure::Failed(format!(
            "Blockers: {blockers}. Resolve them before you apply the output."
        )));
    }
    printed
}

fn print(resources: Vec<Value>, format: Format, out: &mut Out) -> Result<(), Failure> {
    if format == Format::Json {
        return Ok(writeln!(out, "{}", json!({"apiVersion": "v1", "kind": "List", "items": resources}))?);
    }
    for resource in resources {
        let text = serde_saphyr::to_string(&resource).map_err(|error| Failure::Failed(error.to_string()))?;
        write!(out, "---\n{text}")?;
    }
    Ok(())
}

impl<'a> Converter<'a> {
    fn of_kind(&self, kind: &'static str) -> impl Iterator<Item = &'a Document> + use<'a> {
        // The documents are sorted by kind.
        let first = self.documents.partition_point(|it| it.kind() < kind);
        self.documents[first..].iter().take_while(move |it| it.kind() == kind)
    }

    fn cluster_name(&self, old: &str) -> String {
        format!("{old}{}", self.arguments.suffix)
    }

    /// Adds one of Milena's resources in place of `source`.
    fn push_resource(&mut self, kind: &str, name: &str, source: &Document, spec: Value) {
        let mut resource = object("kafka.milena.dev/v1alpha1", kind, name, source);
        for field in ["labels", "annotations"] {
            set(&mut resource["metadata"], field, untracked(&source.at("metadata").get(field)));
        }
        // Until the switch, Strimzi can still revoke a user or raise a retention. An outdated copy must not take effect.
        if kind != "KafkaCluster" && self.arguments.mirror {
            resource["metadata"]["annotations"]["kafka.milena.dev/paused"] = json!("true");
        }
        resource["spec"] = spec;
        self.output.push(resource);
    }

    /// Returns a Secret of the input that has `key`.
    fn secret(&self, name: &str, key: &str, owner: &Document) -> Option<&'a Document> {
        let mut secrets =
            self.of_kind("Secret").filter(|it| it.name() == name && it.may_be_in(owner.namespace()));
        secrets.find(|it| it.at("data").get(key).value.is_string())
    }

    /// Adds a Secret without an owner, which survives the deletion of Strimzi's resources.
    fn push_secret(&mut self, name: &str, beside: &Document, data: Value) -> &mut Value {
        let mut secret = object("v1", "Secret", name, beside);
        secret["data"] = data;
        self.output.push_mut(secret)
    }

    /// Reports that clients will need new credentials. That blocks a move, but not a new installation.
    fn report_missing_secret(&self, field: &Field<'_>, message: &str) {
        field.require(self.arguments.mirror || field.document.at("status").exists(), message);
    }
}

/// Returns an object in the namespace of `beside`.
fn object(api_version: &str, kind: &str, name: &str, beside: &Document) -> Value {
    let mut metadata = json!({"name": name});
    set(&mut metadata, "namespace", beside.namespace());
    json!({"apiVersion": api_version, "kind": kind, "metadata": metadata})
}

/// Returns the labels or annotations that are not in [`TRACKING_KEYS`].
fn untracked(pairs: &Field<'_>) -> Map<String, Value> {
    let mut kept = Map::new();
    for (key, value) in pairs.entries() {
        if !TRACKING_KEYS.iter().any(|prefix| key.starts_with(prefix)) {
            kept.insert(key.to_owned(), value.take());
        } else if !key.starts_with("kubectl.") {
            value.note("dropped");
        }
    }
    kept
}

/// Sets a field unless its value is null or empty.
fn set(object: &mut Value, field: &str, value: impl serde::Serialize) {
    let value = json!(value);
    if !(value.is_null() || value == json!([]) || value == json!({})) {
        object[field] = value;
    }
}

/// Copies the fields that have the same name and meaning in Milena.
fn copy(to: &mut Value, from: &Field<'_>, fields: &[&str]) {
    for field in fields {
        set(to, field, from.get(field).take());
    }
}
