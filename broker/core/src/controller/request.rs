//! The requests and replies of the controller.

use std::collections::{BTreeMap, BTreeSet};

use bytestring::ByteString;
use milena_protocol::messages::alter_client_quotas::RequestEntryData;
use milena_protocol::messages::alter_configs;
use milena_protocol::messages::alter_partition::AlterPartitionRequest;
use milena_protocol::messages::alter_partition_reassignments::AlterPartitionReassignmentsRequest;
use milena_protocol::messages::assign_replicas_to_dirs::AssignReplicasToDirsRequest;
use milena_protocol::messages::broker_heartbeat::BrokerHeartbeatRequest;
use milena_protocol::messages::broker_registration::BrokerRegistrationRequest;
use milena_protocol::messages::create_acls::AclCreation;
use milena_protocol::messages::create_partitions::CreatePartitionsTopic;
use milena_protocol::messages::create_topics::CreatableTopic;
use milena_protocol::messages::elect_leaders::TopicPartitions;
use milena_protocol::messages::incremental_alter_configs::AlterConfigsResource;
use milena_protocol::messages::metadata_records::{
    AccessControlEntryRecord, DelegationTokenRecord, RegisterControllerRecord, UserScramCredentialRecord,
};
use milena_protocol::messages::update_features::FeatureUpdateKey;
use milena_protocol::{ErrorCode, NodeId, PartitionIndex, ProducerId, TopicId, Uuid};

use super::acls::AclFilter;
use super::{Controller, MoveStep, ReportLogEndsRequest, ReportedLog};
use crate::balance::PartitionId;
use crate::balance::messages::BalanceRequest;
use crate::machine::{TypedRequest, typed_requests};
use crate::metadata::{PartitionImage, QuotaEntity};
use crate::remote::Timeline;

/// An error code with an optional human-readable message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    /// Kafka's error code.
    pub code: ErrorCode,
    /// Details in addition to the code.
    pub message: Option<String>,
}

impl Rejection {
    /// Creates a rejection with a message.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: Some(message.into()) }
    }

    /// Returns the message, or the name of the error code if there is no message.
    pub fn text(self) -> ByteString {
        self.message.unwrap_or_else(|| self.code.to_string()).into()
    }
}

impl From<ErrorCode> for Rejection {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: None }
    }
}

/// A topic name or id in a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TopicReference {
    /// By name.
    Name(ByteString),
    /// By id.
    Id(TopicId),
}

/// Declares a struct for each controller request, together with its response type.
macro_rules! requests {
    ($($(#[$doc:meta])* $name:ident { $($(#[$of_field:meta])* $field:ident: $type:ty),* } -> $reply:ident($response:ty);)*) => {
        $($(#[$doc])*
        #[derive(Debug, Clone, PartialEq)]
        #[allow(missing_docs, reason = "named as the fields of Kafka's requests")]
        pub struct $name {
            $($(#[$of_field])* pub $field: $type),*
        }

        typed_requests! {
            Controller: $name(it) => ControllerRequest::$name(it), ControllerReply::$reply(response) => response, $response;
        })*
    };
}

requests! {
    /// Creates topics.
    CreateTopics { topics: Vec<CreatableTopic>, validate_only: bool }
        -> TopicsCreated(Vec<(ByteString, Result<CreatedTopic, Rejection>)>);
    /// Deletes topics.
    DeleteTopics { topics: Vec<TopicReference> } -> TopicsDeleted(Vec<DeletedTopic>);
    /// Adds partitions to topics.
    CreatePartitions { topics: Vec<CreatePartitionsTopic>, validate_only: bool }
        -> PartitionsCreated(Vec<(ByteString, Result<(), Rejection>)>);
    /// Changes individual configuration values.
    IncrementalAlterConfigs { resources: Vec<AlterConfigsResource>, validate_only: bool }
        -> ConfigsAltered(Vec<(i8, ByteString, Result<(), Rejection>)>);
    /// Replaces all configuration values of a resource.
    AlterConfigs { resources: Vec<alter_configs::AlterConfigsResource>, validate_only: bool }
        -> ConfigsAltered(Vec<(i8, ByteString, Result<(), Rejection>)>);
    /// Stores the cluster's timeline. The first proposal stays. The request always writes a record, so its response proves that
    /// this controller was still active after the request was sent.
    RecordTimeline { proposed: Timeline } -> TimelineRecorded(());
    /// Replaces the cluster's timeline if that is still `parent`.
    ReplaceTimeline { parent: Timeline, proposed: Timeline } -> TimelineRecorded(());
    /// Changes finalized feature levels.
    UpdateFeatures { updates: Vec<FeatureUpdateKey>, validate_only: bool } -> Done(Result<(), Rejection>);
    /// Allocates a block of producer ids to a broker.
    AllocateProducerIds { broker: NodeId, broker_epoch: i64 } -> ProducerIds(Result<ProducerId, Rejection>);
    /// Registers a broker.
    BrokerRegistration {
        request: BrokerRegistrationRequest,
        /// Whether the request has the epoch of the previous incarnation (version 3 and later).
        tells_previous_epoch: bool
    } -> Registration(Result<i64, Rejection>);
    /// Unregisters a broker.
    UnregisterBroker { broker: NodeId } -> Done(Result<(), Rejection>);
    /// Unregisters a controller.
    UnregisterController { controller: NodeId } -> Done(Result<(), Rejection>);
    /// Reports that the process of this broker registration has exited.
    ProcessGone { broker: NodeId, broker_epoch: i64 } -> Done(Result<(), Rejection>);
    /// Runs leader elections.
    ElectLeaders {
        election_type: i8,
        /// `None` selects all partitions.
        topics: Option<Vec<TopicPartitions>>
    } -> Partitions(Result<Vec<TopicResults<(), Rejection>>, Rejection>);
    /// Executes the steps of a balancing round.
    MoveReplicas {
        steps: Vec<MoveStep>,
        /// The bytes per second that producers write to each moving partition.
        live: BTreeMap<PartitionId, i64>
    } -> Done(Result<(), Rejection>);
    /// Sets and removes SCRAM credentials.
    AlterUserScramCredentials { removals: Vec<CredentialRemoval>, credentials: Vec<UserScramCredentialRecord> }
        -> CredentialsAltered(Vec<(ByteString, Result<(), Rejection>)>);
    /// Creates ACLs.
    CreateAcls { rules: Vec<AclCreation> } -> AclsCreated(Vec<Result<(), Rejection>>);
    /// Creates a delegation token. Principals are strings such as `User:alice`.
    CreateToken {
        owner: ByteString,
        requester: ByteString,
        renewers: Vec<ByteString>,
        /// The maximum lifetime, including renewals. If it is not positive, the configured maximum is used.
        lifetime_ms: i64
    } -> TokenCreated(Result<DelegationTokenRecord, Rejection>);
    /// Extends the expiry time of a delegation token.
    RenewToken { token_id: ByteString, requester: ByteString, period_ms: i64 }
        -> TokenChanged(Result<i64, Rejection>);
    /// Makes a delegation token expire earlier.
    ExpireToken { token_id: ByteString, requester: ByteString, period_ms: i64 }
        -> TokenChanged(Result<i64, Rejection>);
    /// Deletes the ACLs that match the filters.
    DeleteAcls { filters: Vec<AclFilter> }
        -> AclsDeleted(Vec<Result<Vec<AccessControlEntryRecord>, Rejection>>);
    /// Sets and removes client quotas.
    AlterClientQuotas {
        entries: Vec<RequestEntryData>,
        /// The host names in `entries` that could be resolved.
        hosts: BTreeSet<ByteString>,
        validate_only: bool
    } -> QuotasAltered(Vec<(QuotaEntity, Result<(), Rejection>)>);
}
typed_requests! {
    Controller:
    RegisterControllerRecord(it) =>
        ControllerRequest::RegisterController(it), ControllerReply::Done(response) => response,
        Result<(), Rejection>;
    BrokerHeartbeatRequest(it) =>
        ControllerRequest::BrokerHeartbeat(it), ControllerReply::Heartbeat(response) => response,
        Result<Heartbeat, Rejection>;
    AlterPartitionRequest(it) =>
        ControllerRequest::AlterPartition(it), ControllerReply::PartitionsAltered(response) => response,
        Result<Vec<TopicIdResults<PartitionImage, ErrorCode>>, Rejection>;
    AlterPartitionReassignmentsRequest(it) =>
        ControllerRequest::AlterPartitionReassignments(it), ControllerReply::Partitions(response) => response,
        Result<Vec<TopicResults<(), Rejection>>, Rejection>;
    ReportLogEndsRequest(it) => ControllerRequest::ReportLogEnds(it), ControllerReply::LogsCompared(response) => response, Result<Vec<ReportedLog>, Rejection>;
    AssignReplicasToDirsRequest(it) =>
        ControllerRequest::AssignReplicasToDirs(it), ControllerReply::ReplicasAssigned(response) => response,
        Result<Vec<DirectoryResults>, Rejection>;
    BalanceRequest(it) => ControllerRequest::Balance(it), ControllerReply::Done(response) => response,
        Result<(), Rejection>;
    FinishImport(it) => ControllerRequest::FinishImport(it), ControllerReply::ImportFinished => (), ();
}

/// Records that a restored cluster no longer needs its source.
#[derive(Debug, Clone, PartialEq)]
pub struct FinishImport;

/// A request that counts against a client's controller mutation quota.
#[derive(Debug, Clone, PartialEq)]
pub struct ForClient<Q> {
    /// The client to charge.
    pub client: Client,
    /// The wrapped request.
    pub request: Q,
}

/// The identity of a client for quotas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Client {
    /// The name of the client's principal.
    pub user: ByteString,
    /// The client id from the request header.
    pub client_id: ByteString,
    /// If true, requests above the quota are rejected. Otherwise they only get a throttle time.
    pub is_strict: bool,
}

impl<Q: TypedRequest<Controller>> TypedRequest<Controller> for ForClient<Q> {
    /// The response and the throttle time in milliseconds.
    type Response = (Q::Response, i32);

    fn into_request(self) -> ControllerRequest {
        ControllerRequest::ForClient(self.client, Box::new(self.request.into_request()))
    }

    fn from_reply(reply: ControllerReply) -> Option<Self::Response> {
        let ControllerReply::ForClient(reply, wait_ms) = reply else { return None };
        Some((Q::from_reply(*reply)?, wait_ms))
    }
}

/// A request to the controller.
#[derive(Debug, Clone, PartialEq)]
#[allow(missing_docs, reason = "named as Kafka's requests")]
pub enum ControllerRequest {
    CreateTopics(CreateTopics),
    DeleteTopics(DeleteTopics),
    CreatePartitions(CreatePartitions),
    IncrementalAlterConfigs(IncrementalAlterConfigs),
    AlterConfigs(AlterConfigs),
    UpdateFeatures(UpdateFeatures),
    AllocateProducerIds(AllocateProducerIds),
    RegisterController(RegisterControllerRecord),
    BrokerRegistration(BrokerRegistration),
    BrokerHeartbeat(BrokerHeartbeatRequest),
    UnregisterBroker(UnregisterBroker),
    UnregisterController(UnregisterController),
    ProcessGone(ProcessGone),
    /// The ISR is always in `new_isr_with_epochs`, regardless of the request version.
    AlterPartition(AlterPartitionRequest),
    AlterPartitionReassignments(AlterPartitionReassignmentsRequest),
    ElectLeaders(ElectLeaders),
    AssignReplicasToDirs(AssignReplicasToDirsRequest),
    ReportLogEnds(ReportLogEndsRequest),
    AlterUserScramCredentials(AlterUserScramCredentials),
    CreateAcls(CreateAcls),
    DeleteAcls(DeleteAcls),
    AlterClientQuotas(AlterClientQuotas),
    ForClient(Client, Box<ControllerRequest>),
    CreateToken(CreateToken),
    RenewToken(RenewToken),
    ExpireToken(ExpireToken),
    RecordTimeline(RecordTimeline),
    ReplaceTimeline(ReplaceTimeline),
    FinishImport(FinishImport),
    Balance(BalanceRequest),
    MoveReplicas(MoveReplicas),
}

/// A SCRAM credential to remove.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CredentialRemoval {
    /// The user.
    pub user: ByteString,
    /// Kafka's code for the SCRAM mechanism.
    pub mechanism: i8,
}

/// A topic that was created. With `validate_only`, the topic that the request would have created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CreatedTopic {
    /// The id of the new topic.
    pub id: TopicId,
    /// The number of partitions.
    pub partitions: i32,
    /// The replication factor.
    pub replication_factor: i16,
}

/// The result of deleting one topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletedTopic {
    /// The name or id from the request.
    pub reference: TopicReference,
    /// The topic's name and id, if the topic exists.
    pub found: Option<(ByteString, TopicId)>,
    /// Whether the topic was deleted.
    pub result: Result<(), Rejection>,
}

/// The controller's response to a broker heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Heartbeat {
    /// True if the broker has replayed its own registration.
    pub is_caught_up: bool,
    /// True if the broker is fenced: it must not lead partitions and is not advertised to clients.
    pub is_fenced: bool,
    /// True if the broker no longer leads any partitions and may shut down.
    pub should_shut_down: bool,
}

/// A topic name with a result per partition.
pub type TopicResults<T, E> = (ByteString, Vec<(PartitionIndex, Result<T, E>)>);
/// A topic id with a result per partition.
pub type TopicIdResults<T, E> = (TopicId, Vec<(PartitionIndex, Result<T, E>)>);

/// A directory id with a result per topic and partition.
pub type DirectoryResults = (Uuid, Vec<TopicIdResults<(), ErrorCode>>);

/// The reply to a [`ControllerRequest`]. Results have the same order as in the request.
#[derive(Debug, Clone, PartialEq)]
#[allow(missing_docs, reason = "named as the requests")]
pub enum ControllerReply {
    TopicsCreated(Vec<(ByteString, Result<CreatedTopic, Rejection>)>),
    TopicsDeleted(Vec<DeletedTopic>),
    PartitionsCreated(Vec<(ByteString, Result<(), Rejection>)>),
    /// Resource type, name, result.
    ConfigsAltered(Vec<(i8, ByteString, Result<(), Rejection>)>),
    /// The first id of the allocated block, which has [`PRODUCER_ID_BLOCK`] ids.
    ProducerIds(Result<ProducerId, Rejection>),
    /// The epoch of the registration.
    Registration(Result<i64, Rejection>),
    Heartbeat(Result<Heartbeat, Rejection>),
    /// The partitions as they are after the change.
    PartitionsAltered(Result<Vec<TopicIdResults<PartitionImage, ErrorCode>>, Rejection>),
    /// The outcome for each partition of AlterPartitionReassignments and ElectLeaders.
    Partitions(Result<Vec<TopicResults<(), Rejection>>, Rejection>),
    /// The results per directory.
    ReplicasAssigned(Result<Vec<DirectoryResults>, Rejection>),
    /// The result per user.
    CredentialsAltered(Vec<(ByteString, Result<(), Rejection>)>),
    AclsCreated(Vec<Result<(), Rejection>>),
    /// The ACLs that each filter deleted.
    AclsDeleted(Vec<Result<Vec<AccessControlEntryRecord>, Rejection>>),
    QuotasAltered(Vec<(QuotaEntity, Result<(), Rejection>)>),
    /// The inner reply and the throttle time in milliseconds.
    ForClient(Box<ControllerReply>, i32),
    TokenCreated(Result<DelegationTokenRecord, Rejection>),
    /// The new expiry time of the token.
    TokenChanged(Result<i64, Rejection>),
    TimelineRecorded(()),
    ImportFinished,
    /// The logs that the broker must keep.
    LogsCompared(Result<Vec<ReportedLog>, Rejection>),
    Done(Result<(), Rejection>),
    /// No controller is available to handle the request.
    Rejected(Rejection),
}
