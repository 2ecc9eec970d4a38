//! Describes the cluster and unregisters brokers.

use bytestring::ByteString;
use milena_protocol::NodeId;
use milena_protocol::messages::{DescribeClusterRequest, UnregisterBrokerRequest};

use super::Admin;
use crate::{ClientError, Refused};

/// The cluster as reported by one of its brokers.
#[derive(Debug, Clone, PartialEq)]
pub struct ClusterDescription {
    /// The cluster's id.
    pub cluster_id: ByteString,
    /// The broker to which changes may be sent.
    pub controller: Option<NodeId>,
    /// Registered brokers. Fenced brokers are included only if the responding broker supports version 2 of DescribeCluster
    /// (KIP-1073).
    pub brokers: Vec<BrokerDescription>,
}

/// A registered broker.
#[derive(Debug, Clone, PartialEq)]
pub struct BrokerDescription {
    /// Its node id.
    pub id: NodeId,
    /// Advertised host for the listener that received the request.
    pub host: ByteString,
    /// Advertised port for the listener that received the request.
    pub port: u16,
    /// Its rack.
    pub rack: Option<ByteString>,
    /// Whether the broker is registered but fenced.
    pub fenced: bool,
}

impl Admin {
    /// Describes the cluster, fenced brokers included.
    pub async fn describe_cluster(&self) -> Result<ClusterDescription, ClientError> {
        let request = DescribeClusterRequest { include_fenced_brokers: true, ..Default::default() };
        let response = self.connection().await?.send(&request).await?;
        Refused::check(response.error_code, response.error_message.as_ref())?;
        // A broker with an invalid port is skipped, because no client can connect to it.
        let brokers = response.brokers.into_iter().filter_map(|broker| {
            Some(BrokerDescription {
                id: NodeId(broker.broker_id),
                host: broker.host,
                port: u16::try_from(broker.port).ok()?,
                rack: broker.rack,
                fenced: broker.is_fenced,
            })
        });
        Ok(ClusterDescription {
            cluster_id: response.cluster_id,
            controller: (response.controller_id >= 0).then_some(NodeId(response.controller_id)),
            brokers: brokers.collect(),
        })
    }

    /// Unregisters a broker that has stopped permanently.
    pub async fn unregister_broker(&self, id: NodeId) -> Result<(), ClientError> {
        let request = UnregisterBrokerRequest { broker_id: id.0 };
        let response = self.connection().await?.send(&request).await?;
        Ok(Refused::check(response.error_code, response.error_message.as_ref())?)
    }
}
