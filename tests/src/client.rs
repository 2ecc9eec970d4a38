//! Builds the topics, records and ACLs that tests give to `milena-client`. A test changes other fields with the struct update
//! syntax.

use bytes::Bytes;
use milena_client::ProducerRecord;
use milena_client::admin::{AclBinding, NewTopic};

/// Describes a new topic. With `None`, it has the broker's default number of replicas.
pub fn topic(name: &str, partitions: i32, replicas: Option<i16>, configs: &[(&str, &str)]) -> NewTopic {
    let configs = configs.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect();
    NewTopic { name: name.to_owned(), partitions: Some(partitions), replication_factor: replicas, configs }
}

/// Builds a record without a key, for any partition.
pub fn record(topic: &str, value: impl Into<Bytes>) -> ProducerRecord {
    ProducerRecord { topic: topic.to_owned(), value: Some(value.into()), ..ProducerRecord::default() }
}

/// Describes an ACL that allows an operation on the resource with exactly this name, from any host.
pub fn allow(principal: &str, operation: i8, (resource, name): (i8, &str)) -> AclBinding {
    let (principal, name, host) = (principal.into(), name.into(), "*".into());
    AclBinding { principal, resource, pattern: 3, name, host, operation, permission: 3 }
}
