# The names that Strimzi's example rules for the JMX exporter give to Kafka's MBeans, each with the PromQL for Milena's value.
# templates/strimzi-metrics.yaml turns each section into recording rules. docs/operations/monitoring.md lists the differences.

# Recorded for every node.
node:
  kafka_controller_controllerstats_leaderelectionrateandtimems_count: milena_leader_elections_total
  kafka_controller_controllerstats_leaderelectionrateandtimems_count_total: milena_leader_elections_total
  kafka_controller_controllerstats_uncleanleaderelections_total: milena_unclean_leader_elections_total
  kafka_network_socketserver_memorypoolused: milena_requests_in_flight_bytes
  kafka_server_metadataloader_currentcontrollerid: milena_quorum_leader
  kafka_server_metadataloader_currentmetadataversion: milena_metadata_version
  kafka_server_raftmetrics_current_epoch: milena_quorum_epoch
  kafka_server_raftmetrics_current_leader: milena_quorum_leader
  kafka_server_raftmetrics_high_watermark: milena_metadata_offset + 1
  kafka_server_snapshotemitter_latestsnapshotgeneratedagems: 1000 * (time() - (milena_metadata_snapshot_timestamp_seconds > 0))
  kafka_server_snapshotemitter_latestsnapshotgeneratedbytes: milena_metadata_snapshot_size_bytes
  kafka_server_socket_server_metrics_connection_close_total: milena_connections_closed_total
  kafka_server_socket_server_metrics_connection_count: milena_connections
  kafka_server_socket_server_metrics_connection_creation_total: milena_connections_accepted_total
  kafka_server_socket_server_metrics_failed_authentication_total: milena_connections_unauthenticated_total
  kafka_server_socket_server_metrics_incoming_byte_total: milena_received_bytes_total
  kafka_server_socket_server_metrics_outgoing_byte_total: milena_sent_bytes_total
  # Other programs also have process_* metrics.
  jvm_memory_used_bytes: process_resident_memory_bytes and milena_broker_state
  jvm_threads_current: process_threads and milena_broker_state

# Not recorded for dedicated controllers, because dashboards count these series to get the number of brokers.
broker:
  kafka_cluster_partition_atminisr: milena_at_min_isr_partitions
  kafka_cluster_partition_underminisr: milena_under_min_isr_partitions
  kafka_log_log_logendoffset: milena_partition_log_end_offset
  kafka_log_log_logstartoffset: milena_partition_log_start_offset
  kafka_log_log_numlogsegments: milena_partition_segments
  kafka_log_log_size: milena_partition_size_bytes
  kafka_log_logcleaner_cleaner_recopy_percent: >-
    100 * rate(milena_cleaner_written_bytes_total[1h]) / (rate(milena_cleaner_read_bytes_total[1h]) > 0)
    or 0 * milena_cleaner_read_bytes_total
  kafka_log_logcleaner_max_clean_time_secs: >-
    rate(milena_cleaner_time_seconds_sum[1h]) / (rate(milena_cleaner_time_seconds_count[1h]) > 0)
    or 0 * milena_cleaner_time_seconds_count
  kafka_log_logcleanermanager_uncleanable_partitions_count: milena_uncleanable_partitions
  kafka_log_logmanager_offlinelogdirectorycount: milena_log_directory_offline
  kafka_log_logmanager_remaininglogstorecover: milena_recovery_logs_remaining
  kafka_server_brokermetadatametrics_last_applied_record_offset: milena_metadata_offset
  kafka_server_kafkaserver_brokerstate: milena_broker_state
  kafka_server_replicamanager_atminisrpartitioncount: milena_at_min_isr_partitions
  kafka_server_replicamanager_isrexpands_total: sum without (change) (milena_isr_changes_total{change="expand"})
  kafka_server_replicamanager_isrshrinks_total: sum without (change) (milena_isr_changes_total{change="shrink"})
  kafka_server_replicamanager_leadercount: milena_partitions_led
  kafka_server_replicamanager_offlinereplicacount: milena_unavailable_replicas
  kafka_server_replicamanager_partitioncount: milena_partitions
  kafka_server_replicamanager_partitionswithlatetransactionscount: milena_late_transaction_partitions
  kafka_server_replicamanager_produceridcount: milena_producer_ids
  kafka_server_replicamanager_underminisrpartitioncount: milena_under_min_isr_partitions
  kafka_server_replicamanager_underreplicatedpartitions: milena_under_replicated_partitions

# Every node has these values, but dashboards add them up. They are recorded for the active controller, or else for one other node.
cluster:
  kafka_controller_kafkacontroller_activebrokercount: milena_cluster_brokers - milena_cluster_fenced_brokers
  kafka_controller_kafkacontroller_fencedbrokercount: milena_cluster_fenced_brokers
  kafka_controller_kafkacontroller_globalpartitioncount: milena_cluster_partitions
  kafka_controller_kafkacontroller_globaltopiccount: milena_cluster_topics
  kafka_controller_kafkacontroller_lastappliedrecordoffset: milena_metadata_offset
  kafka_controller_kafkacontroller_offlinepartitionscount: milena_cluster_offline_partitions

# Recorded for each topic, and without the label `topic` for the whole broker.
topic:
  kafka_server_brokertopicmetrics_bytesin_total: milena_topic_received_bytes_total
  kafka_server_brokertopicmetrics_bytesout_total: milena_topic_sent_bytes_total
  kafka_server_brokertopicmetrics_failedfetchrequests_total: milena_topic_failed_fetch_requests_total
  kafka_server_brokertopicmetrics_failedproducerequests_total: milena_topic_failed_produce_requests_total
  kafka_server_brokertopicmetrics_messagesin_total: milena_topic_received_records_total
  kafka_server_brokertopicmetrics_totalfetchrequests_total: milena_topic_fetch_requests_total
  kafka_server_brokertopicmetrics_totalproducerequests_total: milena_topic_produce_requests_total

# The label `api` becomes `request`.
request:
  kafka_network_requestmetrics_errors_total: milena_request_errors_total
  kafka_network_requestmetrics_requests_total: milena_request_size_bytes_count

# Recorded as quantiles and a count. Seconds become milliseconds, and the label `api` becomes `request`.
histogram:
  kafka_log_logflushstats_logflushrateandtimems: milena_fsync_time_seconds
  kafka_network_requestmetrics_localtimems: milena_request_local_time_seconds
  kafka_network_requestmetrics_remotetimems: milena_request_remote_time_seconds
  kafka_network_requestmetrics_requestbytes: milena_request_size_bytes
  kafka_network_requestmetrics_requestqueuetimems: milena_request_queue_time_seconds
  kafka_network_requestmetrics_responsesendtimems: milena_response_send_time_seconds
  kafka_network_requestmetrics_totaltimems: milena_request_time_seconds

# From /metrics/kafka-exporter. The selector excludes the series of a real kafka_exporter.
exporter:
  kafka_cluster_partition_insyncreplicascount: kafka_topic_partition_in_sync_replica{kafka_milena_dev_cluster!=""}
  kafka_cluster_partition_replicascount: kafka_topic_partition_replicas{kafka_milena_dev_cluster!=""}
  kafka_cluster_partition_underreplicated: kafka_topic_partition_under_replicated_partition{kafka_milena_dev_cluster!=""}
  kafka_controller_kafkacontroller_preferredreplicaimbalancecount: >-
    sum without (topic, partition) (1 - kafka_topic_partition_leader_is_preferred{kafka_milena_dev_cluster!=""})
