//! `KafkaUser`: the authentication, ACLs and quotas of a client.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::schema::bare;
use super::topic::{ClusterRef, INTEGER_MAX};

/// A user of a Kafka cluster.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, CustomResource, KubeSchema)]
#[kube(
    group = "kafka.milena.dev",
    version = "v1alpha1",
    kind = "KafkaUser",
    namespaced,
    status = "UserStatus",
    derive = "PartialEq",
    doc = "A user of a Kafka cluster.",
    shortname = "ku",
    category = "milena",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.clusterRef.name"),
    printcolumn(name = "Authentication", type_ = "string", json_path = ".spec.authentication.type", description = "How the user authenticates"),
    printcolumn(name = "Principal", type_ = "string", json_path = ".status.principal", description = "The user's principal in Kafka", priority = 1),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type=='Ready')].status"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[?(@.type=='Ready')].reason", priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("!has(self.spec.authentication) || self.spec.authentication.type == 'scram-sha-512' || self.metadata.name.size() <= 64")
        .message("the name of a user with certificate authentication may have at most 64 characters")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("self.clusterRef == oldSelf.clusterRef").message("clusterRef is immutable"),
    validation = Rule::new("has(self.secretName) == has(oldSelf.secretName) && (!has(self.secretName) || self.secretName == oldSelf.secretName)").message("secretName is immutable")
)]
pub(crate) struct KafkaUserSpec {
    /// The cluster that the user belongs to. Immutable.
    pub(crate) cluster_ref: ClusterRef,
    /// How the user authenticates. If unset, the operator creates no credentials, and the user needs a mechanism that is
    /// configured on the brokers.
    pub(crate) authentication: Option<UserAuthentication>,
    /// Name of the Secret with the credentials. Defaults to the resource's name. Immutable.
    #[schemars(length(min = 1, max = 253), pattern(r"^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$"))]
    pub(crate) secret_name: Option<String>,
    /// The user's ACLs.
    pub(crate) authorization: Option<Authorization>,
    /// The user's quotas on each broker. Only the listed quotas are set.
    pub(crate) quotas: Option<Quotas>,
    /// Additions to the objects that the operator generates for the user.
    pub(crate) template: Option<UserTemplate>,
}

/// Additions to the objects of a user.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct UserTemplate {
    /// Additions to the Secret with the user's credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) secret: Option<UserSecretTemplate>,
}

/// Additions to a user's Secret.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct UserSecretTemplate {
    /// Labels and annotations of the Secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) metadata: Option<UserSecretMetadata>,
}

/// Labels and annotations of a user's Secret.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct UserSecretMetadata {
    /// Labels to add. The operator's own labels take precedence.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 256))]
    pub(crate) labels: BTreeMap<String, String>,
    /// Annotations to add.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 256))]
    pub(crate) annotations: BTreeMap<String, String>,
}

/// How a user authenticates.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.password) || self.type == 'scram-sha-512'")
        .message("authentication.password requires type scram-sha-512"),
    validation = Rule::new("(!has(self.validityDays) && !has(self.renewalDays)) || self.type == 'tls'")
        .message("authentication.validityDays and renewalDays require type tls"),
    validation = Rule::new("(has(self.renewalDays) ? self.renewalDays : 30) < (has(self.validityDays) ? self.validityDays : 365)")
        .message("authentication.renewalDays (30 when absent) must be less than validityDays (365 when absent)")
)]
pub(crate) struct UserAuthentication {
    /// tls: a certificate in the user's Secret. tls-external: an externally issued certificate for CN=<name>.
    /// scram-sha-512: a password in the user's Secret.
    #[serde(rename = "type")]
    pub(crate) kind: UserAuthenticationType,
    /// The source of the password. If unset, the operator generates a random one.
    pub(crate) password: Option<Password>,
    /// Validity of a certificate, in days. Defaults to 365.
    #[schemars(range(min = 1, max = 36_500))]
    pub(crate) validity_days: Option<u32>,
    /// Number of days before its expiry at which a certificate is renewed. Defaults to 30.
    #[schemars(range(min = 1, max = 36_500))]
    pub(crate) renewal_days: Option<u32>,
}

/// The authentication methods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) enum UserAuthenticationType {
    #[serde(rename = "tls")]
    Tls,
    #[serde(rename = "tls-external")]
    TlsExternal,
    #[default]
    #[serde(rename = "scram-sha-512")]
    ScramSha512,
}

/// An externally provided password.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Password {
    /// The source of the password.
    pub(crate) value_from: ValueFrom,
}

/// The source of a password.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ValueFrom {
    /// A key of a Secret in the namespace of the user.
    pub(crate) secret_key_ref: SecretKeyRef,
}

/// A key of a Secret.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SecretKeyRef {
    /// Name of the Secret.
    #[schemars(length(min = 1, max = 253))]
    pub(crate) name: String,
    /// The key within the Secret.
    #[schemars(length(min = 1, max = 253))]
    pub(crate) key: String,
}

/// The permissions of a user.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Authorization {
    /// simple: use the ACLs listed in acls.
    #[serde(rename = "type")]
    pub(crate) kind: AuthorizationType,
    /// The ACLs. A deny ACL takes precedence over all allow ACLs.
    #[schemars(length(max = 1000))]
    pub(crate) acls: Vec<Acl>,
}

/// The type of authorization.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) enum AuthorizationType {
    #[default]
    Simple,
}

/// An ACL, which allows or denies operations on resources.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Acl {
    /// Whether the operations are allowed or denied.
    #[serde(default, rename = "type")]
    pub(crate) kind: AclType,
    /// The resources that the ACL applies to.
    pub(crate) resource: AclResource,
    /// The client IP address or CIDR range. * means all addresses.
    #[serde(default = "any")]
    #[schemars(length(min = 1, max = 45))]
    #[x_kube(validation = Rule::new("self == '*' || isIP(self) || isCIDR(self)")
        .message("acls[].host must be an IP address, a CIDR range or *: brokers do not resolve host names"))]
    pub(crate) host: String,
    /// The operations to allow or deny.
    #[schemars(length(min = 1, max = 11))]
    pub(crate) operations: Vec<AclOperation>,
}

fn any() -> String {
    "*".to_owned()
}

/// Whether an ACL allows or denies. The discriminants are Kafka's codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[repr(i8)]
pub(crate) enum AclType {
    #[default]
    Allow = 3,
    Deny = 2,
}

/// The resources that an ACL applies to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("self.type == 'cluster' || has(self.name)").message("acls[].resource.name is missing: use * for all names"),
    validation = Rule::new("self.type != 'cluster' || !has(self.name) || self.name == 'kafka-cluster'")
        .message("acls[].resource of type cluster must not have a name")
)]
pub(crate) struct AclResource {
    /// The kind of resource.
    #[serde(rename = "type")]
    pub(crate) kind: AclResourceType,
    /// The resource name or name prefix. * means all resources.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1000))]
    pub(crate) name: Option<String>,
    /// literal: the resource with exactly this name. prefix: all resources whose names start with it.
    #[serde(default)]
    pub(crate) pattern_type: AclPatternType,
}

/// The resource types. The discriminants are Kafka's codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[repr(i8)]
pub(crate) enum AclResourceType {
    #[default]
    Topic = 2,
    Group = 3,
    Cluster = 4,
    TransactionalId = 5,
}

/// How a resource name is matched. The discriminants are Kafka's codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[repr(i8)]
pub(crate) enum AclPatternType {
    #[default]
    Literal = 3,
    Prefix = 4,
}

/// An operation on a resource. The discriminants are Kafka's codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[repr(i8)]
pub(crate) enum AclOperation {
    All = 2,
    Read = 3,
    Write = 4,
    Create = 5,
    Delete = 6,
    Alter = 7,
    Describe = 8,
    ClusterAction = 9,
    DescribeConfigs = 10,
    AlterConfigs = 11,
    IdempotentWrite = 12,
}

/// The quotas of a user on each broker.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Quotas {
    /// Bytes per second that the user may produce.
    #[schemars(range(min = 1))]
    pub(crate) producer_byte_rate: Option<i64>,
    /// Bytes per second that the user may fetch.
    #[schemars(range(min = 1))]
    pub(crate) consumer_byte_rate: Option<i64>,
    /// Percentage of a broker thread's time that the user's requests may use. 100 is one full thread.
    #[x_kube(validation = Rule::new("self > 0.0").message("quotas.requestPercentage must be more than 0"))]
    pub(crate) request_percentage: Option<f64>,
    /// Partitions per second that the user may create or delete.
    #[x_kube(validation = Rule::new("self > 0.0").message("quotas.controllerMutationRate must be more than 0"))]
    pub(crate) controller_mutation_rate: Option<f64>,
}

/// The observed state of the user.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct UserStatus {
    /// The generation of the spec that this status describes.
    #[schemars(range(min = 0, max = INTEGER_MAX))]
    pub(crate) observed_generation: Option<i64>,
    /// Ready, Progressing, Degraded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        schema_with = "bare::<Vec<Condition>>",
        extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"])
    )]
    pub(crate) conditions: Vec<Condition>,
    /// The user's principal, as used in ACLs.
    pub(crate) principal: Option<String>,
    /// The Secret that holds the client's credentials.
    pub(crate) secret: Option<String>,
    /// When the certificate in the Secret expires. It is renewed before that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "bare::<Option<Time>>")]
    pub(crate) certificate_expires: Option<Time>,
    /// The versions of the Secret and of its source that were last applied to the cluster.
    pub(crate) secret_version: Option<String>,
    /// The credential, ACLs and quotas that this resource has written for the principal. Only these are deleted with the
    /// resource.
    #[serde(default, skip_serializing_if = "ManagedEntries::is_empty")]
    pub(crate) written: ManagedEntries,
}

/// The credential, ACLs and quotas that a KafkaUser has written to the cluster.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ManagedEntries {
    /// True if this KafkaUser manages the SCRAM credential.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) password: bool,
    /// The ACLs that this KafkaUser manages.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "anything")]
    pub(crate) acls: Vec<Acl>,
    /// The Kafka keys of the quotas that this KafkaUser manages.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) quotas: Vec<String>,
}

/// Returns the schema of a list of arbitrary objects, for a list that only the operator writes.
fn anything(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "array", "items": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}})
}

impl ManagedEntries {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
