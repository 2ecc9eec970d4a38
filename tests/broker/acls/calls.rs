//! The table: requests of every API, each with the permissions that it needs.

use milena_client::admin::AclBinding;
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{ProducerEpoch, ProducerId};

use super::*;

/// Returns two calls: one for an existing topic and one for a missing topic.
pub(super) fn on_topics<R: Request + Clone + Send + Sync + 'static>(
    needs: impl Fn(&'static str) -> Vec<Permission>,
    request: impl Fn(&'static str) -> R,
) -> Vec<Call>
where
    R::Response: std::fmt::Debug + Send,
{
    ["there", "missing"].into_iter().map(|topic| call(&needs(topic), request(topic))).collect()
}

/// Returns all calls. `topic_id` is the id of the existing topic, which is named `there`.
pub(super) fn calls(topic_id: Uuid) -> Vec<Call> {
    let topic = |operation: i8| move |name: &'static str| vec![(TOPIC, operation, name)];
    let mut calls = Vec::new();
    calls.extend(on_topics(topic(DESCRIBE), |name| request::metadata(name, false)));
    calls.extend(on_topics(topic(DESCRIBE), |name| request::list_offsets((name, 0), -1)));
    calls.extend(on_topics(topic(DESCRIBE), |name| DescribeTopicPartitionsRequest {
        topics: vec![describe_topic_partitions::TopicRequest { name: name.into() }],
        response_partition_limit: 10,
        ..Default::default()
    }));
    calls.extend(on_topics(topic(DESCRIBE), |name| OffsetForLeaderEpochRequest {
        replica_id: -1,
        topics: vec![offset_for_leader_epoch::OffsetForLeaderTopic {
            topic: name.into(),
            partitions: vec![offset_for_leader_epoch::OffsetForLeaderPartition::default()],
        }],
    }));
    calls.extend(on_topics(topic(READ), |name| DescribeProducersRequest {
        topics: vec![describe_producers::TopicRequest { name: name.into(), partition_indexes: vec![0] }],
    }));
    calls.extend(on_topics(topic(DELETE), |name| DeleteRecordsRequest {
        timeout_ms: 1000,
        ..request::delete_records((name, 0), 0)
    }));
    calls.extend(topic_admin_calls());
    calls.extend(group_calls());
    calls.extend(transaction_calls());
    calls.extend(cluster_calls());
    calls.extend(record_calls(topic_id));
    calls.extend(offset_calls(topic_id));
    calls.push(transactional_commit_by_id(topic_id));
    calls.extend(admin_calls());
    calls.extend(modern_groups::member_calls(topic_id));
    calls.extend(modern_groups::share_offset_calls());
    calls.extend(modern_groups::share_coordinator_calls());
    calls.extend(streams_groups::member_calls());
    calls.extend(controller_calls().into_iter().map(Call::at_controller));
    calls
}

fn topic_admin_calls() -> Vec<Call> {
    let topic = |operation: i8| move |name: &'static str| vec![(TOPIC, operation, name)];
    let mut calls = Vec::new();
    calls.extend(on_topics(topic(ALTER), |name| CreatePartitionsRequest {
        topics: vec![create_partitions::CreatePartitionsTopic {
            name: name.into(),
            count: 2,
            ..Default::default()
        }],
        timeout_ms: 1000,
        validate_only: true,
    }));
    let create = |name: &'static str| vec![(TOPIC, CREATE, name)];
    calls.extend(on_topics(create, |name| CreateTopicsRequest {
        topics: vec![request::topic(name, 1, 1, &[])],
        timeout_ms: 1000,
        validate_only: true,
    }));
    calls.extend(on_topics(topic(DESCRIBE_CONFIGS), |name| {
        request::describe_config(TOPIC, name, Some("cleanup.policy"))
    }));
    calls.extend(on_topics(topic(ALTER_CONFIGS), |name| IncrementalAlterConfigsRequest {
        validate_only: true,
        ..request::alter_configs((TOPIC, name), 0, &[])
    }));
    for name in ["doomed", "missing"] {
        calls.push(call(&topic(DELETE)(name), request::delete_topic(name, 1000)));
    }
    calls
}

fn group_calls() -> Vec<Call> {
    let group = |operation| [(GROUP, operation, "readers")];
    let members = |needs: &[Permission]| {
        vec![
            call(needs, HeartbeatRequest { group_id: "readers".into(), ..Default::default() }),
            call(needs, LeaveGroupRequest { group_id: "readers".into(), ..Default::default() }),
            call(
                needs,
                SyncGroupRequest {
                    group_id: "readers".into(),
                    protocol_type: Some("consumer".into()),
                    protocol_name: Some("range".into()),
                    ..Default::default()
                },
            ),
            call(needs, JoinGroupRequest { group_id: "readers".into(), ..Default::default() }),
        ]
    };
    let mut calls = members(&group(READ));
    calls.push(call(
        &group(DESCRIBE),
        DescribeGroupsRequest { groups: vec!["readers".into()], ..Default::default() },
    ));
    calls.push(call(&group(DELETE), DeleteGroupsRequest { groups_names: vec!["readers".into()] }));
    calls.push(call(
        &group(READ),
        StreamsGroupTopologyDescriptionUpdateRequest { group_id: "readers".into(), ..Default::default() },
    ));
    let keys = vec!["readers".into()];
    calls.push(call(
        &group(DESCRIBE),
        FindCoordinatorRequest { coordinator_keys: keys, ..Default::default() },
    ));
    calls.push(call(
        &[(GROUP, DELETE, "listed"), (TOPIC, READ, "there")],
        OffsetDeleteRequest {
            group_id: "listed".into(),
            topics: vec![offset_delete::OffsetDeleteRequestTopic {
                name: "there".into(),
                partitions: vec![offset_delete::OffsetDeleteRequestPartition { partition_index: 1 }],
            }],
        },
    ));
    calls
}

fn transaction_calls() -> Vec<Call> {
    let id = (TRANSACTIONAL_ID, WRITE, "writer");
    vec![
        call(&[id], transactional::init("writer", 1000)),
        // Permission to write to some topic is enough.
        call(
            &[(TOPIC, WRITE, "any")],
            InitProducerIdRequest {
                transactional_id: None,
                transaction_timeout_ms: 1000,
                ..Default::default()
            },
        ),
        call(&[id], EndTxnRequest { transactional_id: "writer".into(), ..Default::default() }),
        call(
            &[id, (GROUP, READ, "readers")],
            AddOffsetsToTxnRequest {
                transactional_id: "writer".into(),
                group_id: "readers".into(),
                ..Default::default()
            },
        ),
        call(
            &[(TRANSACTIONAL_ID, DESCRIBE, "writer")],
            DescribeTransactionsRequest { transactional_ids: vec!["writer".into()] },
        ),
    ]
}

fn cluster_calls() -> Vec<Call> {
    let quorum = DescribeQuorumRequest {
        topics: vec![describe_quorum::RequestTopicData {
            topic_name: "__cluster_metadata".into(),
            partitions: vec![describe_quorum::RequestPartitionData::default()],
        }],
    };
    let entity = alter_client_quotas::RequestEntityData { entity_type: "user".into(), entity_name: None };
    let op =
        alter_client_quotas::OpData { key: "producer_byte_rate".into(), value: 1000.0, ..Default::default() };
    let quota = alter_client_quotas::RequestEntryData { entity: vec![entity], ops: vec![op] };
    let topics = vec![write_txn_markers::WritableTxnMarkerTopic {
        name: "missing".into(),
        partition_indexes: vec![0],
    }];
    let marker = write_txn_markers::WritableTxnMarker { topics, ..Default::default() };
    let deletions =
        vec![alter_user_scram_credentials::ScramCredentialDeletion { name: "absent".into(), mechanism: 1 }];
    vec![
        call(&cluster(DESCRIBE), AclBinding::describe_all_request()),
        call(&cluster(DESCRIBE), DescribeUserScramCredentialsRequest::default()),
        call(&cluster(DESCRIBE), quorum),
        call(&cluster(DESCRIBE), DescribeLogDirsRequest { topics: Some(Vec::new()) }),
        call(
            &cluster(DESCRIBE),
            ListPartitionReassignmentsRequest { timeout_ms: 1000, ..Default::default() },
        ),
        call(&cluster(DESCRIBE_CONFIGS), ListConfigResourcesRequest { resource_types: vec![16] }),
        call(&cluster(DESCRIBE_CONFIGS), DescribeClientQuotasRequest::default()),
        call(&cluster(ALTER_CONFIGS), AlterClientQuotasRequest { entries: vec![quota], validate_only: true }),
        call(&cluster(ALTER), CreateAclsRequest { creations: vec![allow_acl((TOPIC, READ, "x"))] }),
        call(&cluster(ALTER), DeleteAclsRequest { filters: vec![acl_filter(Some("absent"))] }),
        call(&cluster(ALTER), AlterPartitionReassignmentsRequest { timeout_ms: 1000, ..Default::default() }),
        call(&cluster(ALTER), UnregisterBrokerRequest { broker_id: 77 }),
        call(&cluster(ALTER), UnregisterControllerRequest { controller_id: 77 }),
        call(&cluster(ALTER), AlterUserScramCredentialsRequest { deletions, ..Default::default() }),
        call(
            &[(USER, CREATE_TOKENS, "User:bob")],
            CreateDelegationTokenRequest {
                owner_principal_type: Some("User".into()),
                owner_principal_name: Some("bob".into()),
                ..Default::default()
            },
        ),
        call(&cluster(CLUSTER_ACTION), WriteTxnMarkersRequest { markers: vec![marker] }),
    ]
}

/// Produce and Fetch. Older versions use topic names, and the newest use topic ids.
fn record_calls(there: Uuid) -> Vec<Call> {
    let mut calls = Vec::new();
    for (name, id, max_version) in
        [("there", Uuid::nil(), 11), ("missing", Uuid::nil(), 11), ("there", there, i16::MAX)]
    {
        let mut produce = transactional::produce("writer", name, (ProducerId(77), ProducerEpoch(0)), 0);
        produce.topic_data[0].topic_id = id;
        calls.push(
            call(&[(TRANSACTIONAL_ID, WRITE, "writer"), (TOPIC, WRITE, name)], produce.clone())
                .up_to(max_version),
        );
        let mut batch = BatchBuilder::default();
        batch.push(NewRecord::default());
        produce.topic_data[0].partition_data[0].records = Some(batch.build().into_bytes().into());
        calls.push(
            call(&[(TOPIC, WRITE, name)], ProduceRequest { transactional_id: None, ..produce })
                .up_to(max_version),
        );

        let mut fetch = transactional::read_committed(name);
        fetch.topics[0].topic_id = id;
        calls.push(call(&[(TOPIC, READ, name)], fetch.clone()).up_to(max_version));
        (fetch.replica_id, fetch.replica_state.replica_id) = (77, 77);
        calls.push(call(&cluster(CLUSTER_ACTION), fetch).up_to(max_version));
    }
    calls
}

fn transactional_commit_by_id(topic_id: Uuid) -> Call {
    let topics = vec![txn_offset_commit::TxnOffsetCommitRequestTopic {
        topic_id,
        partitions: vec![Default::default()],
        ..Default::default()
    }];
    let commit = TxnOffsetCommitRequest {
        transactional_id: "writer".into(),
        group_id: "readers".into(),
        topics,
        ..Default::default()
    };
    call(&[(TRANSACTIONAL_ID, WRITE, "writer"), (GROUP, READ, "readers"), (TOPIC, READ, "there")], commit)
}

fn offset_calls(there: Uuid) -> Vec<Call> {
    let (mut calls, id) = (Vec::new(), (TRANSACTIONAL_ID, WRITE, "writer"));
    for (name, topic_id, max_version) in
        [("there", Uuid::nil(), 7), ("missing", Uuid::nil(), 9), ("there", there, i16::MAX)]
    {
        let both = |operation| [(GROUP, operation, "readers"), (TOPIC, operation, name)];
        let mut commit = request::commit("readers", (name, 0), 0, "");
        commit.topics[0].topic_id = topic_id;
        calls.push(call(&both(READ), commit).up_to(max_version));
        let fetch = request::fetch_offset("readers", name, topic_id);
        calls.push(call(&both(DESCRIBE), fetch).up_to(max_version));
    }
    let producer = (ProducerId(0), ProducerEpoch(0));
    for name in ["there", "missing"] {
        let commit = transactional::commit("writer", producer, "readers", name, 0);
        calls.push(call(&[id, (GROUP, READ, "readers"), (TOPIC, READ, name)], commit).up_to(5));
        let mut add = transactional::add("writer", producer, (name, 0));
        add.transactions = vec![Default::default()];
        calls.push(call(&[id, (TOPIC, WRITE, name)], add.clone()).up_to(3));
        calls.push(call(&cluster(CLUSTER_ACTION), add));
    }
    calls
}

/// The list calls return the objects that the fixture created: a group, a transactional id, and carol's token.
fn admin_calls() -> Vec<Call> {
    let mut calls = on_topics(
        |name| vec![(TOPIC, ALTER_CONFIGS, name)],
        |name| AlterConfigsRequest {
            resources: vec![alter_configs::AlterConfigsResource {
                resource_type: TOPIC,
                resource_name: name.into(),
                configs: Vec::new(),
            }],
            validate_only: true,
        },
    );
    calls.extend(on_topics(
        |_| cluster(ALTER).into(),
        |name| {
            let topics = vec![alter_replica_log_dirs::AlterReplicaLogDirTopic {
                name: name.into(),
                partitions: vec![0],
            }];
            AlterReplicaLogDirsRequest {
                dirs: vec![alter_replica_log_dirs::AlterReplicaLogDir { path: "/none".into(), topics }],
            }
        },
    ));
    calls.extend(on_topics(
        |_| cluster(ALTER).into(),
        |name| ElectLeadersRequest {
            topic_partitions: Some(vec![elect_leaders::TopicPartitions {
                topic: name.into(),
                partitions: vec![0],
            }]),
            ..Default::default()
        },
    ));
    let carol = describe_delegation_token::DescribeDelegationTokenOwner {
        principal_type: "User".into(),
        principal_name: "carol".into(),
    };
    calls.extend([
        call(&cluster(ALTER), UpdateFeaturesRequest { validate_only: true, ..Default::default() }),
        call(&cluster(ALTER), AddRaftVoterRequest::default()),
        call(&cluster(ALTER), RemoveRaftVoterRequest::default()),
        call(&[(TOPIC, DESCRIBE, "there")], MetadataRequest { topics: None, ..Default::default() })
            .lists("there"),
        call(&[(GROUP, DESCRIBE, "listed")], ListGroupsRequest::default()).lists("listed"),
        call(&cluster(DESCRIBE), ListGroupsRequest::default()).lists("listed"),
        call(&[(TRANSACTIONAL_ID, DESCRIBE, "writer")], ListTransactionsRequest::default()).lists("writer"),
        call(
            &[(USER, DESCRIBE_TOKENS, "User:carol")],
            DescribeDelegationTokenRequest { owners: Some(vec![carol]) },
        )
        .lists("carol"),
    ]);
    calls
}

fn controller_calls() -> Vec<Call> {
    let action = &cluster(CLUSTER_ACTION);
    vec![
        call(&cluster(ALTER), DescribeClusterRequest { endpoint_type: 2, ..Default::default() }),
        call(action, FetchRequest::default()),
        call(action, EnvelopeRequest::default()),
        call(action, VoteRequest::default()),
        call(action, BeginQuorumEpochRequest::default()),
        call(action, EndQuorumEpochRequest::default()),
        // Apache Kafka halts if a request has its own cluster id and no topic.
        call(action, FetchSnapshotRequest { cluster_id: Some("other".into()), ..Default::default() }),
        call(action, UpdateRaftVoterRequest::default()),
        call(action, BrokerRegistrationRequest::default()),
        call(action, BrokerHeartbeatRequest::default()),
        call(action, AlterPartitionRequest::default()),
        call(action, AllocateProducerIdsRequest::default()),
        call(action, AssignReplicasToDirsRequest::default()),
        call(action, ControllerRegistrationRequest::default()),
    ]
}

pub(super) fn cluster(operation: i8) -> [Permission; 1] {
    [(CLUSTER, operation, "kafka-cluster")]
}
