//! The reasons why a KafkaUser's spec cannot be applied.

use thiserror::Error;

use crate::conditions::Health;
use crate::crd::SecretKeyRef;
use crate::names::ClusterKey;

/// The variant's name is the reason in conditions, Events and metrics.
#[derive(Debug, Clone, PartialEq, Error)]
pub(crate) enum Rejection {
    #[error("cluster {cluster} does not list the namespace {namespace} in allowedUserNamespaces")]
    NamespaceNotAllowed { cluster: ClusterKey, namespace: String },
    #[error("{principal} belongs to KafkaUser {owner}")]
    UserClaimed { principal: String, owner: String },
    #[error(
        "{user} already has a password that no KafkaUser manages: delete it with kafka-configs, or give \
         this resource another name"
    )]
    PasswordExists { user: String },
    #[error(
        "quotas: {user} already has {key}={value}, which no KafkaUser manages: delete it with kafka-configs"
    )]
    QuotaExists { user: String, key: String, value: f64 },
    #[error(
        "Secret {name} exists and does not belong to this KafkaUser: delete it, or give this resource another name"
    )]
    SecretExists { name: String },
    #[error("Secret {name} belongs to an earlier KafkaUser with the same name and is about to be deleted")]
    EarlierSecret { name: String },
    #[error("authentication.password: waiting for Secret {} with the key {}", from.name, from.key)]
    PasswordMissing { from: SecretKeyRef },
    #[error("{} of Secret {}: {reason}", from.key, from.name)]
    InvalidPassword { from: SecretKeyRef, reason: &'static str },
    #[error("KafkaCluster {cluster} has no CA to sign certificates; set nodeTls: true to create one")]
    NoAuthority { cluster: ClusterKey },
    #[error("the certificate was not issued: {message}")]
    NotIssued { message: String },
    #[error("Kafka rejected the change: {message}")]
    RefusedByKafka { message: String },
}

impl Rejection {
    pub(super) fn reason(&self) -> &'static str {
        match self {
            Self::NamespaceNotAllowed { .. } => "NamespaceNotAllowed",
            Self::UserClaimed { .. } => "UserClaimed",
            Self::PasswordExists { .. } => "PasswordExists",
            Self::QuotaExists { .. } => "QuotaExists",
            Self::SecretExists { .. } => "SecretExists",
            Self::EarlierSecret { .. } => "EarlierSecret",
            Self::PasswordMissing { .. } => "PasswordMissing",
            Self::InvalidPassword { .. } => "InvalidPassword",
            Self::NoAuthority { .. } => "NoAuthority",
            Self::NotIssued { .. } => "NotIssued",
            Self::RefusedByKafka { .. } => "RefusedByKafka",
        }
    }

    /// Returns the state to report. Problems that can resolve without a spec change count as progressing.
    pub(super) fn health(&self) -> Health {
        match self {
            Self::EarlierSecret { .. } | Self::PasswordMissing { .. } | Self::NoAuthority { .. } => {
                Health::progressing(self.reason(), self.to_string())
            }
            _ => Health::rejected(self.reason(), self.to_string()),
        }
    }
}
