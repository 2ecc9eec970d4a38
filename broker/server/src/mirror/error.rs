//! The errors of a mirror's requests to its source and to this cluster.
//!
//! Users who may only describe the cluster can read these errors, so they never quote a value that can hold a credential.

use milena_client::security::SecurityError;
use milena_client::{ClientError, Refused};
use milena_core::mirror::sync::offsets::OFFSETS_MAX;
use milena_protocol::{ErrorCode, NodeId};

#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum MirrorError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Rejected(#[from] Refused),
    #[error("the request timed out")]
    Timeout,
    #[error("the comparison was interrupted")]
    Interrupted,
    /// The first few distinct messages of the attempts.
    #[error("{}", .0.join("; "))]
    AllFailed(Vec<String>),
    #[error("cannot read the client settings")]
    SettingsInterrupted,
    #[error("reading the key store or the trust store timed out")]
    SettingsTimeout,
    #[error("{path} does not exist on the broker")]
    MissingConfigFile { path: String },
    #[error("{path}: {problem}")]
    InvalidConfigFile { path: String, problem: String },
    #[error(transparent)]
    InvalidSettings(SecurityError),
    #[error("sasl.jaas.config is invalid: expected MODULE required username=\"USER\" password=\"PASSWORD\";")]
    InvalidJaas,
    #[error("authentication at {address} failed: check the user name and password")]
    WrongCredentials { address: String },
    #[error("authentication at {address} failed: {rejection}")]
    Authentication { address: String, rejection: Refused },
    #[error(
        "the bootstrap server responds, but the advertised address of source broker {node} does not work: {cause}"
    )]
    AdvertisedAddress { node: NodeId, cause: Box<MirrorError> },
    #[error("{address} is a controller listener, or older than Kafka 0.11")]
    MetadataUnsupported { address: String },
    #[error("{address} rejected a Metadata request: {}", code.name())]
    MetadataRejected { address: String, code: ErrorCode },
    #[error("{address} lists no brokers")]
    NoBrokers { address: String },
    #[error("{address} belongs to another cluster")]
    OtherCluster { address: String },
    #[error("source broker {0} is not available")]
    Unavailable(NodeId),
    #[error("it has no leader")]
    NoLeader,
    #[error("it has more than {OFFSETS_MAX} groups and offsets; select fewer groups")]
    TooManyOffsets,
    #[error("cannot store the state of topics: {0}")]
    StoreFailed(ClientError),
    /// The warning about a topic whose state the controller has rejected.
    #[error("{0}")]
    StoreRejected(String),
}
