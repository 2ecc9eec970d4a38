//! What an administrator asks of a cluster: topics, partitions and where they lie, configurations, brokers, the quorum,
//! groups and their offsets, rules of access control, and the passwords and quotas of users.
//!
//! One connection to any bootstrap address serves all calls (brokers forward what only the controller decides), except
//! for the configuration of a broker, which that broker answers itself. Each call is one request for all its items, and
//! an answer per item. A call after the connection is gone, or was given up, dials again and begins with the next address:
//! the last broker may be there and cut off from the others. A call is never repeated, since the broker may have carried it
//! out.

use std::collections::BTreeMap;
use std::sync::PoisonError;
use std::time::Duration;

use bytestring::ByteString;
use milena_protocol::NodeId;
use tokio::sync::Mutex;

use crate::{ClientError, Connection, Options, Refused, address};

mod access;
mod cluster;
mod configs;
pub(crate) mod group_offsets;
mod groups;
mod log_dirs;
mod offsets;
mod passwords;
mod quorum;
mod quotas;
mod reassignments;
mod records;
mod share_groups;
mod topics;
mod user_quotas;

pub use access::AccessRule;
pub use cluster::{BrokerDescription, ClusterDescription};
pub use configs::{ConfigChange, ConfigEntries, ConfigEntry, ConfigKind, ConfigResource, ConfigSource};
pub use group_offsets::{CommittedOffset, GroupMember};
pub use groups::{GroupDescription, GroupEpochs, GroupListing, MemberDescription};
pub use log_dirs::LogDirDescription;
pub use offsets::{FoundOffset, OffsetSpec};
pub use passwords::PasswordChange;
pub use quorum::{NewVoter, QuorumDescription, QuorumReplica};
pub use quotas::{QuotaEntity, QuotaMatch};
pub use reassignments::{Reassignment, TopicPartition};
pub use records::BatchRead;
pub use topics::{NewTopic, PartitionDescription, TopicDescription};
pub use user_quotas::Quotas;

/// One answer per item, by its name.
pub type PerItem<K, V> = BTreeMap<K, Result<V, Refused>>;

/// Controllers write no more than 10,000 records for one request; a change may need several.
const CHANGES_PER_REQUEST_MAX: usize = 1000;
/// How long the brokers may take over a change before they answer `REQUEST_TIMED_OUT`.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);

/// A client of one cluster. Cheap to make: it dials with the first call.
#[derive(Debug)]
pub struct Admin {
    bootstrap: std::sync::Mutex<Vec<String>>,
    options: Options,
    /// Stands in for the address of every broker; tests reach a cluster's pods this way.
    address_override: Option<String>,
    current: Mutex<Current>,
    brokers: Mutex<BTreeMap<NodeId, Connection>>,
}

/// The connection to any broker.
#[derive(Debug, Default)]
struct Current {
    connection: Option<Connection>,
    /// Where among the addresses the next dial begins.
    next: usize,
}

impl Admin {
    /// A client that dials the first of `bootstrap` (`host:port`) that answers.
    pub fn new(bootstrap: impl IntoIterator<Item = String>, options: Options) -> Self {
        Self {
            bootstrap: std::sync::Mutex::new(bootstrap.into_iter().collect()),
            options,
            address_override: None,
            current: Mutex::default(),
            brokers: Mutex::default(),
        }
    }

    /// Dials `address` wherever the cluster names the address of a broker.
    #[must_use]
    pub fn with_address_override(mut self, address: Option<String>) -> Self {
        self.address_override = address;
        self
    }

    /// The connection to any broker.
    pub async fn connection(&self) -> Result<Connection, ClientError> {
        let mut current = self.current.lock().await;
        if let Some(connection) = current.connection.as_ref().filter(|connection| !connection.is_closed()) {
            return Ok(connection.clone());
        }
        let (at, connection) = self.dial_any(current.next).await?;
        *current = Current { connection: Some(connection.clone()), next: at + 1 };
        Ok(connection)
    }

    /// Gives up the connection to a broker whose answers are of no use: the next call asks another one.
    pub async fn move_on(&self) {
        self.current.lock().await.connection = None;
    }

    /// The next dial goes to one of these addresses. A connection that there is stays.
    pub fn set_bootstrap(&self, bootstrap: Vec<String>) {
        *self.bootstrap.lock().unwrap_or_else(PoisonError::into_inner) = bootstrap;
    }

    /// Dials one address after the other, beginning with the one at `first`; yields which it was.
    async fn dial_any(&self, first: usize) -> Result<(usize, Connection), ClientError> {
        let mut failure =
            ClientError::Dial { address: String::new(), reason: "no bootstrap address is known".to_owned() };
        let bootstrap = self.bootstrap.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let places = (0..bootstrap.len()).map(|step| (first + step) % bootstrap.len());
        for at in places {
            match Connection::dial(&bootstrap[at], self.options.clone()).await {
                Ok(connection) => return Ok((at, connection)),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// The connection to one broker, at the address that the cluster names.
    pub async fn broker(&self, node: NodeId) -> Result<Connection, ClientError> {
        let mut brokers = self.brokers.lock().await;
        if let Some(connection) = brokers.get(&node).filter(|connection| !connection.is_closed()) {
            return Ok(connection.clone());
        }
        let address = match &self.address_override {
            Some(address) => address.clone(),
            None => self.address_of(node).await?,
        };
        let connection = Connection::dial(&address, self.options.clone()).await?;
        brokers.insert(node, connection.clone());
        Ok(connection)
    }

    /// A connection of its own to one broker.
    pub async fn dial(&self, broker: &BrokerDescription) -> Result<Connection, ClientError> {
        let named = || address(&broker.host, broker.port);
        let address = self.address_override.clone().unwrap_or_else(named);
        Connection::dial(&address, self.options.clone()).await
    }

    async fn address_of(&self, node: NodeId) -> Result<String, ClientError> {
        let cluster = self.describe_cluster().await?;
        let broker = cluster.brokers.into_iter().find(|broker| broker.id == node);
        broker.map(|broker| address(&broker.host, broker.port)).ok_or_else(|| ClientError::Dial {
            address: format!("broker {node}"),
            reason: "the cluster does not know it".to_owned(),
        })
    }
}

fn change_timeout_ms() -> i32 {
    i32::try_from(CHANGE_TIMEOUT.as_millis()).unwrap_or(i32::MAX)
}

fn text(value: &str) -> ByteString {
    ByteString::from(value)
}

#[cfg(test)]
mod tests;
