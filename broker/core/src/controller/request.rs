//! What is asked of the controller, and what it answers.

use std::collections::BTreeSet;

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

use super::Controller;
use super::acls::RuleFilter;
use crate::machine::{Question, questions};
use crate::metadata::{PartitionImage, QuotaEntity};

/// Why something was refused; the message is for people.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// Kafka's error code.
    pub code: ErrorCode,
    /// More than the code says.
    pub message: Option<String>,
}

impl Refusal {
    /// A refusal with a message of its own.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: Some(message.into()) }
    }

    /// The message, or else the name of the code: no refusal goes without words.
    pub fn text(self) -> ByteString {
        self.message.unwrap_or_else(|| self.code.to_string()).into()
    }
}

impl From<ErrorCode> for Refusal {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: None }
    }
}

/// How a request names a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TopicReference {
    /// By name.
    Name(ByteString),
    /// By id.
    Id(TopicId),
}

/// Declares what the controller is asked: a type for each request, and its answer.
macro_rules! requests {
    ($($(#[$doc:meta])* $name:ident { $($(#[$of_field:meta])* $field:ident: $type:ty),* } -> $reply:ident($answer:ty);)*) => {
        $($(#[$doc])*
        #[derive(Debug, Clone, PartialEq)]
        #[allow(missing_docs, reason = "named as the fields of Kafka's requests")]
        pub struct $name {
            $($(#[$of_field])* pub $field: $type),*
        }

        questions! {
            Controller: $name(it) => ControllerRequest::$name(it), ControllerReply::$reply(answer) => answer, $answer;
        })*
    };
}

requests! {
    /// Make topics.
    CreateTopics { topics: Vec<CreatableTopic>, validate_only: bool }
        -> TopicsCreated(Vec<(ByteString, Result<CreatedTopic, Refusal>)>);
    /// Delete topics.
    DeleteTopics { topics: Vec<TopicReference> } -> TopicsDeleted(Vec<DeletedTopic>);
    /// Give topics more partitions.
    CreatePartitions { topics: Vec<CreatePartitionsTopic>, validate_only: bool }
        -> PartitionsCreated(Vec<(ByteString, Result<(), Refusal>)>);
    /// Change single values.
    IncrementalAlterConfigs { resources: Vec<AlterConfigsResource>, validate_only: bool }
        -> ConfigsAltered(Vec<(i8, ByteString, Result<(), Refusal>)>);
    /// Replace all values.
    AlterConfigs { resources: Vec<alter_configs::AlterConfigsResource>, validate_only: bool }
        -> ConfigsAltered(Vec<(i8, ByteString, Result<(), Refusal>)>);
    /// Finalize other levels.
    UpdateFeatures { updates: Vec<FeatureUpdateKey>, validate_only: bool } -> Done(Result<(), Refusal>);
    /// Give a broker ids for producers.
    AllocateProducerIds { broker: NodeId, broker_epoch: i64 } -> ProducerIds(Result<ProducerId, Refusal>);
    /// Take a broker in.
    BrokerRegistration {
        request: BrokerRegistrationRequest,
        /// Whether the request says how the former incarnation ended: version 3 on.
        tells_previous_epoch: bool
    } -> Registration(Result<i64, Refusal>);
    /// Forget a broker.
    UnregisterBroker { broker: NodeId } -> Done(Result<(), Refusal>);
    /// Somebody found that the process of this registration has ended.
    ProcessGone { broker: NodeId, broker_epoch: i64 } -> Done(Result<(), Refusal>);
    /// Choose leaders anew.
    ElectLeaders {
        election_type: i8,
        /// `None` for every partition there is.
        topics: Option<Vec<TopicPartitions>>
    } -> Partitions(Result<Vec<OfTopic<(), Refusal>>, Refusal>);
    /// Set and remove passwords of users.
    AlterUserScramCredentials { removals: Vec<CredentialRemoval>, credentials: Vec<UserScramCredentialRecord> }
        -> CredentialsAltered(Vec<(ByteString, Result<(), Refusal>)>);
    /// Make rules of access control.
    CreateRules { rules: Vec<AclCreation> } -> RulesCreated(Vec<Result<(), Refusal>>);
    /// Make a delegation token. Principals are texts such as `User:alice`.
    CreateToken {
        owner: ByteString,
        requester: ByteString,
        renewers: Vec<ByteString>,
        /// Renewals included; as long as the configuration allows where it is not positive.
        lifetime_ms: i64
    } -> TokenCreated(Result<DelegationTokenRecord, Refusal>);
    /// Let one live longer.
    RenewToken { token_id: ByteString, requester: ByteString, period_ms: i64 }
        -> TokenChanged(Result<i64, Refusal>);
    /// Let one end earlier.
    ExpireToken { token_id: ByteString, requester: ByteString, period_ms: i64 }
        -> TokenChanged(Result<i64, Refusal>);
    /// Remove those that match.
    DeleteRules { filters: Vec<RuleFilter> }
        -> RulesDeleted(Vec<Result<Vec<AccessControlEntryRecord>, Refusal>>);
    /// Set and remove quotas of clients.
    AlterClientQuotas {
        entries: Vec<RequestEntryData>,
        /// Those names of hosts in it that have an address.
        hosts: BTreeSet<ByteString>,
        validate_only: bool
    } -> QuotasAltered(Vec<(QuotaEntity, Result<(), Refusal>)>);
}
questions! {
    Controller:
    RegisterControllerRecord(it) =>
        ControllerRequest::RegisterController(it), ControllerReply::Done(answer) => answer,
        Result<(), Refusal>;
    BrokerHeartbeatRequest(it) =>
        ControllerRequest::BrokerHeartbeat(it), ControllerReply::Heartbeat(answer) => answer,
        Result<Heartbeat, Refusal>;
    AlterPartitionRequest(it) =>
        ControllerRequest::AlterPartition(it), ControllerReply::PartitionsAltered(answer) => answer,
        Result<Vec<OfTopicId<PartitionImage, ErrorCode>>, Refusal>;
    AlterPartitionReassignmentsRequest(it) =>
        ControllerRequest::AlterPartitionReassignments(it), ControllerReply::Partitions(answer) => answer,
        Result<Vec<OfTopic<(), Refusal>>, Refusal>;
    AssignReplicasToDirsRequest(it) =>
        ControllerRequest::AssignReplicasToDirs(it), ControllerReply::ReplicasAssigned(answer) => answer,
        Result<Vec<OfDirectory>, Refusal>;
}

/// A request that a client pays for.
#[derive(Debug, Clone, PartialEq)]
pub struct ForClient<Q> {
    /// Who pays.
    pub client: Client,
    /// What is asked.
    pub question: Q,
}

/// A client as quotas know it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Client {
    /// The name of its principal.
    pub user: ByteString,
    /// What it calls itself.
    pub client_id: ByteString,
    /// Whether it is refused above its quota, and not only told to wait.
    pub is_strict: bool,
}

impl<Q: Question<Controller>> Question<Controller> for ForClient<Q> {
    /// With the milliseconds that the client has to wait.
    type Answer = (Q::Answer, i32);

    fn into_request(self) -> ControllerRequest {
        ControllerRequest::ForClient(self.client, Box::new(self.question.into_request()))
    }

    fn answer(reply: ControllerReply) -> Option<Self::Answer> {
        let ControllerReply::ForClient(reply, wait_ms) = reply else { return None };
        Some((Q::answer(*reply)?, wait_ms))
    }
}

/// What is asked of the controller.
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
    ProcessGone(ProcessGone),
    /// With the ISR in `new_isr_with_epochs`, whatever the version.
    AlterPartition(AlterPartitionRequest),
    AlterPartitionReassignments(AlterPartitionReassignmentsRequest),
    ElectLeaders(ElectLeaders),
    AssignReplicasToDirs(AssignReplicasToDirsRequest),
    AlterUserScramCredentials(AlterUserScramCredentials),
    CreateRules(CreateRules),
    DeleteRules(DeleteRules),
    AlterClientQuotas(AlterClientQuotas),
    ForClient(Client, Box<ControllerRequest>),
    CreateToken(CreateToken),
    RenewToken(RenewToken),
    ExpireToken(ExpireToken),
}

/// A password that goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CredentialRemoval {
    /// The user.
    pub user: ByteString,
    /// Kafka's number of the mechanism.
    pub mechanism: i8,
}

/// A topic that was created, or would be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CreatedTopic {
    /// Its new id.
    pub id: TopicId,
    /// Its partitions.
    pub partitions: i32,
    /// Its replication factor.
    pub replication_factor: i16,
}

/// A topic that was deleted, or not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletedTopic {
    /// As the request named it.
    pub reference: TopicReference,
    /// The other half of its identity, where it exists.
    pub found: Option<(ByteString, TopicId)>,
    /// Whether it is gone.
    pub result: Result<(), Refusal>,
}

/// What a broker learns from its heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Heartbeat {
    /// It has seen its own registration.
    pub is_caught_up: bool,
    /// It must not lead, and clients are not told of it.
    pub is_fenced: bool,
    /// It leads nothing any more and may stop.
    pub should_shut_down: bool,
}

/// Results by partition of one topic.
pub type OfTopic<T, E> = (ByteString, Vec<(PartitionIndex, Result<T, E>)>);
/// Results by partition of one topic.
pub type OfTopicId<T, E> = (TopicId, Vec<(PartitionIndex, Result<T, E>)>);

/// Results by topic and partition of one directory.
pub type OfDirectory = (Uuid, Vec<OfTopicId<(), ErrorCode>>);

/// The answer to a [`ControllerRequest`], in the order of the request.
#[derive(Debug, Clone, PartialEq)]
#[allow(missing_docs, reason = "named as the requests")]
pub enum ControllerReply {
    TopicsCreated(Vec<(ByteString, Result<CreatedTopic, Refusal>)>),
    TopicsDeleted(Vec<DeletedTopic>),
    PartitionsCreated(Vec<(ByteString, Result<(), Refusal>)>),
    /// Resource type, name, result.
    ConfigsAltered(Vec<(i8, ByteString, Result<(), Refusal>)>),
    /// The first of [`PRODUCER_ID_BLOCK`] ids.
    ProducerIds(Result<ProducerId, Refusal>),
    /// The epoch of the registration.
    Registration(Result<i64, Refusal>),
    Heartbeat(Result<Heartbeat, Refusal>),
    /// The partitions as they are after the change.
    PartitionsAltered(Result<Vec<OfTopicId<PartitionImage, ErrorCode>>, Refusal>),
    /// The outcome for each partition of AlterPartitionReassignments and ElectLeaders.
    Partitions(Result<Vec<OfTopic<(), Refusal>>, Refusal>),
    /// By directory.
    ReplicasAssigned(Result<Vec<OfDirectory>, Refusal>),
    /// By user.
    CredentialsAltered(Vec<(ByteString, Result<(), Refusal>)>),
    RulesCreated(Vec<Result<(), Refusal>>),
    /// What each filter removed.
    RulesDeleted(Vec<Result<Vec<AccessControlEntryRecord>, Refusal>>),
    QuotasAltered(Vec<(QuotaEntity, Result<(), Refusal>)>),
    /// With the milliseconds that the client has to wait.
    ForClient(Box<ControllerReply>, i32),
    TokenCreated(Result<DelegationTokenRecord, Refusal>),
    /// When it expires now.
    TokenChanged(Result<i64, Refusal>),
    Done(Result<(), Refusal>),
    /// There is no controller to answer.
    Refused(Refusal),
}
