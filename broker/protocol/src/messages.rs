//! Every message of Kafka 4.4, one file per API, and the records of its logs, one directory per log.
//!
//! These declarations are printed from Kafka's schemas by tests/golden/print_messages.py, so a change belongs there.
//! Only the files of the messages in [`EXTENSIONS`] are written by hand.

#![allow(missing_docs, reason = "the fields have the names and the meaning that Kafka's schemas give them")]

pub mod describe_mirrors;
pub mod header;

pub use header::{RequestHeader, ResponseHeader};

crate::catalogue::catalogue! {
    requests {
        produce: ProduceRequest, ProduceResponse;
        fetch: FetchRequest, FetchResponse;
        list_offsets: ListOffsetsRequest, ListOffsetsResponse;
        metadata: MetadataRequest, MetadataResponse;
        offset_commit: OffsetCommitRequest, OffsetCommitResponse;
        offset_fetch: OffsetFetchRequest, OffsetFetchResponse;
        find_coordinator: FindCoordinatorRequest, FindCoordinatorResponse;
        join_group: JoinGroupRequest, JoinGroupResponse;
        heartbeat: HeartbeatRequest, HeartbeatResponse;
        leave_group: LeaveGroupRequest, LeaveGroupResponse;
        sync_group: SyncGroupRequest, SyncGroupResponse;
        describe_groups: DescribeGroupsRequest, DescribeGroupsResponse;
        list_groups: ListGroupsRequest, ListGroupsResponse;
        sasl_handshake: SaslHandshakeRequest, SaslHandshakeResponse;
        api_versions: ApiVersionsRequest, ApiVersionsResponse;
        create_topics: CreateTopicsRequest, CreateTopicsResponse;
        delete_topics: DeleteTopicsRequest, DeleteTopicsResponse;
        delete_records: DeleteRecordsRequest, DeleteRecordsResponse;
        init_producer_id: InitProducerIdRequest, InitProducerIdResponse;
        offset_for_leader_epoch: OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse;
        add_partitions_to_txn: AddPartitionsToTxnRequest, AddPartitionsToTxnResponse;
        add_offsets_to_txn: AddOffsetsToTxnRequest, AddOffsetsToTxnResponse;
        end_txn: EndTxnRequest, EndTxnResponse;
        write_txn_markers: WriteTxnMarkersRequest, WriteTxnMarkersResponse;
        txn_offset_commit: TxnOffsetCommitRequest, TxnOffsetCommitResponse;
        describe_acls: DescribeAclsRequest, DescribeAclsResponse;
        create_acls: CreateAclsRequest, CreateAclsResponse;
        delete_acls: DeleteAclsRequest, DeleteAclsResponse;
        describe_configs: DescribeConfigsRequest, DescribeConfigsResponse;
        alter_configs: AlterConfigsRequest, AlterConfigsResponse;
        alter_replica_log_dirs: AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse;
        describe_log_dirs: DescribeLogDirsRequest, DescribeLogDirsResponse;
        sasl_authenticate: SaslAuthenticateRequest, SaslAuthenticateResponse;
        create_partitions: CreatePartitionsRequest, CreatePartitionsResponse;
        create_delegation_token: CreateDelegationTokenRequest, CreateDelegationTokenResponse;
        renew_delegation_token: RenewDelegationTokenRequest, RenewDelegationTokenResponse;
        expire_delegation_token: ExpireDelegationTokenRequest, ExpireDelegationTokenResponse;
        describe_delegation_token: DescribeDelegationTokenRequest, DescribeDelegationTokenResponse;
        delete_groups: DeleteGroupsRequest, DeleteGroupsResponse;
        elect_leaders: ElectLeadersRequest, ElectLeadersResponse;
        incremental_alter_configs: IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse;
        alter_partition_reassignments: AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse;
        list_partition_reassignments: ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse;
        offset_delete: OffsetDeleteRequest, OffsetDeleteResponse;
        describe_client_quotas: DescribeClientQuotasRequest, DescribeClientQuotasResponse;
        alter_client_quotas: AlterClientQuotasRequest, AlterClientQuotasResponse;
        describe_user_scram_credentials: DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse;
        alter_user_scram_credentials: AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse;
        vote: VoteRequest, VoteResponse;
        begin_quorum_epoch: BeginQuorumEpochRequest, BeginQuorumEpochResponse;
        end_quorum_epoch: EndQuorumEpochRequest, EndQuorumEpochResponse;
        describe_quorum: DescribeQuorumRequest, DescribeQuorumResponse;
        alter_partition: AlterPartitionRequest, AlterPartitionResponse;
        update_features: UpdateFeaturesRequest, UpdateFeaturesResponse;
        envelope: EnvelopeRequest, EnvelopeResponse;
        fetch_snapshot: FetchSnapshotRequest, FetchSnapshotResponse;
        describe_cluster: DescribeClusterRequest, DescribeClusterResponse;
        describe_producers: DescribeProducersRequest, DescribeProducersResponse;
        broker_registration: BrokerRegistrationRequest, BrokerRegistrationResponse;
        broker_heartbeat: BrokerHeartbeatRequest, BrokerHeartbeatResponse;
        unregister_broker: UnregisterBrokerRequest, UnregisterBrokerResponse;
        describe_transactions: DescribeTransactionsRequest, DescribeTransactionsResponse;
        list_transactions: ListTransactionsRequest, ListTransactionsResponse;
        allocate_producer_ids: AllocateProducerIdsRequest, AllocateProducerIdsResponse;
        consumer_group_heartbeat: ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse;
        consumer_group_describe: ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse;
        controller_registration: ControllerRegistrationRequest, ControllerRegistrationResponse;
        get_telemetry_subscriptions: GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse;
        push_telemetry: PushTelemetryRequest, PushTelemetryResponse;
        assign_replicas_to_dirs: AssignReplicasToDirsRequest, AssignReplicasToDirsResponse;
        list_config_resources: ListConfigResourcesRequest, ListConfigResourcesResponse;
        describe_topic_partitions: DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse;
        share_group_heartbeat: ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse;
        share_group_describe: ShareGroupDescribeRequest, ShareGroupDescribeResponse;
        share_fetch: ShareFetchRequest, ShareFetchResponse;
        share_acknowledge: ShareAcknowledgeRequest, ShareAcknowledgeResponse;
        add_raft_voter: AddRaftVoterRequest, AddRaftVoterResponse;
        remove_raft_voter: RemoveRaftVoterRequest, RemoveRaftVoterResponse;
        update_raft_voter: UpdateRaftVoterRequest, UpdateRaftVoterResponse;
        initialize_share_group_state: InitializeShareGroupStateRequest, InitializeShareGroupStateResponse;
        read_share_group_state: ReadShareGroupStateRequest, ReadShareGroupStateResponse;
        write_share_group_state: WriteShareGroupStateRequest, WriteShareGroupStateResponse;
        delete_share_group_state: DeleteShareGroupStateRequest, DeleteShareGroupStateResponse;
        read_share_group_state_summary: ReadShareGroupStateSummaryRequest, ReadShareGroupStateSummaryResponse;
        streams_group_heartbeat: StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse;
        streams_group_describe: StreamsGroupDescribeRequest, StreamsGroupDescribeResponse;
        describe_share_group_offsets: DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse;
        alter_share_group_offsets: AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse;
        delete_share_group_offsets: DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse;
        streams_group_topology_description_update: StreamsGroupTopologyDescriptionUpdateRequest, StreamsGroupTopologyDescriptionUpdateResponse;
        unregister_controller: UnregisterControllerRequest, UnregisterControllerResponse;
    }
    extensions {
        describe_mirrors: DescribeMirrorsRequest, DescribeMirrorsResponse;
    }
    records {
        /// The records of control batches and of snapshots' ends.
        control_records {
            control_record_type_schema: ControlRecordTypeSchema;
            end_txn_marker: EndTxnMarker;
            kraft_version_record: KRaftVersionRecord;
            leader_change_message: LeaderChangeMessage;
            snapshot_footer_record: SnapshotFooterRecord;
            snapshot_header_record: SnapshotHeaderRecord;
            voters_record: VotersRecord;
        }
        /// What clients put into byte fields of messages.
        client_data {
            consumer_protocol_assignment: ConsumerProtocolAssignment;
            consumer_protocol_subscription: ConsumerProtocolSubscription;
            default_principal_data: DefaultPrincipalData;
        }
        /// The entries of the index files of a segment.
        index_entries {
            aborted_txn: AbortedTxn;
        }
        /// The records of the metadata log (KIP-631).
        metadata_records + crate::metadata_record::MetadataRecord {
            abort_transaction_record: AbortTransactionRecord;
            access_control_entry_record: AccessControlEntryRecord;
            begin_transaction_record: BeginTransactionRecord;
            broker_registration_change_record: BrokerRegistrationChangeRecord;
            clear_elr_record: ClearElrRecord;
            client_quota_record: ClientQuotaRecord;
            config_record: ConfigRecord;
            delegation_token_record: DelegationTokenRecord;
            end_transaction_record: EndTransactionRecord;
            feature_level_record: FeatureLevelRecord;
            fence_broker_record: FenceBrokerRecord;
            no_op_record: NoOpRecord;
            partition_change_record: PartitionChangeRecord;
            partition_record: PartitionRecord;
            producer_ids_record: ProducerIdsRecord;
            register_broker_record: RegisterBrokerRecord;
            register_controller_record: RegisterControllerRecord;
            remove_access_control_entry_record: RemoveAccessControlEntryRecord;
            remove_delegation_token_record: RemoveDelegationTokenRecord;
            remove_topic_record: RemoveTopicRecord;
            remove_user_scram_credential_record: RemoveUserScramCredentialRecord;
            topic_record: TopicRecord;
            unfence_broker_record: UnfenceBrokerRecord;
            unregister_broker_record: UnregisterBrokerRecord;
            unregister_controller_record: UnregisterControllerRecord;
            user_scram_credential_record: UserScramCredentialRecord;
            zk_migration_state_record: ZkMigrationStateRecord;
        }
        /// The records of `__consumer_offsets`, keys and values.
        group_records {
            consumer_group_current_member_assignment: ConsumerGroupCurrentMemberAssignmentKey, ConsumerGroupCurrentMemberAssignmentValue;
            consumer_group_member_metadata: ConsumerGroupMemberMetadataKey, ConsumerGroupMemberMetadataValue;
            consumer_group_metadata: ConsumerGroupMetadataKey, ConsumerGroupMetadataValue;
            consumer_group_partition_metadata: ConsumerGroupPartitionMetadataKey, ConsumerGroupPartitionMetadataValue;
            consumer_group_regular_expression: ConsumerGroupRegularExpressionKey, ConsumerGroupRegularExpressionValue;
            consumer_group_target_assignment_member: ConsumerGroupTargetAssignmentMemberKey, ConsumerGroupTargetAssignmentMemberValue;
            consumer_group_target_assignment_metadata: ConsumerGroupTargetAssignmentMetadataKey, ConsumerGroupTargetAssignmentMetadataValue;
            group_metadata: GroupMetadataKey, GroupMetadataValue;
            legacy_offset_commit: LegacyOffsetCommitKey, LegacyOffsetCommitValue;
            offset_commit: OffsetCommitKey, OffsetCommitValue;
            share_group_current_member_assignment: ShareGroupCurrentMemberAssignmentKey, ShareGroupCurrentMemberAssignmentValue;
            share_group_member_metadata: ShareGroupMemberMetadataKey, ShareGroupMemberMetadataValue;
            share_group_metadata: ShareGroupMetadataKey, ShareGroupMetadataValue;
            share_group_state_partition_metadata: ShareGroupStatePartitionMetadataKey, ShareGroupStatePartitionMetadataValue;
            share_group_target_assignment_member: ShareGroupTargetAssignmentMemberKey, ShareGroupTargetAssignmentMemberValue;
            share_group_target_assignment_metadata: ShareGroupTargetAssignmentMetadataKey, ShareGroupTargetAssignmentMetadataValue;
            streams_group_current_member_assignment: StreamsGroupCurrentMemberAssignmentKey, StreamsGroupCurrentMemberAssignmentValue;
            streams_group_member_metadata: StreamsGroupMemberMetadataKey, StreamsGroupMemberMetadataValue;
            streams_group_metadata: StreamsGroupMetadataKey, StreamsGroupMetadataValue;
            streams_group_target_assignment_member: StreamsGroupTargetAssignmentMemberKey, StreamsGroupTargetAssignmentMemberValue;
            streams_group_target_assignment_metadata: StreamsGroupTargetAssignmentMetadataKey, StreamsGroupTargetAssignmentMetadataValue;
            streams_group_topology: StreamsGroupTopologyKey, StreamsGroupTopologyValue;
        }
        /// The records of `__transaction_state`, keys and values.
        transaction_records {
            transaction_log: TransactionLogKey, TransactionLogValue;
        }
        /// The records of `__share_group_state`, keys and values.
        share_records {
            share_snapshot: ShareSnapshotKey, ShareSnapshotValue;
            share_update: ShareUpdateKey, ShareUpdateValue;
        }
    }
}
