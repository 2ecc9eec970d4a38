//! The security settings of a `KafkaCluster`: authentication, authorization and certificates. Fields use Strimzi's names where
//! possible.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How the clients of a listener authenticate.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Authentication {
    /// tls: a certificate signed by the cluster CA. scram-sha-512: a password.
    #[serde(rename = "type")]
    pub(crate) kind: AuthenticationType,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) enum AuthenticationType {
    #[serde(rename = "tls")]
    Tls,
    #[serde(rename = "scram-sha-512")]
    ScramSha512,
}

/// An externally provided certificate.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.secretName) != has(self.issuerRef)")
    .message("set either secretName or issuerRef"))]
pub(crate) struct ListenerCertificate {
    /// Secret with tls.crt, tls.key and, for the clients, ca.crt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub(crate) secret_name: Option<String>,
    /// A cert-manager issuer. The operator requests a certificate with all names of the listener from it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) issuer_ref: Option<IssuerRef>,
}

/// A cert-manager issuer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct IssuerRef {
    #[schemars(length(min = 1, max = 253))]
    pub(crate) name: String,
    #[serde(default = "issuer")]
    pub(crate) kind: String,
    #[serde(default = "cert_manager")]
    pub(crate) group: String,
}

fn issuer() -> String {
    "Issuer".to_owned()
}

fn cert_manager() -> String {
    "cert-manager.io".to_owned()
}

/// Authorization settings.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Authorization {
    #[serde(rename = "type")]
    pub(crate) kind: AuthorizationType,
    /// Users with all permissions. Write CN=alice for a certificate user, or alice for a password user.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 100), inner(length(min = 1, max = 500)))]
    pub(crate) super_users: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) enum AuthorizationType {
    #[serde(rename = "simple")]
    Simple,
}

/// The CA that signs the certificates of nodes and users.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ClusterCa {
    /// Validity of a new CA, in days.
    #[serde(default = "ten_years")]
    #[schemars(range(min = 1, max = 36500))]
    pub(crate) validity_days: u32,
    /// Number of days before its expiry at which the CA is replaced.
    #[serde(default = "a_month")]
    #[schemars(range(min = 1, max = 3650))]
    pub(crate) renewal_days: u32,
    /// Number of days for which brokers still trust a replaced CA. Defaults to renewalDays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 3650))]
    pub(crate) overlap_days: Option<u32>,
    /// Increase this number to replace the CA now.
    #[serde(default)]
    pub(crate) generation: u32,
}

fn ten_years() -> u32 {
    3650
}

fn a_month() -> u32 {
    30
}

impl Default for ClusterCa {
    fn default() -> Self {
        Self { validity_days: ten_years(), renewal_days: a_month(), overlap_days: None, generation: 0 }
    }
}

impl ClusterCa {
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// A certificate of the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CertificateStatus {
    /// The Secret that holds the certificate.
    pub(crate) secret_name: String,
    pub(crate) expires: Time,
    /// The condition that its renewal is waiting for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) waits_for: Option<String>,
}
