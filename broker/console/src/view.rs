//! What the broker hands to the console. No call waits for the network.

use std::net::SocketAddr;
use std::sync::Arc;

use milena_client::security::jwt::AccessToken;
use milena_client::security::{Mechanism, SecurityError, Tls};
use milena_core::acl::{Kind, Operation};
use milena_core::metadata::MetadataImage;
use milena_core::principal::Principal;
use milena_core::share::{ShareKey, Tally};
use milena_protocol::{ByteString, FileSlice, Offset, PartitionIndex};

/// The state of the broker that serves the console.
pub trait View: Send + Sync {
    /// The metadata of the cluster.
    fn image(&self) -> Arc<MetadataImage>;

    /// Name of the listener at which the console acts for its users.
    fn listener(&self) -> &str;

    /// TLS toward that listener; `None` for plain text.
    ///
    /// # Errors
    /// If the listener's certificates cannot be used.
    fn tls(&self) -> Result<Option<Tls>, SecurityError>;

    /// The logins of that listener; `None` if it asks for none.
    fn mechanisms(&self) -> Option<Vec<Mechanism>>;

    /// User and end of an access token that the listener accepts.
    fn check_token(&self, token: &str) -> Option<AccessToken>;

    /// Whether rules of access control have an effect.
    fn has_authorizer(&self) -> bool;

    /// The rights of a principal at the address `peer`; `None` if everything is allowed.
    fn rights(&self, principal: Principal, peer: SocketAddr) -> Option<Box<dyn Rights>>;

    /// `min.insync.replicas` of a topic.
    fn min_in_sync(&self, image: &MetadataImage, topic: &str) -> usize;

    /// The batch with `offset`, or the next one, if it lies in a file of this broker and every consumer may see it.
    fn batch(&self, topic: &str, partition: PartitionIndex, offset: Offset) -> Option<FileSlice>;

    /// The records of the share partitions that this broker leads.
    fn tallies(&self) -> Vec<(ShareKey, Tally)>;

    /// The broker's counters.
    fn sample(&self) -> Sample;
}

/// The verdicts of the broker's authorizer about one principal.
pub trait Rights: Send + Sync {
    /// Whether the principal may do this. The audit log gets the use or the denial.
    fn may(&self, operation: Operation, kind: Kind, name: &ByteString) -> bool;

    /// The same without a line in the log, to filter a list.
    fn sees(&self, operation: Operation, kind: Kind, name: &ByteString) -> bool;
}

/// Sums since the start of the broker, and two values of the moment.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    /// Requests that were answered.
    pub requests: u64,
    /// Errors in responses.
    pub errors: u64,
    /// Bytes of requests.
    pub received_bytes: u64,
    /// Bytes of responses.
    pub sent_bytes: u64,
    /// Produce requests that were answered.
    pub produces: u64,
    /// The time that they took.
    pub produce_seconds: f64,
    /// Processor time of the process.
    pub processor_seconds: f64,
    /// Resident memory at the moment.
    pub resident_bytes: i64,
    /// Open connections at the moment.
    pub connections: i64,
}
