//! Selects a preferred read replica in the consumer's rack (KIP-392).
//!
//! Only the leader selects a replica. A candidate must be in sync, alive, reachable through the consumer's listener, and contain
//! the fetch offset. If the leader is in the consumer's rack, it selects itself. Otherwise it selects the candidate in that rack
//! with the highest log end offset. Source: `RackAwareReplicaSelector` and `ReplicaManager.findPreferredReadReplica` of Apache
//! Kafka.

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::config::broker::server;
use milena_core::metadata::MetadataImage;
use milena_protocol::{NodeId, Offset};

use crate::broker::Broker;
use crate::replica::partition::Partition;
use crate::request::RequestContext;

/// The only supported value of `replica.selector.class`. Without this setting, consumers always read from the leader.
const RACK_AWARE: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";

/// Selects the read replicas for one request.
pub(super) struct Selector {
    image: Arc<MetadataImage>,
    node_id: NodeId,
    rack: ByteString,
    listener: String,
}

impl Selector {
    /// Returns `None` if the consumer must read from the leader.
    pub(super) fn for_request(broker: &Broker, context: &RequestContext, rack: &ByteString) -> Option<Self> {
        let class = || broker.config.properties.text(&server::REPLICA_SELECTOR_CLASS);
        if rack.is_empty() || class() != Some(RACK_AWARE) {
            return None;
        }
        let (image, listener) = (broker.image(), context.listener.name.clone());
        Some(Self { image, node_id: broker.node_id, rack: rack.clone(), listener })
    }

    /// Returns the replica that the consumer should read from instead of this one.
    pub(super) fn preferred_replica(&self, partition: &Partition, offset: Offset) -> Option<NodeId> {
        if !partition.progress().is_leader || self.is_in_client_rack(self.node_id) {
            return None;
        }
        let in_rack = partition
            .candidates(offset)
            .into_iter()
            .filter(|candidate| self.is_in_client_rack(candidate.node));
        in_rack
            .max_by_key(|candidate| (candidate.log_end, std::cmp::Reverse(candidate.node)))
            .map(|candidate| candidate.node)
    }

    fn is_in_client_rack(&self, node: NodeId) -> bool {
        let broker = self.image.broker(node).filter(|broker| !broker.fenced);
        broker.is_some_and(|broker| {
            broker.rack.as_ref() == Some(&self.rack) && broker.endpoint(&self.listener).is_some()
        })
    }
}
