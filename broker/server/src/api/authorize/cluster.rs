//! Authorization of requests about the cluster, its nodes and its metadata.

use milena_core::acl::{CLUSTER, Kind, Operation};
use milena_core::balance::messages::{BalanceRequest, BalanceResponse, ReportLoadRequest};
use milena_core::check_logs::{CheckLogsRequest, CheckLogsResponse};
use milena_core::controller::ReportLogEndsRequest;
use milena_core::group::FindUnreadRequest;
use milena_core::health::DescribeHealthRequest;
use milena_core::mirror::verify::{GROUPS, VerifyMirrorRequest, VerifyMirrorResponse};
use milena_protocol::messages::ApiVersionsRequest;
use milena_protocol::messages::alter_client_quotas::{ResponseEntityData, ResponseEntryData};
use milena_protocol::messages::alter_replica_log_dirs::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
};
use milena_protocol::messages::alter_user_scram_credentials::AlterUserScramCredentialsResult;
use milena_protocol::messages::create_acls::AclCreationResult;
use milena_protocol::messages::delete_acls::DeleteAclsFilterResult;
use milena_protocol::messages::describe_log_dirs::DescribeLogDirsResult;
use milena_protocol::messages::*;

use super::{Access, CLUSTER_DENIED, Guard, GuardOutcome, message};
use crate::quorum::history::DescribeHistoryRequest;
use crate::repair::sources::ReadReplicaRequest;

/// Implements `Guard` for requests that need no permission.
macro_rules! open {
    ($($request:ident),*) => {
        $(impl Guard for $request {
            fn guard(&mut self, _: &Access) -> GuardOutcome<Self::Response> {
                GuardOutcome::Proceed(None)
            }
        })*
    };
}

/// Implements `Guard` for requests that need permission for one operation on the cluster. A denied request gets a top-level error
/// code. Some responses also have an error message.
macro_rules! whole_request {
    ($($operation:ident $($message:ident)?: $($request:ident),*;)*) => {
        $(whole_request! { @each $operation [$($message)?] $($request)* })*
    };
    (@each $operation:ident $message:tt $($request:ident)*) => {
        $(#[allow(clippy::needless_update, reason = "a response may have no other fields")]
        impl Guard for $request {
            fn guard(&mut self, access: &Access) -> GuardOutcome<Self::Response> {
                match access.authorize_cluster(Operation::$operation) {
                    true => GuardOutcome::Proceed(None),
                    false => GuardOutcome::Rejected(whole_request!(@response $message $request)),
                }
            }
        })*
    };
    (@response [error_message] $request:ident) => {{
        type Response = <$request as milena_protocol::Request>::Response;
        Response { error_code: CLUSTER_DENIED, error_message: message(CLUSTER_DENIED), ..Default::default() }
    }};
    (@response [] $request:ident) => {{
        type Response = <$request as milena_protocol::Request>::Response;
        Response { error_code: CLUSTER_DENIED, ..Default::default() }
    }};
}

open! { ApiVersionsRequest, SaslHandshakeRequest, SaslAuthenticateRequest, RenewDelegationTokenRequest, ExpireDelegationTokenRequest }

whole_request! {
    Describe error_message: DescribeAclsRequest, DescribeUserScramCredentialsRequest, DescribeQuorumRequest,
        ListPartitionReassignmentsRequest;
    Describe: DescribeHealthRequest;
    DescribeConfigs: ListConfigResourcesRequest;
    Alter error_message: AlterPartitionReassignmentsRequest, UpdateFeaturesRequest, UnregisterBrokerRequest,
        UnregisterControllerRequest, AddRaftVoterRequest, RemoveRaftVoterRequest;
    ClusterAction: EnvelopeRequest, VoteRequest, BeginQuorumEpochRequest, EndQuorumEpochRequest, FetchSnapshotRequest,
        UpdateRaftVoterRequest, BrokerRegistrationRequest, ControllerRegistrationRequest, BrokerHeartbeatRequest,
        AlterPartitionRequest, AllocateProducerIdsRequest, AssignReplicasToDirsRequest, DescribeHistoryRequest, ReadReplicaRequest,
        ReportLoadRequest, FindUnreadRequest;
    ClusterAction error_message: ReportLogEndsRequest;
}

impl Guard for DescribeClusterRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<DescribeClusterResponse> {
        if access.is_at_controller && !access.authorize_cluster(Operation::Alter) {
            return GuardOutcome::Rejected(DescribeClusterResponse {
                error_code: CLUSTER_DENIED,
                ..Default::default()
            });
        }
        let (is_requested, access) = (self.include_cluster_authorized_operations, access.clone());
        GuardOutcome::then(move |response: &mut DescribeClusterResponse| {
            if is_requested {
                let all = response.cluster_authorized_operations;
                response.cluster_authorized_operations =
                    match access.is_allowed(Operation::Describe, Kind::Cluster, &CLUSTER) {
                        true => access.allowed_operations(all, Kind::Cluster, &CLUSTER),
                        false => 0,
                    };
            }
        })
    }
}

impl Guard for DescribeMirrorsRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<DescribeMirrorsResponse> {
        if access.is_allowed(Operation::ClusterAction, Kind::Cluster, &CLUSTER)
            || access.authorize_cluster(Operation::Describe)
        {
            return GuardOutcome::Proceed(None);
        }
        GuardOutcome::Rejected(DescribeMirrorsResponse {
            error_code: CLUSTER_DENIED,
            error_message: message(CLUSTER_DENIED),
            ..Default::default()
        })
    }
}

impl Guard for VerifyMirrorRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<VerifyMirrorResponse> {
        match access.authorize_cluster(Operation::Describe)
            && (self.mode == GROUPS || access.authorize_cluster(Operation::AlterConfigs))
        {
            true => GuardOutcome::Proceed(None),
            false => GuardOutcome::Rejected(whole_request!(@response [error_message] VerifyMirrorRequest)),
        }
    }
}

impl Guard for BalanceRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<BalanceResponse> {
        match access.authorize_cluster(if self.alters() { Operation::Alter } else { Operation::Describe }) {
            true => GuardOutcome::Proceed(None),
            false => GuardOutcome::Rejected(whole_request!(@response [error_message] BalanceRequest)),
        }
    }
}

impl Guard for CheckLogsRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<CheckLogsResponse> {
        let alters = self.begins_check || !self.accepted_losses.is_empty();
        match access.authorize_cluster(if alters { Operation::Alter } else { Operation::Describe }) {
            true => GuardOutcome::Proceed(None),
            false => GuardOutcome::Rejected(whole_request!(@response [] CheckLogsRequest)),
        }
    }
}

impl Guard for DescribeLogDirsRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<DescribeLogDirsResponse> {
        if access.authorize_cluster(Operation::Describe) {
            return GuardOutcome::Proceed(None);
        }
        // Versions before 3 have no top-level error code.
        let result = DescribeLogDirsResult { error_code: CLUSTER_DENIED, ..Default::default() };
        let results = if access.version < 3 { vec![result] } else { Vec::new() };
        GuardOutcome::Rejected(DescribeLogDirsResponse {
            error_code: CLUSTER_DENIED,
            results,
            ..Default::default()
        })
    }
}

impl Guard for AlterReplicaLogDirsRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<AlterReplicaLogDirsResponse> {
        if access.authorize_cluster(Operation::Alter) {
            return GuardOutcome::Proceed(None);
        }
        let topics = self.dirs.iter().flat_map(|dir| &dir.topics);
        let results = topics.map(|topic| AlterReplicaLogDirTopicResult {
            topic_name: topic.name.clone(),
            partitions: topic
                .partitions
                .iter()
                .map(|index| AlterReplicaLogDirPartitionResult {
                    partition_index: *index,
                    error_code: CLUSTER_DENIED,
                })
                .collect(),
        });
        GuardOutcome::Rejected(AlterReplicaLogDirsResponse {
            results: results.collect(),
            ..Default::default()
        })
    }
}

/// Version 0 has no top-level error code.
impl Guard for ElectLeadersRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<ElectLeadersResponse> {
        if access.authorize_cluster(Operation::Alter) {
            return GuardOutcome::Proceed(None);
        }
        let reject = |index: &i32| elect_leaders::PartitionResult {
            partition_id: *index,
            error_code: CLUSTER_DENIED,
            error_message: message(CLUSTER_DENIED),
        };
        let results = self.topic_partitions.iter().flatten().map(|it| elect_leaders::ReplicaElectionResult {
            topic: it.topic.clone(),
            partition_result: it.partitions.iter().map(reject).collect(),
        });
        GuardOutcome::Rejected(ElectLeadersResponse {
            error_code: CLUSTER_DENIED,
            replica_election_results: results.collect(),
            ..Default::default()
        })
    }
}

impl Guard for CreateAclsRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<CreateAclsResponse> {
        if access.authorize_cluster(Operation::Alter) {
            return GuardOutcome::Proceed(None);
        }
        let result =
            |_| AclCreationResult { error_code: CLUSTER_DENIED, error_message: message(CLUSTER_DENIED) };
        let results = self.creations.iter().map(result).collect();
        GuardOutcome::Rejected(CreateAclsResponse { results, ..Default::default() })
    }
}

impl Guard for DeleteAclsRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<DeleteAclsResponse> {
        if access.authorize_cluster(Operation::Alter) {
            return GuardOutcome::Proceed(None);
        }
        let result = |_| DeleteAclsFilterResult {
            error_code: CLUSTER_DENIED,
            error_message: message(CLUSTER_DENIED),
            ..Default::default()
        };
        let filter_results = self.filters.iter().map(result).collect();
        GuardOutcome::Rejected(DeleteAclsResponse { filter_results, ..Default::default() })
    }
}

impl Guard for DescribeClientQuotasRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<DescribeClientQuotasResponse> {
        if access.authorize_cluster(Operation::DescribeConfigs) {
            return GuardOutcome::Proceed(None);
        }
        GuardOutcome::Rejected(DescribeClientQuotasResponse {
            error_code: CLUSTER_DENIED,
            error_message: message(CLUSTER_DENIED),
            entries: None,
            ..Default::default()
        })
    }
}

impl Guard for AlterClientQuotasRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<AlterClientQuotasResponse> {
        if access.authorize_cluster(Operation::AlterConfigs) {
            return GuardOutcome::Proceed(None);
        }
        let entries = std::mem::take(&mut self.entries).into_iter().map(|entry| ResponseEntryData {
            error_code: CLUSTER_DENIED,
            error_message: message(CLUSTER_DENIED),
            entity: entry
                .entity
                .into_iter()
                .map(|it| ResponseEntityData { entity_type: it.entity_type, entity_name: it.entity_name })
                .collect(),
        });
        GuardOutcome::Rejected(AlterClientQuotasResponse { entries: entries.collect(), ..Default::default() })
    }
}

impl Guard for AlterUserScramCredentialsRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<AlterUserScramCredentialsResponse> {
        if access.authorize_cluster(Operation::Alter) {
            return GuardOutcome::Proceed(None);
        }
        let mut users: Vec<_> = self.deletions.iter().map(|it| it.name.clone()).collect();
        users.extend(self.upsertions.iter().map(|it| it.name.clone()));
        users.sort();
        users.dedup();
        let result =
            |user| AlterUserScramCredentialsResult { user, error_code: CLUSTER_DENIED, ..Default::default() };
        let results = users.into_iter().map(result).collect();
        GuardOutcome::Rejected(AlterUserScramCredentialsResponse { results, ..Default::default() })
    }
}
