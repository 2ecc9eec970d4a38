//! The security settings of a `KafkaCluster`: authentication, authorization and certificates. Fields use Strimzi's names where
//! possible.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// How the clients of a listener authenticate.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("self.type != 'oauth' || has(self.validIssuerUri) && has(self.jwksEndpointUri)")
        .message("oauth needs validIssuerUri and jwksEndpointUri"),
    validation = Rule::new("self.type == 'oauth' || !(has(self.validIssuerUri) || has(self.jwksEndpointUri) || has(self.validAudiences) || has(self.userNameClaim) || has(self.tlsTrustedCertificates))")
        .message("only the type oauth has further fields")
)]
pub(crate) struct Authentication {
    /// tls: a certificate signed by the cluster CA. scram-sha-512: a password. oauth: a signed access token (JWT).
    #[serde(rename = "type")]
    pub(crate) kind: AuthenticationType,
    /// The issuer that access tokens must name.
    #[schemars(length(max = 2000), pattern(r"^[!-#%-~]+$"))]
    pub(crate) valid_issuer_uri: Option<String>,
    /// URL of the identity provider's signing keys.
    #[schemars(length(max = 2000), pattern(r"^https?://[!-#%-~]+$"))]
    pub(crate) jwks_endpoint_uri: Option<String>,
    /// Access tokens must name one of these audiences. If the list is empty, they must name no audience.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 20), inner(length(max = 500), pattern(r"^[^\s,$]+$")))]
    pub(crate) valid_audiences: Vec<String>,
    /// The claim that holds the user name. Defaults to sub.
    #[schemars(length(max = 500), pattern(r"^[!-#%-~]+$"))]
    pub(crate) user_name_claim: Option<String>,
    /// The CA certificates that verify jwksEndpointUri, in one PEM file. Defaults to the public CAs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 1))]
    pub(crate) tls_trusted_certificates: Vec<TrustedCertificate>,
}

/// A PEM file in a Secret.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TrustedCertificate {
    /// Name of the Secret.
    #[schemars(length(max = 253), pattern(r"^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$"))]
    pub(crate) secret_name: String,
    /// The key within the Secret.
    #[schemars(length(max = 253), pattern(r"^[-._a-zA-Z0-9]+$"))]
    pub(crate) certificate: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) enum AuthenticationType {
    #[serde(rename = "tls")]
    Tls,
    #[serde(rename = "scram-sha-512")]
    ScramSha512,
    #[serde(rename = "oauth")]
    OAuth,
}

/// An externally provided certificate.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.secretName) != has(self.issuerRef)")
    .message("set either secretName or issuerRef"))]
#[x_kube(validation = Rule::new("has(self.issuerRef) || !(has(self.commonName) || has(self.subject) || has(self.privateKey))")
    .message("commonName, subject and privateKey need an issuerRef"))]
pub(crate) struct ListenerCertificate {
    /// Secret with tls.crt, tls.key and, for the clients, ca.crt.
    #[schemars(length(min = 1, max = 253))]
    pub(crate) secret_name: Option<String>,
    /// A cert-manager issuer. The operator requests a certificate with all names of the listener from it.
    pub(crate) issuer_ref: Option<IssuerRef>,
    /// The common name to request from the issuer.
    #[schemars(length(min = 1, max = 64))]
    pub(crate) common_name: Option<String>,
    /// Other subject attributes to request from the issuer.
    pub(crate) subject: Option<Subject>,
    /// The key that cert-manager generates. Defaults to ECDSA.
    pub(crate) private_key: Option<PrivateKey>,
}

/// The subject of a cert-manager Certificate.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Subject {
    /// Values of O.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    organizations: Vec<String>,
    /// Values of OU.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    organizational_units: Vec<String>,
    /// Values of C.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    countries: Vec<String>,
    /// Values of ST.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    provinces: Vec<String>,
    /// Values of L.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    localities: Vec<String>,
}

/// The private key of a cert-manager Certificate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct PrivateKey {
    pub(crate) algorithm: KeyAlgorithm,
    /// Size in bits. Defaults to 256 for ECDSA and 2048 for RSA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 256, max = 8192))]
    pub(crate) size: Option<u32>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum KeyAlgorithm {
    #[default]
    Ecdsa,
    Rsa,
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
#[skip_serializing_none]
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
    #[schemars(range(max = 3650))]
    pub(crate) overlap_days: Option<u32>,
    /// Increase this number to replace the CA now.
    #[serde(default)]
    #[schemars(range(max = 4_294_967_295_u32))]
    pub(crate) generation: u32,
    /// Secret with your own CA: tls.crt and tls.key, or ca.crt and ca.key. By default, the operator generates a CA.
    #[schemars(length(min = 1, max = 253), pattern(r"^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$"))]
    pub(crate) secret_name: Option<String>,
    /// A further Secret for clients, which the operator writes with ca.crt, ca.p12 and ca.password.
    #[schemars(length(min = 1, max = 253), pattern(r"^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$"))]
    pub(crate) trust_store_secret_name: Option<String>,
    /// Metadata for the Secrets of the CA and the nodes, including those with private keys.
    pub(crate) secret_template: Option<CaSecretTemplate>,
    /// Metadata only for the Secret NAME-ca-cert and the trust store, which have no private key.
    pub(crate) ca_cert_template: Option<CaSecretTemplate>,
}

/// Metadata for generated Secrets.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct CaSecretTemplate {
    /// Additional labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) labels: BTreeMap<String, String>,
    /// Additional annotations.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) annotations: BTreeMap<String, String>,
}

fn ten_years() -> u32 {
    3650
}

fn a_month() -> u32 {
    30
}

impl Default for ClusterCa {
    fn default() -> Self {
        Self {
            validity_days: ten_years(),
            renewal_days: a_month(),
            overlap_days: None,
            generation: 0,
            secret_name: None,
            trust_store_secret_name: None,
            secret_template: None,
            ca_cert_template: None,
        }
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
