//! Metadata (key 3, versions 0-13): returns brokers, topics and partitions from this broker's metadata image.
//!
//! - A null topic list (in version 0, an empty list) selects all topics. From version 12, topics can be identified by id.
//! - Unknown topics are created if both the broker (`auto.create.topics.enable`) and the request (from version 4) allow it. The
//!   response waits for the creation and includes the new topic. Apache Kafka returns UNKNOWN_TOPIC_OR_PARTITION immediately and
//!   creates the topic in the background.
//! - The client needs Describe on a topic. Without it, a list of all topics omits the topic, and a request for the topic gets
//!   TOPIC_AUTHORIZATION_FAILED. If the broker would create a missing topic automatically, the client also needs Create.
//! - Broker addresses belong to the listener on which the request arrived. If a leader does not have that listener, the error is
//!   LISTENER_NOT_FOUND (LEADER_NOT_AVAILABLE before version 6).
//! - Version 0 omits replicas that are not alive and reports REPLICA_NOT_AVAILABLE. Later versions list them as offline.
//! - If this broker has lost its connection to a partition leader, the response waits briefly until it is known whether that
//!   leader has failed. A leader that has exited stays in the broker list for a short time. See `leader_liveness`.
//! - After a silent leader was fenced, a Java producer can get REBOOTSTRAP_REQUIRED (version 13). See `silence`.
//! - If no broker is active, all registered brokers are listed, because a client with an empty list has no broker to retry with.
//! - The controller id is a random live broker, because clients cannot reach the controllers (KIP-590).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytestring::ByteString;
use milena_core::acl::Operation;
use milena_core::metadata::{BrokerImage, MetadataImage, PartitionImage, TopicImage};
use milena_protocol::messages::metadata::{
    MetadataRequest, MetadataResponse, MetadataResponseBroker, MetadataResponsePartition,
    MetadataResponseTopic,
};
use milena_protocol::{ErrorCode, NodeId, PartitionIndex, TopicId, Uuid};
use rand::seq::IteratorRandom as _;

use crate::api::authorize::Access;
use crate::api::handlers::{authorized_operations, create_topics};
use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: MetadataRequest,
) -> MetadataResponse {
    broker.leader_liveness.wait_for_confirmation(&broker.quorum).await;
    let access = Access::for_request(broker, context, "Metadata");
    let access = access.as_ref();
    let may_describe =
        |name: &ByteString| access.is_none_or(|it| it.authorize_topic(Operation::Describe, name));
    let topics = match RequestedTopics::from_request(&request, context.version) {
        RequestedTopics::All => {
            let image = broker.image();
            let view = View { image: &image, context };
            let listed = image.topics().filter(|topic| access.is_none_or(|it| it.lists_topic(&topic.name)));
            listed.map(|topic| view.topic(topic)).collect()
        }
        RequestedTopics::Ids(ids) => {
            let image = broker.image();
            let view = View { image: &image, context };
            let describe = |id: TopicId| match image.topic_by_id(id) {
                Some(topic) if may_describe(&topic.name) => view.topic(topic),
                Some(_) => failure(None, id, ErrorCode::TopicAuthorizationFailed),
                None => failure(None, id, ErrorCode::UnknownTopicId),
            };
            ids.into_iter().map(describe).collect()
        }
        RequestedTopics::Names(names) => {
            let (names, denied): (BTreeSet<_>, BTreeSet<_>) = names.into_iter().partition(may_describe);
            let may_create = request.allow_auto_topic_creation && broker.config.auto_create_topics_enable();
            let failed = if may_create {
                create_missing(broker, context, access, &names).await
            } else {
                CreationErrors::new()
            };
            let image = broker.image();
            let view = View { image: &image, context };
            let denied = denied
                .into_iter()
                .map(|name| failure(Some(name), TopicId::ZERO, ErrorCode::TopicAuthorizationFailed));
            names.iter().map(|name| view.topic_by_name(name, &failed)).chain(denied).collect()
        }
        RequestedTopics::Invalid => return invalid(&request),
    };
    respond(broker, context, &request, topics)
}

fn respond(
    broker: &Broker,
    context: &RequestContext,
    request: &MetadataRequest,
    mut topics: Vec<MetadataResponseTopic>,
) -> MetadataResponse {
    if request.topics.is_some() {
        context
            .refreshes
            .described(topics.iter().map(|it| TopicId(it.topic_id)), &broker.producer_connections);
    }
    if request.include_topic_authorized_operations {
        let omitted = [ErrorCode::UnknownTopicId.code(), ErrorCode::TopicAuthorizationFailed.code()];
        for topic in topics.iter_mut().filter(|topic| !omitted.contains(&topic.error_code)) {
            topic.topic_authorized_operations = authorized_operations::TOPIC;
        }
    }
    let image = broker.image();
    let is_listed = |found: &&BrokerImage| {
        !found.fenced
            || broker.leader_liveness.is_listed(found.id)
            || broker.rebootstraps.fenced.lists(found.id, context)
    };
    let mut brokers: Vec<_> =
        image.brokers().filter(is_listed).filter_map(|found| address(found, context)).collect();
    if brokers.is_empty() {
        // All brokers are shutting down or starting.
        brokers = image.brokers().filter_map(|found| address(found, context)).collect();
    }
    let alive = image.brokers().filter(|found| !found.fenced && address(found, context).is_some());
    let rebootstraps = context.version >= 13
        && broker.silence.load().as_ref().is_some_and(|it| it.takes_rebootstrap(context));
    MetadataResponse {
        // The rest stays valid, for a client that ignores this error.
        error_code: if rebootstraps { ErrorCode::RebootstrapRequired.code() } else { 0 },
        controller_id: alive.choose(&mut rand::rng()).map_or(-1, |broker| broker.id.0),
        brokers,
        cluster_id: Some(broker.cluster_id.clone()),
        topics,
        cluster_authorized_operations: if request.include_cluster_authorized_operations {
            authorized_operations::CLUSTER
        } else {
            authorized_operations::OMITTED
        },
        ..Default::default()
    }
}

fn address(broker: &BrokerImage, context: &RequestContext) -> Option<MetadataResponseBroker> {
    let endpoint = broker.endpoint(&context.listener.name)?;
    Some(MetadataResponseBroker {
        node_id: broker.id.0,
        host: endpoint.host.clone(),
        port: i32::from(endpoint.port),
        rack: broker.rack.clone(),
    })
}

/// The topics that a request selects.
enum RequestedTopics {
    All,
    Names(BTreeSet<ByteString>),
    Ids(BTreeSet<TopicId>),
    /// The request has a null topic name, or uses a topic id in a version below 12.
    Invalid,
}

impl RequestedTopics {
    fn from_request(request: &MetadataRequest, version: i16) -> Self {
        let Some(topics) = request.topics.as_ref().filter(|topics| version > 0 || !topics.is_empty()) else {
            return Self::All;
        };
        let ids: BTreeSet<_> =
            topics.iter().map(|t| TopicId(t.topic_id)).filter(|id| id.0 != Uuid::nil()).collect();
        if !ids.is_empty() {
            return if version < 12 { Self::Invalid } else { Self::Ids(ids) };
        }
        topics
            .iter()
            .map(|topic| topic.name.clone())
            .collect::<Option<_>>()
            .map_or(Self::Invalid, Self::Names)
    }
}

/// Returns a response with INVALID_REQUEST for every topic, as Apache Kafka does.
fn invalid(request: &MetadataRequest) -> MetadataResponse {
    let topic_error =
        |topic: &milena_protocol::messages::metadata::MetadataRequestTopic| MetadataResponseTopic {
            error_code: ErrorCode::InvalidRequest.code(),
            name: Some(topic.name.clone().unwrap_or_default()),
            topic_id: topic.topic_id,
            ..Default::default()
        };
    let topics = request.topics.iter().flatten().map(topic_error).collect();
    MetadataResponse { topics, ..Default::default() }
}

fn failure(name: Option<ByteString>, id: TopicId, error: ErrorCode) -> MetadataResponseTopic {
    MetadataResponseTopic { error_code: error.code(), name, topic_id: id.0, ..Default::default() }
}

/// Topics that could not be created, with their errors.
type CreationErrors = BTreeMap<ByteString, ErrorCode>;

/// Creates the topics in `names` that do not exist. Returns the topics that could not be created, with their errors.
async fn create_missing(
    broker: &Arc<Broker>,
    context: &RequestContext,
    access: Option<&Access>,
    names: &BTreeSet<ByteString>,
) -> CreationErrors {
    let image = broker.image();
    let (missing, denied): (Vec<_>, Vec<_>) = names
        .iter()
        .filter(|name| image.topic(name).is_none())
        .cloned()
        .partition(|name| access.is_none_or(|it| it.authorize_cluster_or_topic(Operation::Create, name)));
    drop(image);
    let mut failed: CreationErrors =
        denied.into_iter().map(|name| (name, ErrorCode::TopicAuthorizationFailed)).collect();
    if !missing.is_empty() {
        failed.extend(create_topics::auto_create(broker, context, missing).await);
    }
    failed
}

/// The metadata image as seen by the clients of one listener.
struct View<'a> {
    image: &'a MetadataImage,
    context: &'a RequestContext,
}

impl View<'_> {
    fn topic_by_name(&self, name: &ByteString, failed: &CreationErrors) -> MetadataResponseTopic {
        if let Some(topic) = self.image.topic(name) {
            return self.topic(topic);
        }
        let error = match failed.get(name) {
            Some(error) => *error,
            None if milena_core::metadata::topic_name::validate(name).is_err() => {
                ErrorCode::InvalidTopicException
            }
            None => ErrorCode::UnknownTopicOrPartition,
        };
        failure(Some(name.clone()), TopicId::ZERO, error)
    }

    fn topic(&self, topic: &TopicImage) -> MetadataResponseTopic {
        MetadataResponseTopic {
            name: Some(topic.name.clone()),
            topic_id: topic.id.0,
            is_internal: topic.is_internal(),
            partitions: topic
                .partitions()
                .map(|(index, partition)| self.partition(index, partition))
                .collect(),
            ..Default::default()
        }
    }

    fn partition(&self, index: PartitionIndex, partition: &PartitionImage) -> MetadataResponsePartition {
        let leader = self.image.broker(partition.leader);
        let reachable = leader.is_some_and(|leader| leader.endpoint(&self.context.listener.name).is_some());
        let replicas = self.listed(&partition.replicas);
        let isr = self.listed(&partition.isr);
        let error = if !reachable {
            match leader {
                Some(_) if self.context.version >= 6 => ErrorCode::ListenerNotFound,
                _ => ErrorCode::LeaderNotAvailable,
            }
        } else if replicas.len() < partition.replicas.len() || isr.len() < partition.isr.len() {
            ErrorCode::ReplicaNotAvailable
        } else {
            ErrorCode::None
        };
        MetadataResponsePartition {
            error_code: error.code(),
            partition_index: index.0,
            leader_id: if reachable { partition.leader.0 } else { -1 },
            leader_epoch: partition.leader_epoch.0,
            replica_nodes: replicas,
            isr_nodes: isr,
            offline_replicas: partition
                .replicas
                .iter()
                .filter(|id| !self.is_alive(**id) || !self.image.is_in_online_directory(partition, **id))
                .map(|id| id.0)
                .collect(),
        }
    }

    /// Returns the replica ids for the response. Version 0 omits replicas that are not alive.
    fn listed(&self, replicas: &[NodeId]) -> Vec<i32> {
        replicas.iter().filter(|id| self.context.version > 0 || self.is_alive(**id)).map(|id| id.0).collect()
    }

    fn is_alive(&self, id: NodeId) -> bool {
        let alive =
            |broker: &BrokerImage| !broker.fenced && broker.endpoint(&self.context.listener.name).is_some();
        self.image.broker(id).is_some_and(alive)
    }
}
