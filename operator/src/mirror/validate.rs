//! Validates the spec of a mirror with the brokers' own rules. This module does no I/O.

use std::collections::BTreeMap;

use kube::ResourceExt;
use milena_core::config::effective::Values;
use milena_core::mirror::{MirrorSettings, keys};
use milena_core::quantity;
use serde_json::json;
use thiserror::Error;
use uuid::Uuid;

use crate::conditions::Health;
use crate::crd::KafkaMirror;
use crate::names::ClusterKey;

/// The keys of a mirror, without the prefix `mirror.NAME.`.
pub(super) type Settings = BTreeMap<String, String>;

/// The desired settings of a mirror, apart from the contents of its Secrets.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct ValidatedMirror {
    pub(super) settings: Settings,
    /// Changes with the settings and with each Secret. It is public, so it is not derived from a credential.
    pub(super) version: String,
}

/// Why a spec cannot be applied. The variant's name is the reason in conditions, Events and metrics.
#[derive(Debug, Clone, PartialEq, Error)]
pub(super) enum Rejection {
    #[error("a mirror of cluster {0} must be in the namespace of that cluster")]
    NamespaceNotAllowed(ClusterKey),
    #[error("{0}")]
    InvalidMirror(String),
    #[error("Secret {0} does not exist")]
    SecretMissing(String),
    #[error("Secret {name}: {problem}")]
    InvalidSecret { name: String, problem: String },
    #[error("the cluster already has a mirror with this name, which copies from {0}")]
    MirrorExists(String),
    #[error("the cluster has no mirror with this name, and only the state Following creates one")]
    MirrorNotFound,
    #[error("all topics are already writable, and cannot follow the source again")]
    AlreadyPromoted,
    #[error("the deletion waits for {0} topics that follow the source: set state to Promoted or FailedOver")]
    TopicsFollow(usize),
    #[error(
        "source topics have no copy, such as {0}: correct the cause, narrow topics, or set acceptDifferences"
    )]
    TopicsSkipped(String),
    #[error(
        "the deletion waits, because only the source has some records ({0}): save them, and set acceptDifferences"
    )]
    RecordsNotCopied(String),
    #[error("the brokers do not support mirrors: upgrade the cluster")]
    MirrorsUnsupported,
}

impl Rejection {
    pub(super) fn health(&self) -> Health {
        let reason = match self {
            Self::SecretMissing(_) => return Health::failing("SecretMissing", self.to_string()),
            Self::TopicsSkipped(_) => return Health::failing("TopicsSkipped", self.to_string()),
            Self::RecordsNotCopied(_) => return Health::failing("RecordsNotCopied", self.to_string()),
            Self::NamespaceNotAllowed(_) => "NamespaceNotAllowed",
            Self::InvalidMirror(_) => "InvalidMirror",
            Self::InvalidSecret { .. } => "InvalidSecret",
            Self::MirrorExists(_) => "MirrorExists",
            Self::MirrorNotFound => "MirrorNotFound",
            Self::AlreadyPromoted => "AlreadyPromoted",
            Self::TopicsFollow(_) => "TopicsFollow",
            Self::MirrorsUnsupported => "MirrorsUnsupported",
        };
        Health::rejected(reason, self.to_string())
    }
}

/// `secret_version` returns the resource version of a Secret, or `None` if it does not exist.
pub(super) fn validate(
    mirror: &KafkaMirror,
    secret_version: impl Fn(&str) -> Option<String>,
) -> Result<ValidatedMirror, Rejection> {
    let (name, spec) = (mirror.name_any(), &mirror.spec);
    let mut settings = Settings::from([
        ("bootstrap.servers".to_owned(), spec.source.bootstrap_servers.trim().to_owned()),
        ("topics".to_owned(), spec.topics.trim().to_owned()),
        ("groups".to_owned(), spec.groups.trim().to_owned()),
        ("acls".to_owned(), spec.acls.to_string()),
    ]);
    settings.extend(spec.own_retention.map(|it| ("own.retention".to_owned(), it.to_string())));
    if let Some(rate) = &spec.rate {
        // The cast saturates. A rate below one byte becomes 0, which the check below rejects.
        let bytes = quantity::bytes(rate).unwrap_or_default() as i64;
        settings.insert("rate.bytes".to_owned(), bytes.to_string());
    }
    let mut values = Values::new();
    for (key, value) in &settings {
        values.insert(keys::setting(&name, key).into(), value.as_str().into());
    }
    MirrorSettings::parse(&name, &values).map_err(|error| Rejection::InvalidMirror(error.to_string()))?;
    let mut versions = Vec::new();
    for secret in spec.source.secret_names() {
        versions.push(secret_version(secret).ok_or_else(|| Rejection::SecretMissing(secret.clone()))?);
    }
    let inputs = json!([settings, spec.source, versions]).to_string();
    Ok(ValidatedMirror {
        settings,
        version: Uuid::new_v5(&Uuid::NAMESPACE_OID, inputs.as_bytes()).to_string(),
    })
}
