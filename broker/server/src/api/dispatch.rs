//! The protocol table: maps each request to its handler and lists the APIs that ApiVersions advertises.
//!
//! The table has one line per API. As in Apache Kafka, a key or version that is not in the table closes the connection with one
//! log line. Only ApiVersions responds to an unknown version (KIP-511), because clients use it to discover the supported
//! versions.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use bytestring::ByteString;
use milena_protocol::frames::{self, RequestFrame};
use milena_protocol::messages::{
    ApiVersionsRequest, ProduceRequest, SaslAuthenticateRequest, SaslHandshakeRequest,
};
use milena_protocol::{Decoder, Encoder, Message, Request};

use crate::api::audit::PendingAudit;
use crate::api::authorize::{Access, Guard, GuardOutcome};
use crate::api::forward::forward;
use crate::api::handlers;
use crate::broker::Broker;
use crate::config::Listener;
use crate::request::{
    Close, Handler, HandlerResult, Origin, Overlap, PipelinePosition, RequestContext, ResponseFuture,
};

/// The request types of the protocol table.
mod messages {
    pub(super) use milena_core::balance::messages::{BalanceRequest, ReportLoadRequest};
    pub(super) use milena_core::check_logs::CheckLogsRequest;
    pub(super) use milena_core::controller::ReportLogEndsRequest;
    pub(super) use milena_core::group::FindUnreadRequest;
    pub(super) use milena_core::health::DescribeHealthRequest;
    pub(super) use milena_core::mirror::verify::VerifyMirrorRequest;
    pub(super) use milena_protocol::messages::*;

    pub(super) use crate::quorum::history::DescribeHistoryRequest;
    pub(super) use crate::repair::sources::ReadReplicaRequest;
    pub(super) use crate::transactions::WriteTxnMarkersRequest;
}

/// Size of the header of a request, without the client id.
const HEADER_BYTES: usize = 10;

/// API keys of the SASL authentication requests, which do not count against quotas.
const SASL_API_KEYS: [i16; 2] = [SaslHandshakeRequest::KEY, SaslAuthenticateRequest::KEY];

/// An entry of the protocol table.
#[derive(Debug, Clone)]
pub(crate) struct AdvertisedApi {
    pub(crate) key: i16,
    pub(crate) name: &'static str,
    pub(crate) versions: RangeInclusive<i16>,
    pub(crate) scope: ListenerScope,
}

/// The listeners that serve an API: broker listeners, controller listeners, or both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListenerScope {
    /// Broker listeners.
    B,
    /// Controller listeners.
    C,
    /// Both. The node that receives the request handles it.
    BC,
    /// Both. Only the active controller handles the request; brokers forward it.
    A,
    /// Like `A`, but the broker's handler checks the request first and forwards only the part that passes the checks.
    F,
}

impl ListenerScope {
    /// Returns true if `listener` serves the API.
    pub(crate) fn includes(self, listener: &Listener) -> bool {
        match self {
            Self::B => !listener.is_controller,
            Self::C => listener.is_controller,
            Self::BC | Self::A | Self::F => true,
        }
    }

    /// Returns true if brokers forward the API to the active controller.
    fn is_forwarded(self) -> bool {
        matches!(self, Self::A | Self::F)
    }
}

/// A request type of the protocol table, with its handler.
trait ServedApi: Guard + Request<Response: Send> + Send + Sync + 'static {
    const SCOPE: ListenerScope;

    fn handle(
        broker: &Arc<Broker>,
        context: &RequestContext,
        request: Self,
    ) -> impl Future<Output = HandlerResult<Self::Response>> + Send;
}

/// Decodes a request. Then either forwards it to the active controller, or authorizes and handles it locally. Finally applies
/// quotas and encodes the response.
fn serve<R: ServedApi>(
    broker: Arc<Broker>,
    context: RequestContext,
    frame: RequestFrame,
) -> Result<ResponseFuture, Close> {
    let request: R = decode(&frame)?;
    let size_bytes = HEADER_BYTES + context.client_id.len() + frame.body.len();
    let frame = RequestFrame { client_id: None, body: Bytes::new(), ..frame };
    let pending_audit = broker.config.audit.begin_change(&context, name::<R>(), &request);
    let is_from_node = R::SCOPE == ListenerScope::C
        || R::KEY == messages::DescribeHistoryRequest::KEY
        || request.is_from_node();
    let is_exempt = is_from_node || SASL_API_KEYS.contains(&R::KEY);
    let processing = async move {
        let produced_pause_ms =
            if R::KEY == ProduceRequest::KEY { broker.quotas.produced(&context, size_bytes) } else { 0 };
        let mut is_denied = false;
        let mut reply = execute(&broker, &context, request, &mut is_denied).await?;
        if is_from_node && !is_denied {
            context.session.mark_as_node(&broker.memory);
        }
        // Inter-node requests are exempt from quotas, but any client can send one. As in Kafka, a denied inter-node request
        // therefore counts against the client's quota.
        match is_exempt && !is_denied {
            true => broker.quotas.exempt(&context),
            false => throttle::<R>(&broker, &context, produced_pause_ms, &mut reply),
        }
        respond(&frame, reply)
    };
    Ok(audited(pending_audit, Box::pin(processing)))
}

/// Completes the audit record when the response is ready. It is not generic, so that it is compiled once for all APIs.
fn audited(pending_audit: Option<PendingAudit>, processing: ResponseFuture) -> ResponseFuture {
    let Some(pending_audit) = pending_audit else { return processing };
    Box::pin(async move {
        let response = processing.await;
        if let Ok(Some(response)) = &response {
            pending_audit.complete(response.errors().keys().copied());
        }
        response
    })
}

async fn execute<R: ServedApi>(
    broker: &Arc<Broker>,
    context: &RequestContext,
    mut request: R,
    is_denied: &mut bool,
) -> Result<HandlerResult<R::Response>, Close> {
    // Some requests need the active controller. If that controller runs on another node, forward the request and return the
    // controller's response.
    let forwarded = match R::SCOPE {
        ListenerScope::A => forward(broker, context, &request).await,
        _ => None,
    };
    if let Some(response) = forwarded {
        return Ok(HandlerResult::Send(response));
    }
    let guard_outcome =
        Access::for_request(broker, context, name::<R>()).map(|access| request.guard(&access));
    let finish = match guard_outcome {
        None => None,
        Some(GuardOutcome::Proceed(finish)) => finish,
        Some(GuardOutcome::Rejected(response)) => {
            *is_denied = true;
            return Ok(HandlerResult::Send(response));
        }
        Some(GuardOutcome::ProceedAndClose(reason)) => {
            R::handle(broker, context, request).await;
            return Err(Close::with_reason(reason));
        }
    };
    let mut reply = R::handle(broker, context, request).await;
    if let (HandlerResult::Send(response), Some(finish)) = (&mut reply, finish) {
        finish(response);
    }
    Ok(reply)
}

/// Charges a request to the client's quotas, and sets the throttle time in the response if a quota is exceeded.
fn throttle<R: ServedApi>(
    broker: &Broker,
    context: &RequestContext,
    produced_pause_ms: i32,
    reply: &mut HandlerResult<R::Response>,
) {
    let throttle_time_ms = match reply {
        HandlerResult::Send(response) => response.throttle_time_ms(),
        HandlerResult::NoResponse => None,
        HandlerResult::Close(_) => return,
    };
    if let (ListenerScope::A, Some(pause_ms)) = (R::SCOPE, &throttle_time_ms) {
        broker.quotas.mutations_paused(context, **pause_ms);
    }
    broker.quotas.throttle(context, produced_pause_ms, throttle_time_ms);
}

/// Returns the name of an API without the suffix `Request`.
fn name<R: Request>() -> &'static str {
    R::NAME.trim_end_matches("Request")
}

macro_rules! apis {
    ($($request:ident, $versions:expr, $scope:ident => $module:ident $(, $overlap:ident)?;)*) => {
        /// Returns `None` if a request of this API must be alone on its connection.
        pub(crate) fn overlap(key: i16) -> Option<Overlap> {
            match key {
                $($(<messages::$request>::KEY => Some(Overlap::$overlap),)?)*
                _ => None,
            }
        }

        /// Decodes and drops a request, so that `decoder` has its cost. [`dispatch`] reports the errors.
        pub(super) fn measure(frame: &RequestFrame, decoder: &mut Decoder) {
            match frame.key {
                $(<messages::$request>::KEY => _ = <messages::$request>::decode(decoder, frame.version),)*
                _ => {}
            }
        }

        /// Returns all APIs of the protocol table.
        pub(crate) fn advertised() -> Vec<AdvertisedApi> {
            vec![$(AdvertisedApi {
                key: <messages::$request>::KEY,
                name: name::<messages::$request>(),
                versions: $versions,
                scope: ListenerScope::$scope,
            }),*]
        }

        /// Returns the highest supported version of an API.
        pub(crate) fn newest(key: i16) -> i16 {
            match key {
                $(<messages::$request>::KEY => *$versions.end(),)*
                _ => 0,
            }
        }

        $(impl ServedApi for messages::$request {
            const SCOPE: ListenerScope = ListenerScope::$scope;

            async fn handle(
                broker: &Arc<Broker>,
                context: &RequestContext,
                request: Self,
            ) -> HandlerResult<Self::Response> {
                handlers::$module::handle(broker, context, request).await.into()
            }
        })*

        fn start(broker: Arc<Broker>, context: RequestContext, frame: RequestFrame) -> Result<ResponseFuture, Close> {
            match frame.key {
                $(<messages::$request>::KEY if $versions.contains(&frame.version) && ListenerScope::$scope.includes(&context.listener) => {
                    serve::<messages::$request>(broker, context, frame)
                })*
                _ => Err(Close::with_reason(unsupported(&frame))),
            }
        }
    };
}

apis! {
    ProduceRequest, 0..=13, B => produce, Ordered;
    FetchRequest, 4..=18, BC => fetch;
    ListOffsetsRequest, 1..=11, B => list_offsets;
    MetadataRequest, 0..=13, B => metadata;
    OffsetCommitRequest, 2..=10, B => offset_commit;
    OffsetFetchRequest, 1..=10, B => offset_fetch;
    FindCoordinatorRequest, 0..=6, B => find_coordinator;
    JoinGroupRequest, 0..=9, B => join_group;
    HeartbeatRequest, 0..=4, B => heartbeat;
    LeaveGroupRequest, 0..=5, B => leave_group;
    SyncGroupRequest, 0..=5, B => sync_group;
    DescribeGroupsRequest, 0..=6, B => describe_groups;
    ListGroupsRequest, 0..=5, B => list_groups;
    SaslHandshakeRequest, 0..=1, BC => sasl_handshake;
    ApiVersionsRequest, 0..=5, BC => api_versions;
    CreateTopicsRequest, 2..=7, A => create_topics;
    DeleteTopicsRequest, 1..=6, A => delete_topics;
    DeleteRecordsRequest, 0..=2, B => delete_records;
    InitProducerIdRequest, 0..=5, B => init_producer_id;
    OffsetForLeaderEpochRequest, 2..=4, B => offset_for_leader_epoch;
    AddPartitionsToTxnRequest, 0..=5, B => add_partitions_to_txn, Independent;
    AddOffsetsToTxnRequest, 0..=4, B => add_offsets_to_txn;
    EndTxnRequest, 0..=5, B => end_txn;
    WriteTxnMarkersRequest, 1..=2, B => write_txn_markers, Independent;
    TxnOffsetCommitRequest, 0..=6, B => txn_offset_commit;
    DescribeAclsRequest, 1..=3, BC => describe_acls;
    CreateAclsRequest, 1..=3, A => create_acls;
    DeleteAclsRequest, 1..=3, A => delete_acls;
    DescribeConfigsRequest, 1..=4, BC => describe_configs;
    AlterConfigsRequest, 0..=2, F => alter_configs;
    AlterReplicaLogDirsRequest, 1..=2, B => alter_replica_log_dirs;
    DescribeLogDirsRequest, 1..=5, B => describe_log_dirs;
    SaslAuthenticateRequest, 0..=2, BC => sasl_authenticate;
    CreatePartitionsRequest, 0..=3, A => create_partitions;
    CreateDelegationTokenRequest, 1..=3, F => create_delegation_token;
    RenewDelegationTokenRequest, 1..=2, F => renew_delegation_token;
    ExpireDelegationTokenRequest, 1..=2, F => expire_delegation_token;
    DescribeDelegationTokenRequest, 1..=3, BC => describe_delegation_token;
    DeleteGroupsRequest, 0..=3, B => delete_groups;
    IncrementalAlterConfigsRequest, 0..=1, F => incremental_alter_configs;
    OffsetDeleteRequest, 0..=0, B => offset_delete;
    DescribeClientQuotasRequest, 0..=1, B => describe_client_quotas;
    AlterClientQuotasRequest, 0..=1, A => alter_client_quotas;
    DescribeUserScramCredentialsRequest, 0..=0, BC => describe_user_scram_credentials;
    AlterUserScramCredentialsRequest, 0..=0, A => alter_user_scram_credentials;
    VoteRequest, 0..=2, C => vote;
    BeginQuorumEpochRequest, 0..=1, C => begin_quorum_epoch;
    EndQuorumEpochRequest, 0..=1, C => end_quorum_epoch;
    DescribeQuorumRequest, 0..=2, A => describe_quorum;
    UpdateFeaturesRequest, 0..=2, A => update_features;
    FetchSnapshotRequest, 0..=1, C => fetch_snapshot;
    DescribeClusterRequest, 0..=2, BC => describe_cluster;
    BrokerRegistrationRequest, 0..=4, C => broker_registration;
    BrokerHeartbeatRequest, 0..=2, C => broker_heartbeat;
    UnregisterBrokerRequest, 0..=0, A => unregister_broker;
    ControllerRegistrationRequest, 0..=0, C => controller_registration;
    AlterPartitionRequest, 2..=3, C => alter_partition;
    AssignReplicasToDirsRequest, 0..=0, C => assign_replicas_to_dirs;
    AlterPartitionReassignmentsRequest, 0..=1, A => alter_partition_reassignments;
    ListPartitionReassignmentsRequest, 0..=0, A => list_partition_reassignments;
    ElectLeadersRequest, 0..=2, A => elect_leaders;
    ListConfigResourcesRequest, 0..=1, B => list_config_resources;
    DescribeProducersRequest, 0..=0, B => describe_producers;
    EnvelopeRequest, 0..=0, C => envelope, Independent;
    DescribeTransactionsRequest, 0..=0, B => describe_transactions;
    ListTransactionsRequest, 0..=2, B => list_transactions;
    AllocateProducerIdsRequest, 0..=0, C => allocate_producer_ids;
    DescribeTopicPartitionsRequest, 0..=0, B => describe_topic_partitions;
    AddRaftVoterRequest, 0..=1, A => add_raft_voter;
    RemoveRaftVoterRequest, 0..=0, A => remove_raft_voter;
    UpdateRaftVoterRequest, 0..=0, C => update_raft_voter;
    ConsumerGroupHeartbeatRequest, 0..=1, B => consumer_group_heartbeat;
    ConsumerGroupDescribeRequest, 0..=1, B => consumer_group_describe;
    ShareGroupHeartbeatRequest, 1..=1, B => share_group_heartbeat;
    ShareGroupDescribeRequest, 1..=1, B => share_group_describe;
    ShareFetchRequest, 1..=2, B => share_fetch;
    ShareAcknowledgeRequest, 1..=2, B => share_acknowledge;
    InitializeShareGroupStateRequest, 0..=0, B => share_group_state, Independent;
    ReadShareGroupStateRequest, 0..=0, B => share_group_state, Independent;
    WriteShareGroupStateRequest, 0..=1, B => share_group_state, Independent;
    DeleteShareGroupStateRequest, 0..=0, B => share_group_state, Independent;
    ReadShareGroupStateSummaryRequest, 0..=1, B => share_group_state, Independent;
    StreamsGroupHeartbeatRequest, 0..=1, B => streams_group_heartbeat;
    StreamsGroupDescribeRequest, 0..=1, B => streams_group_describe;
    DescribeShareGroupOffsetsRequest, 0..=1, B => describe_share_group_offsets;
    AlterShareGroupOffsetsRequest, 0..=0, B => alter_share_group_offsets;
    DeleteShareGroupOffsetsRequest, 0..=0, B => delete_share_group_offsets;
    StreamsGroupTopologyDescriptionUpdateRequest, 0..=0, B => streams_group_topology_description_update;
    UnregisterControllerRequest, 0..=0, A => unregister_controller;
    DescribeMirrorsRequest, 0..=0, B => describe_mirrors;
    DescribeHistoryRequest, 0..=0, BC => describe_history;
    CheckLogsRequest, 0..=0, B => check_logs;
    ReadReplicaRequest, 0..=0, B => read_replica;
    VerifyMirrorRequest, 0..=0, B => verify_mirror;
    ReportLoadRequest, 0..=0, C => report_load;
    BalanceRequest, 0..=0, F => balance;
    FindUnreadRequest, 0..=0, B => find_unread;
    DescribeHealthRequest, 0..=0, B => describe_health;
    ReportLogEndsRequest, 0..=0, C => report_log_ends;
}

/// Returns true if brokers forward requests with this API key to the active controller.
pub(crate) fn is_forwarded(key: i16) -> bool {
    advertised().iter().any(|api| api.key == key && api.scope.is_forwarded())
}

/// Returns true if the size of the response depends on the state of the cluster, and the request does not wait for records.
pub(super) fn is_query(key: i16) -> bool {
    static KEYS: LazyLock<BTreeSet<i16>> = LazyLock::new(|| {
        let is_query =
            |name: &str| ["Describe", "List", "OffsetFetch"].iter().any(|word| name.contains(word));
        let others = [messages::ListOffsetsRequest::KEY, messages::DescribeHistoryRequest::KEY];
        let local =
            advertised().into_iter().filter(|api| !api.scope.is_forwarded() && !others.contains(&api.key));
        local.filter(|api| is_query(api.name)).map(|api| api.key).collect()
    });
    KEYS.contains(&key)
}

impl Handler for Broker {
    fn max_version(&self, key: i16) -> i16 {
        newest(key)
    }

    fn start(self: Arc<Self>, origin: &Origin, frame: RequestFrame) -> Result<ResponseFuture, Close> {
        dispatch(self, RequestContext::for_frame(origin, &frame, PipelinePosition::default()), frame)
    }
}

/// Starts the handler for `frame`.
pub(crate) fn dispatch(
    broker: Arc<Broker>,
    context: RequestContext,
    frame: RequestFrame,
) -> Result<ResponseFuture, Close> {
    if frame.key == ApiVersionsRequest::KEY && !(0..=newest(frame.key)).contains(&frame.version) {
        let frame = RequestFrame { version: 0, ..frame };
        let response = respond(&frame, HandlerResult::Send(handlers::api_versions::unknown_version()));
        return Ok(Box::pin(std::future::ready(response)));
    }
    start(broker, context, frame)
}

/// Handles a raw SASL token, which the client sends without a Kafka request header.
pub(crate) fn raw_sasl_token(
    broker: &Arc<Broker>,
    origin: &Origin,
    position: PipelinePosition,
    message: Bytes,
) -> ResponseFuture {
    let context = RequestContext::new(origin, 0, ByteString::new(), position);
    handlers::sasl_authenticate::handle_raw_token(broker.clone(), context, message)
}

fn decode<R: Request>(frame: &RequestFrame) -> Result<R, Close> {
    R::decode(&mut Decoder::new(frame.body.clone()).with_copied_strings(), frame.version)
        .map_err(|error| Close::with_reason(format!("{} version {}: {error}", R::NAME, frame.version)))
}

fn respond<R: Message>(frame: &RequestFrame, reply: HandlerResult<R>) -> Result<Option<Encoder>, Close> {
    match reply {
        HandlerResult::Send(response) => {
            let encoder = frames::response_frame(frame, &response);
            encoder
                .check()
                .map_err(|error| Close::with_reason(format!("cannot send {}: {error}", R::NAME)))?;
            Ok(Some(encoder))
        }
        HandlerResult::NoResponse => Ok(None),
        HandlerResult::Close(reason) => Err(Close::with_reason(reason)),
    }
}

fn unsupported(frame: &RequestFrame) -> String {
    format!("API key {} version {} is not supported on this listener", frame.key, frame.version)
}
