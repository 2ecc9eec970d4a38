//! The interface through which the console reads the broker's state. No method waits for the network.

use std::net::SocketAddr;
use std::sync::Arc;

use milena_client::security::jwt::AccessToken;
use milena_client::security::{Mechanism, SecurityError, Tls};
use milena_core::acl::{Kind, Operation};
use milena_core::metadata::MetadataImage;
use milena_core::principal::Principal;
use milena_core::share::{RecordCounts, ShareKey};
use milena_protocol::{ByteString, FileSlice, Offset, PartitionIndex};

/// The state of the broker that serves the console.
pub trait View: Send + Sync {
    /// Returns the current cluster metadata.
    fn image(&self) -> Arc<MetadataImage>;

    /// Returns the name of the listener that the console connects to on behalf of its users.
    fn listener(&self) -> &str;

    /// Returns the TLS settings for connecting to that listener, or `None` for plaintext.
    ///
    /// # Errors
    /// Fails if the listener's certificates cannot be used.
    fn tls(&self) -> Result<Option<Tls>, SecurityError>;

    /// Returns the SASL mechanisms of that listener, or `None` if it requires no authentication.
    fn mechanisms(&self) -> Option<Vec<Mechanism>>;

    /// Returns the user and expiry time of an access token, or `None` if the listener does not accept the token.
    fn check_token(&self, token: &str) -> Option<AccessToken>;

    /// Returns true if the listener has a PLAIN user with this name and password.
    fn verify_plain(&self, user: &str, password: &str) -> bool;

    /// Returns true if ACLs are enforced.
    fn has_authorizer(&self) -> bool;

    /// Returns the permissions of a principal that connects from `peer`, or `None` if everything is allowed.
    fn permissions(&self, principal: Principal, peer: SocketAddr) -> Option<Box<dyn Permissions>>;

    /// Returns the `min.insync.replicas` of a topic.
    fn min_in_sync(&self, image: &MetadataImage, topic: &str) -> usize;

    /// Returns the batch that contains `offset`, or else the next batch. A batch is returned only if this broker stores it in a
    /// file and all consumers can see it. Blocks.
    fn batch(&self, topic: &str, partition: PartitionIndex, offset: Offset) -> Option<FileSlice>;

    /// Returns the record counts of the share partitions that this broker leads.
    fn share_record_counts(&self) -> Vec<(ShareKey, RecordCounts)>;

    /// Returns the current values of the broker's metrics.
    fn sample(&self) -> Sample;
}

/// Authorization checks for one principal, decided by the broker's authorizer.
pub trait Permissions: Send + Sync {
    /// Returns true if the principal may perform the operation, and records the decision in the audit log.
    fn authorize(&self, operation: Operation, kind: Kind, name: &ByteString) -> bool;

    /// Returns true if the principal may perform the operation, without writing to the audit log. Used to filter lists.
    fn is_allowed(&self, operation: Operation, kind: Kind, name: &ByteString) -> bool;
}

/// Broker metrics: counters since the broker started, and two gauges.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    /// Number of completed requests.
    pub requests: u64,
    /// Errors in responses.
    pub errors: u64,
    /// Bytes of requests.
    pub received_bytes: u64,
    /// Bytes of responses.
    pub sent_bytes: u64,
    /// Number of completed Produce requests.
    pub produces: u64,
    /// Total time spent on those Produce requests.
    pub produce_seconds: f64,
    /// CPU time used by the process.
    pub processor_seconds: f64,
    /// Current resident memory.
    pub resident_bytes: i64,
    /// Current number of open connections.
    pub connections: i64,
}
