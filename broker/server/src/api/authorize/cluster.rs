//! Authorization of requests about the cluster, its nodes and its metadata.

use milena_core::acl::{CLUSTER, Kind, Operation};
use milena_protocol::messages::alter_client_quotas::{ResponseEntityData, ResponseEntryData};
use milena_protocol::messages::alter_replica_log_dirs::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
};
use milena_protocol::messages::alter_user_scram_credentials::AlterUserScramCredentialsResult;
use milena_protocol::messages::create_acls::AclCreationResult;
use milena_protocol::messages::delete_acls::DeleteAclsFilterResult;
use milena_protocol::messages::describe_log_dirs::DescribeLogDirsResult;
use milena_protocol::messages::{self, *};

use super::{Access, CLUSTER_REFUSED, Guard, Guarded, message};

/// Implements `Guard` for requests that need no permission.
macro_rules! open {
    ($($request:ident),*) => {
        $(impl Guard for messages::$request {
            fn guard(&mut self, _: &Access) -> Guarded<Self::Response> {
                Guarded::Go(None)
            }
        })*
    };
}

/// Implements `Guard` for requests that need one operation on the cluster and are rejected with a top-level error code. Some
/// responses also have an error message.
macro_rules! whole {
    ($($operation:ident $($message:ident)?: $($request:ident),*;)*) => {
        $(whole! { @each $operation [$($message)?] $($request)* })*
    };
    (@each $operation:ident $message:tt $($request:ident)*) => {
        $(impl Guard for messages::$request {
            fn guard(&mut self, access: &Access) -> Guarded<Self::Response> {
                match access.may_cluster(Operation::$operation) {
                    true => Guarded::Go(None),
                    false => Guarded::Refused(whole!(@answer $message $request)),
                }
            }
        })*
    };
    (@answer [error_message] $request:ident) => {{
        type Answer = <messages::$request as milena_protocol::Request>::Response;
        Answer { error_code: CLUSTER_REFUSED, error_message: message(CLUSTER_REFUSED), ..Default::default() }
    }};
    (@answer [] $request:ident) => {{
        type Answer = <messages::$request as milena_protocol::Request>::Response;
        Answer { error_code: CLUSTER_REFUSED, ..Default::default() }
    }};
}

open! { ApiVersionsRequest, SaslHandshakeRequest, SaslAuthenticateRequest, RenewDelegationTokenRequest, ExpireDelegationTokenRequest }

whole! {
    Describe error_message: DescribeAclsRequest, DescribeUserScramCredentialsRequest, DescribeQuorumRequest,
        ListPartitionReassignmentsRequest;
    DescribeConfigs: ListConfigResourcesRequest;
    Alter error_message: AlterPartitionReassignmentsRequest, UpdateFeaturesRequest, UnregisterBrokerRequest,
        AddRaftVoterRequest, RemoveRaftVoterRequest;
    ClusterAction: EnvelopeRequest, VoteRequest, BeginQuorumEpochRequest, EndQuorumEpochRequest, FetchSnapshotRequest,
        UpdateRaftVoterRequest, BrokerRegistrationRequest, ControllerRegistrationRequest, BrokerHeartbeatRequest,
        AlterPartitionRequest, AllocateProducerIdsRequest, AssignReplicasToDirsRequest;
}

impl Guard for DescribeClusterRequest {
    fn guard(&mut self, access: &Access) -> Guarded<DescribeClusterResponse> {
        if access.is_at_controller && !access.may_cluster(Operation::Alter) {
            return Guarded::Refused(DescribeClusterResponse {
                error_code: CLUSTER_REFUSED,
                ..Default::default()
            });
        }
        let (is_requested, access) = (self.include_cluster_authorized_operations, access.clone());
        Guarded::then(move |response: &mut DescribeClusterResponse| {
            if is_requested {
                let all = response.cluster_authorized_operations;
                response.cluster_authorized_operations =
                    match access.sees(Operation::Describe, Kind::Cluster, &CLUSTER) {
                        true => access.allowed(all, Kind::Cluster, &CLUSTER),
                        false => 0,
                    };
            }
        })
    }
}

impl Guard for DescribeLogDirsRequest {
    fn guard(&mut self, access: &Access) -> Guarded<DescribeLogDirsResponse> {
        if access.may_cluster(Operation::Describe) {
            return Guarded::Go(None);
        }
        // Versions before 3 have no top-level error code.
        let result = DescribeLogDirsResult { error_code: CLUSTER_REFUSED, ..Default::default() };
        let results = if access.version < 3 { vec![result] } else { Vec::new() };
        Guarded::Refused(DescribeLogDirsResponse {
            error_code: CLUSTER_REFUSED,
            results,
            ..Default::default()
        })
    }
}

impl Guard for AlterReplicaLogDirsRequest {
    fn guard(&mut self, access: &Access) -> Guarded<AlterReplicaLogDirsResponse> {
        if access.may_cluster(Operation::Alter) {
            return Guarded::Go(None);
        }
        let topics = self.dirs.iter().flat_map(|dir| &dir.topics);
        let results = topics.map(|topic| AlterReplicaLogDirTopicResult {
            topic_name: topic.name.clone(),
            partitions: topic
                .partitions
                .iter()
                .map(|index| AlterReplicaLogDirPartitionResult {
                    partition_index: *index,
                    error_code: CLUSTER_REFUSED,
                })
                .collect(),
        });
        Guarded::Refused(AlterReplicaLogDirsResponse { results: results.collect(), ..Default::default() })
    }
}

/// Version 0 has no top-level error code.
impl Guard for ElectLeadersRequest {
    fn guard(&mut self, access: &Access) -> Guarded<ElectLeadersResponse> {
        if access.may_cluster(Operation::Alter) {
            return Guarded::Go(None);
        }
        let reject = |index: &i32| elect_leaders::PartitionResult {
            partition_id: *index,
            error_code: CLUSTER_REFUSED,
            error_message: message(CLUSTER_REFUSED),
        };
        let results = self.topic_partitions.iter().flatten().map(|it| elect_leaders::ReplicaElectionResult {
            topic: it.topic.clone(),
            partition_result: it.partitions.iter().map(reject).collect(),
        });
        Guarded::Refused(ElectLeadersResponse {
            error_code: CLUSTER_REFUSED,
            replica_election_results: results.collect(),
            ..Default::default()
        })
    }
}

impl Guard for CreateAclsRequest {
    fn guard(&mut self, access: &Access) -> Guarded<CreateAclsResponse> {
        if access.may_cluster(Operation::Alter) {
            return Guarded::Go(None);
        }
        let result =
            |_| AclCreationResult { error_code: CLUSTER_REFUSED, error_message: message(CLUSTER_REFUSED) };
        let results = self.creations.iter().map(result).collect();
        Guarded::Refused(CreateAclsResponse { results, ..Default::default() })
    }
}

impl Guard for DeleteAclsRequest {
    fn guard(&mut self, access: &Access) -> Guarded<DeleteAclsResponse> {
        if access.may_cluster(Operation::Alter) {
            return Guarded::Go(None);
        }
        let result = |_| DeleteAclsFilterResult {
            error_code: CLUSTER_REFUSED,
            error_message: message(CLUSTER_REFUSED),
            ..Default::default()
        };
        let filter_results = self.filters.iter().map(result).collect();
        Guarded::Refused(DeleteAclsResponse { filter_results, ..Default::default() })
    }
}

impl Guard for DescribeClientQuotasRequest {
    fn guard(&mut self, access: &Access) -> Guarded<DescribeClientQuotasResponse> {
        if access.may_cluster(Operation::DescribeConfigs) {
            return Guarded::Go(None);
        }
        Guarded::Refused(DescribeClientQuotasResponse {
            error_code: CLUSTER_REFUSED,
            error_message: message(CLUSTER_REFUSED),
            entries: None,
            ..Default::default()
        })
    }
}

impl Guard for AlterClientQuotasRequest {
    fn guard(&mut self, access: &Access) -> Guarded<AlterClientQuotasResponse> {
        if access.may_cluster(Operation::AlterConfigs) {
            return Guarded::Go(None);
        }
        let entries = std::mem::take(&mut self.entries).into_iter().map(|entry| ResponseEntryData {
            error_code: CLUSTER_REFUSED,
            error_message: message(CLUSTER_REFUSED),
            entity: entry
                .entity
                .into_iter()
                .map(|it| ResponseEntityData { entity_type: it.entity_type, entity_name: it.entity_name })
                .collect(),
        });
        Guarded::Refused(AlterClientQuotasResponse { entries: entries.collect(), ..Default::default() })
    }
}

impl Guard for AlterUserScramCredentialsRequest {
    fn guard(&mut self, access: &Access) -> Guarded<AlterUserScramCredentialsResponse> {
        if access.may_cluster(Operation::Alter) {
            return Guarded::Go(None);
        }
        let mut users: Vec<_> = self.deletions.iter().map(|it| it.name.clone()).collect();
        users.extend(self.upsertions.iter().map(|it| it.name.clone()));
        users.sort();
        users.dedup();
        let result = |user| AlterUserScramCredentialsResult {
            user,
            error_code: CLUSTER_REFUSED,
            ..Default::default()
        };
        let results = users.into_iter().map(result).collect();
        Guarded::Refused(AlterUserScramCredentialsResponse { results, ..Default::default() })
    }
}
