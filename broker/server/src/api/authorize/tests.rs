//! A handler can see newer metadata than its guard, so a guard must not pass a topic id that it cannot resolve.

use milena_core::config::SecurityProtocol;
use milena_protocol::messages::*;

use super::*;
use crate::config::Listener;
use crate::request::{Origin, PipelinePosition};

const UNKNOWN: Uuid = Uuid::from_u128(7);

/// Returns the access of a client in a cluster without topics or ACLs. If `is_open`, resources without ACLs are allowed.
fn access(is_open: bool) -> Access {
    let listener = Listener {
        name: "PLAINTEXT".to_owned(),
        bind_host: String::new(),
        port: 0,
        advertised_host: String::new(),
        advertised_port: 0,
        is_controller: false,
        protocol: SecurityProtocol::Plaintext,
    };
    let address = IpAddr::from([127, 0, 0, 1]);
    let origin = Origin::new((address, 0).into(), Arc::new(listener));
    Access {
        settings: Some(Arc::new(AccessSettings { allow_if_no_acl: is_open, ..Default::default() })),
        image: Arc::default(),
        principal: "User:alice".into(),
        address,
        version: 10,
        is_at_controller: false,
        audit: AuditLog::default(),
        denials: Arc::default(),
        is_loaded: true,
        context: RequestContext::new(&origin, 10, ByteString::new(), PipelinePosition::default()),
        request: "Test",
    }
}

/// Runs the guard and returns the final response. `empty` is used in place of the handler's response.
fn respond<R: Guard>(request: &mut R, access: &Access, mut empty: R::Response) -> R::Response {
    match request.guard(access) {
        GuardOutcome::Rejected(response) => return response,
        GuardOutcome::Proceed(Some(finish)) => finish(&mut empty),
        GuardOutcome::Proceed(None) | GuardOutcome::ProceedAndClose(_) => {}
    }
    empty
}

#[test]
fn unknown_topic_id_does_not_reach_produce() {
    let partition_data = vec![Default::default()];
    let topic = produce::TopicProduceData { topic_id: UNKNOWN, partition_data, ..Default::default() };
    let mut request = ProduceRequest { acks: 1, topic_data: vec![topic], ..Default::default() };
    let response = respond(&mut request, &access(true), ProduceResponse::default());
    assert!(request.topic_data.is_empty());
    assert_eq!(response.responses[0].partition_responses[0].error_code, ErrorCode::UnknownTopicId.code());
}

#[test]
fn unknown_topic_id_does_not_reach_delete_topics() {
    let topics = vec![delete_topics::DeleteTopicState { name: None, topic_id: UNKNOWN }];
    let mut request = DeleteTopicsRequest { topics, ..Default::default() };
    let response = respond(&mut request, &access(false), DeleteTopicsResponse::default());
    assert!(request.topics.is_empty());
    assert_eq!(response.responses[0].error_code, ErrorCode::UnknownTopicId.code());
}

#[test]
fn unknown_topic_id_does_not_reach_offset_commit() {
    let partitions = vec![Default::default()];
    let topic =
        offset_commit::OffsetCommitRequestTopic { topic_id: UNKNOWN, partitions, ..Default::default() };
    let mut request =
        OffsetCommitRequest { group_id: "readers".into(), topics: vec![topic], ..Default::default() };
    let response = respond(&mut request, &access(true), OffsetCommitResponse::default());
    assert!(request.topics.is_empty());
    assert_eq!(response.topics[0].partitions[0].error_code, ErrorCode::UnknownTopicId.code());
}

#[test]
fn unknown_topic_id_does_not_reach_txn_offset_commit() {
    let partitions = vec![Default::default()];
    let topic = txn_offset_commit::TxnOffsetCommitRequestTopic {
        topic_id: UNKNOWN,
        partitions,
        ..Default::default()
    };
    let mut request = TxnOffsetCommitRequest {
        transactional_id: "writer".into(),
        group_id: "readers".into(),
        topics: vec![topic],
        ..Default::default()
    };
    let topic = respond(&mut request, &access(true), Default::default()).topics.remove(0);
    assert!(request.topics.is_empty());
    assert_eq!((topic.topic_id, topic.partitions[0].error_code), (UNKNOWN, ErrorCode::UnknownTopicId.code()));
}

/// The handlers of Fetch, ShareFetch and ShareAcknowledge call this check for each partition.
#[test]
fn unknown_topic_id_is_not_readable() {
    let checked = access(true).check_topic(Operation::Read, &ByteString::new(), UNKNOWN);
    assert_eq!(checked, Err(ErrorCode::UnknownTopicId));
}
