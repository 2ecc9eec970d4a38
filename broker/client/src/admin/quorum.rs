//! Describes the metadata quorum (leader, voters, lag) and changes its voters (KIP-595, KIP-853).

use bytestring::ByteString;
use milena_protocol::messages::add_raft_voter::Listener;
use milena_protocol::messages::describe_quorum::{
    ReplicaState, RequestPartitionData, RequestTopicData, ResponsePartitionData,
};
use milena_protocol::messages::{AddRaftVoterRequest, DescribeQuorumRequest, RemoveRaftVoterRequest};
use milena_protocol::{ErrorCode, NodeId, Uuid};

use super::{Admin, change_timeout_ms, text};
use crate::{ClientError, Refused};

/// The topic of the metadata log.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// The quorum as reported by its leader.
#[derive(Debug, Clone, PartialEq)]
pub struct QuorumDescription {
    /// The quorum leader, which is the active controller.
    pub leader: Option<NodeId>,
    /// Everything below this offset is committed.
    pub high_watermark: i64,
    /// The voters. A majority of them commits a record.
    pub voters: Vec<QuorumReplica>,
    /// The replicas that fetch the log but do not vote.
    pub observers: Vec<QuorumReplica>,
}

/// A replica of the metadata log.
#[derive(Debug, Clone, PartialEq)]
pub struct QuorumReplica {
    /// Its node id.
    pub id: NodeId,
    /// The id of the directory that holds the log, or zero if the broker does not support version 2 of DescribeQuorum.
    pub directory: Uuid,
    /// The log end offset as known to the leader, or -1 if unknown.
    pub log_end_offset: i64,
    /// When the replica was last caught up with the leader, in milliseconds since the Unix epoch, or -1 if unknown.
    pub last_caught_up_ms: i64,
}

/// A voter to add.
#[derive(Debug, Clone, PartialEq)]
pub struct NewVoter {
    /// Its node id.
    pub id: NodeId,
    /// The directory that holds its metadata log.
    pub directory: Uuid,
    /// Name of its controller listener.
    pub listener: String,
    /// Host of its controller listener.
    pub host: String,
    /// Port of its controller listener.
    pub port: u16,
}

impl Admin {
    /// Describes the metadata quorum. The broker forwards the request to the quorum leader.
    pub async fn describe_quorum(&self) -> Result<QuorumDescription, ClientError> {
        let topic = RequestTopicData {
            topic_name: ByteString::from_static(METADATA_TOPIC),
            partitions: vec![RequestPartitionData { partition_index: 0 }],
        };
        let request = DescribeQuorumRequest { topics: vec![topic] };
        let response = self.connection().await?.send(&request).await?;
        Refused::check(response.error_code, response.error_message.as_ref())?;
        let partition = response.topics.into_iter().flat_map(|topic| topic.partitions).next();
        let Some(partition) = partition else {
            return Err(Refused { code: ErrorCode::UnknownTopicOrPartition, message: None }.into());
        };
        Refused::check(partition.error_code, partition.error_message.as_ref())?;
        Ok(partition.into())
    }

    /// Promotes an observer to voter and waits until the change is committed. `cluster_id` prevents changing the wrong cluster.
    pub async fn add_raft_voter(&self, cluster_id: &str, voter: &NewVoter) -> Result<(), ClientError> {
        let listener = Listener { name: text(&voter.listener), host: text(&voter.host), port: voter.port };
        let request = AddRaftVoterRequest {
            cluster_id: Some(text(cluster_id)),
            timeout_ms: change_timeout_ms(),
            voter_id: voter.id.0,
            voter_directory_id: voter.directory,
            listeners: vec![listener],
            ack_when_committed: true,
        };
        let response = self.connection().await?.send(&request).await?;
        Ok(Refused::check(response.error_code, response.error_message.as_ref())?)
    }

    /// Removes the voter with this node id and directory id, and waits until the change is committed.
    pub async fn remove_raft_voter(
        &self,
        cluster_id: &str,
        (id, directory): (NodeId, Uuid),
    ) -> Result<(), ClientError> {
        let request = RemoveRaftVoterRequest {
            cluster_id: Some(text(cluster_id)),
            voter_id: id.0,
            voter_directory_id: directory,
        };
        let response = self.connection().await?.send(&request).await?;
        Ok(Refused::check(response.error_code, response.error_message.as_ref())?)
    }
}

impl From<ResponsePartitionData> for QuorumDescription {
    fn from(partition: ResponsePartitionData) -> Self {
        let replicas = |states: Vec<ReplicaState>| states.into_iter().map(QuorumReplica::from).collect();
        Self {
            leader: (partition.leader_id >= 0).then_some(NodeId(partition.leader_id)),
            high_watermark: partition.high_watermark,
            voters: replicas(partition.current_voters),
            observers: replicas(partition.observers),
        }
    }
}

impl From<ReplicaState> for QuorumReplica {
    fn from(state: ReplicaState) -> Self {
        Self {
            id: NodeId(state.replica_id),
            directory: state.replica_directory_id,
            log_end_offset: state.log_end_offset,
            last_caught_up_ms: state.last_caught_up_timestamp,
        }
    }
}
