//! Why a user is not as its resource wants it.

use thiserror::Error;

use crate::conditions::Outlook;
use crate::crd::SecretKeyRef;
use crate::names::ClusterKey;

/// The variant's name is the reason in conditions, Events and metrics.
#[derive(Debug, Clone, PartialEq, Error)]
pub(crate) enum Refusal {
    #[error("cluster {cluster} does not list the namespace {namespace} in allowedUserNamespaces")]
    NamespaceNotAllowed { cluster: ClusterKey, namespace: String },
    #[error("{principal} belongs to KafkaUser {owner}")]
    UserClaimed { principal: String, owner: String },
    #[error(
        "the cluster has a password for {user} that no KafkaUser wrote, and keeps it: delete it with kafka-configs, or give \
         this resource another name"
    )]
    PasswordExists { user: String },
    #[error(
        "quotas: the cluster has {key}={value} for {user}, which no KafkaUser wrote, and keeps it: delete it with kafka-configs"
    )]
    QuotaExists { user: String, key: String, value: f64 },
    #[error(
        "Secret {name} exists and does not belong to this KafkaUser: delete it, or give this resource another name"
    )]
    SecretExists { name: String },
    #[error("Secret {name} belongs to an earlier KafkaUser of this name and is about to go")]
    EarlierSecret { name: String },
    #[error("authentication.password: waits for Secret {} with the key {}", from.name, from.key)]
    PasswordMissing { from: SecretKeyRef },
    #[error("{} of Secret {}: {reason}", from.key, from.name)]
    InvalidPassword { from: SecretKeyRef, reason: &'static str },
    #[error(
        "KafkaCluster {cluster} has no authority that signs certificates; it gets one with nodeTls: true"
    )]
    NoAuthority { cluster: ClusterKey },
    #[error("the certificate was not issued: {message}")]
    NotIssued { message: String },
    #[error("Kafka refuses it: {message}")]
    RefusedByKafka { message: String },
}

impl Refusal {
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

    /// What is said of a resource that it concerns. Some go away without a change of the spec.
    pub(super) fn outlook(&self) -> Outlook {
        match self {
            Self::EarlierSecret { .. } | Self::PasswordMissing { .. } | Self::NoAuthority { .. } => {
                Outlook::progressing(self.reason(), self.to_string())
            }
            _ => Outlook::refused(self.reason(), self.to_string()),
        }
    }
}
