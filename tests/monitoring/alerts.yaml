# For `promtool test rules`: for each alert the series that fire it, a time at which it is still quiet, and what it then says.
rule_files: [../../charts/milena/files/alerts.yaml]
evaluation_interval: 1m
tests:
  - name: MilenaPartitionsOffline
    interval: 1m
    input_series:
      - {series: 'milena_cluster_offline_partitions{cluster="c", instance="a"}', values: '0x5 2x10'}
    alert_rule_test:
      - {eval_time: 6m, alertname: MilenaPartitionsOffline}
      - eval_time: 8m
        alertname: MilenaPartitionsOffline
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c}
            exp_annotations: {summary: "2 partitions of c have no leader: their records can be neither written nor read"}
  - name: MilenaPartitionsBelowMinInSync
    interval: 1m
    input_series:
      - {series: 'milena_under_min_isr_partitions{cluster="c", instance="a"}', values: '0x5 1x10'}
      - {series: 'milena_under_min_isr_partitions{cluster="c", instance="b"}', values: '0x5 2x10'}
    alert_rule_test:
      - {eval_time: 7m, alertname: MilenaPartitionsBelowMinInSync}
      - eval_time: 9m
        alertname: MilenaPartitionsBelowMinInSync
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c}
            exp_annotations: {summary: "3 partitions of c have fewer replicas in sync than min.insync.replicas: writes with acks=all are rejected"}
  - name: MilenaPartitionsUnderReplicated
    interval: 1m
    input_series:
      - {series: 'milena_under_replicated_partitions{cluster="c", instance="a"}', values: '0x5 4x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: MilenaPartitionsUnderReplicated}
      - eval_time: 17m
        alertname: MilenaPartitionsUnderReplicated
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c}
            exp_annotations: {summary: "4 partitions of c have a replica that is not in sync"}
  - name: MilenaNoSingleController
    interval: 1m
    input_series:
      - {series: 'milena_active_controller{cluster="c", instance="a"}', values: '1x20'}
      - {series: 'milena_active_controller{cluster="c", instance="b"}', values: '0x5 1x15'}
    alert_rule_test:
      - {eval_time: 6m, alertname: MilenaNoSingleController}
      - eval_time: 8m
        alertname: MilenaNoSingleController
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c}
            exp_annotations: {summary: "c has 2 active controllers"}
  - name: MilenaBrokerNotScraped
    interval: 1m
    input_series:
      - {series: 'milena_cluster_brokers{cluster="c", instance="a"}', values: '3x20'}
      - {series: 'milena_broker_state{cluster="c", instance="a"}', values: '3x20'}
      - {series: 'milena_broker_state{cluster="c", instance="b"}', values: '3x20'}
      - {series: 'milena_broker_state{cluster="c", instance="c"}', values: '3x5 stale'}
      - {series: 'milena_broker_state{cluster="c", instance="controller"}', values: '0x20'}
    alert_rule_test:
      - {eval_time: 8m, alertname: MilenaBrokerNotScraped}
      - eval_time: 10m
        alertname: MilenaBrokerNotScraped
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c}
            exp_annotations: {summary: "Prometheus cannot scrape 1 registered brokers of c"}
  - name: MilenaBrokerFenced
    interval: 1m
    input_series:
      - {series: 'milena_cluster_fenced_brokers{cluster="c", instance="a"}', values: '0x5 1x20'}
    alert_rule_test:
      - {eval_time: 10m, alertname: MilenaBrokerFenced}
      - eval_time: 12m
        alertname: MilenaBrokerFenced
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c}
            exp_annotations: {summary: "1 brokers of c are fenced: they lead no partition"}
  - name: MilenaLogDirectoryOffline
    interval: 1m
    input_series:
      - {series: 'milena_log_directory_offline{cluster="c", instance="a"}', values: '0x5 1x20'}
    alert_rule_test:
      - {eval_time: 6m, alertname: MilenaLogDirectoryOffline}
      - eval_time: 8m
        alertname: MilenaLogDirectoryOffline
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c, instance: a}
            exp_annotations: {summary: "1 log directories of a are full or have failed"}
  - name: MilenaLogDirectoryStalled
    interval: 1m
    input_series:
      # The first stall lasts ten minutes. The second begins and ends between two scrapes.
      - {series: 'milena_log_directory_stalled{cluster="c", instance="a", directory="/data"}', values: '0x5 1x9 0x20'}
      - {series: 'milena_log_directory_stalls_total{cluster="c", instance="a", directory="/data"}', values: '0x5 1x19 2x10'}
    alert_rule_test:
      - {eval_time: 5m, alertname: MilenaLogDirectoryStalled}
      - eval_time: 14m
        alertname: MilenaLogDirectoryStalled
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c, instance: a, directory: /data}
            exp_annotations: {summary: "The disk of /data on a has stalled"}
      - {eval_time: 20m, alertname: MilenaLogDirectoryStalled}
      - eval_time: 27m
        alertname: MilenaLogDirectoryStalled
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c, instance: a, directory: /data}
            exp_annotations: {summary: "The disk of /data on a has stalled"}
      - {eval_time: 34m, alertname: MilenaLogDirectoryStalled}
  - name: MilenaReplicaUnavailable
    interval: 1m
    input_series:
      - {series: 'milena_replica_unavailable{cluster="c", instance="a", topic="orders", partition="3", reason="cannot_open"}', values: '_x6 1x4 stale'}
    alert_rule_test:
      - {eval_time: 6m, alertname: MilenaReplicaUnavailable}
      - eval_time: 8m
        alertname: MilenaReplicaUnavailable
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, instance: a, topic: orders, partition: "3", reason: cannot_open}
            exp_annotations: {summary: "The replica of orders-3 on a is unavailable: cannot_open"}
      - {eval_time: 12m, alertname: MilenaReplicaUnavailable}
  - name: MilenaReplicaDamaged
    interval: 1m
    input_series:
      - {series: 'milena_replica_damaged{cluster="c", instance="a", topic="orders", partition="3"}', values: '1x8 stale'}
    alert_rule_test:
      - {eval_time: 4m, alertname: MilenaReplicaDamaged}
      - eval_time: 6m
        alertname: MilenaReplicaDamaged
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c, instance: a, topic: orders, partition: "3"}
            exp_annotations: {summary: "The replica of orders-3 on a is damaged and not repaired"}
      - {eval_time: 10m, alertname: MilenaReplicaDamaged}
  - name: MilenaReplicaRepaired
    interval: 1m
    input_series:
      - {series: 'milena_replica_repair_timestamp_seconds{cluster="c", instance="a", topic="orders", partition="3"}', values: '_x2 120x70'}
    alert_rule_test:
      - {eval_time: 1m, alertname: MilenaReplicaRepaired}
      - eval_time: 3m
        alertname: MilenaReplicaRepaired
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, instance: a, topic: orders, partition: "3"}
            exp_annotations: {summary: "The replica of orders-3 on a was repaired; check its disk"}
      - {eval_time: 63m, alertname: MilenaReplicaRepaired}
  - name: MilenaDiskFullWithinADay
    interval: 1m
    input_series:
      - {series: 'milena_log_directory_free_bytes{cluster="c", directory="/data", instance="a"}', values: '1000-1x800'}
      - {series: 'milena_log_directory_total_bytes{cluster="c", directory="/data", instance="a"}', values: '2000x800'}
      - {series: 'milena_log_directory_free_bytes{cluster="c", directory="/data", instance="roomy"}', values: '10000-1x800'}
      - {series: 'milena_log_directory_total_bytes{cluster="c", directory="/data", instance="roomy"}', values: '20000x800'}
    alert_rule_test:
      - {eval_time: 390m, alertname: MilenaDiskFullWithinADay}
      - eval_time: 430m
        alertname: MilenaDiskFullWithinADay
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, instance: a, directory: /data}
            exp_annotations: {summary: "/data of a will be full within a day"}
  - name: MilenaGroupStandsStill
    interval: 1m
    input_series:
      - {series: 'milena_group_lag{cluster="c", group="g", topic="t", partition="0"}', values: '0x20 0+10x30'}
      - {series: 'milena_group_committed_offset{cluster="c", group="g", topic="t", partition="0"}', values: '0+10x20 200x30'}
      - {series: 'milena_group_lag{cluster="c", group="reads", topic="t", partition="0"}', values: '0+10x50'}
      - {series: 'milena_group_committed_offset{cluster="c", group="reads", topic="t", partition="0"}', values: '0+10x50'}
    alert_rule_test:
      - {eval_time: 35m, alertname: MilenaGroupStandsStill}
      - eval_time: 45m
        alertname: MilenaGroupStandsStill
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, group: g, topic: t}
            exp_annotations: {summary: "Group g has stopped consuming t, and its lag is growing"}
  - name: MilenaGroupFallsBehind
    interval: 1m
    input_series:
      - {series: 'milena_group_lag{cluster="c", group="g", topic="t", partition="0"}', values: '0x10 7200x40'}
      - {series: 'milena_group_committed_offset{cluster="c", group="g", topic="t", partition="0"}', values: '0+60x50'}
      - {series: 'milena_group_lag{cluster="c", group="left", topic="t", partition="0"}', values: '7200x50'}
      - {series: 'milena_group_committed_offset{cluster="c", group="left", topic="t", partition="0"}', values: '100x50'}
    alert_rule_test:
      - {eval_time: 20m, alertname: MilenaGroupFallsBehind}
      - eval_time: 30m
        alertname: MilenaGroupFallsBehind
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, group: g, topic: t}
            exp_annotations: {summary: "Group g needs 2h 0m 0s to consume its backlog in t"}
  - name: MilenaProducersRefused
    interval: 1m
    input_series:
      - {series: 'milena_topic_failed_produce_requests_total{cluster="c", instance="a", topic="t"}', values: '0x10 0+6x30'}
      - {series: 'milena_topic_produce_requests_total{cluster="c", instance="a", topic="t"}', values: '0+60x40'}
    alert_rule_test:
      - {eval_time: 10m, alertname: MilenaProducersRefused}
      - eval_time: 25m
        alertname: MilenaProducersRefused
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c}
            exp_annotations: {summary: "c rejects 10% of all writes"}
  - name: MilenaProduceSlow
    interval: 1m
    input_series:
      - {series: 'milena_request_time_seconds_bucket{api="Produce", cluster="c", instance="a", le="0.5"}', values: '0+60x10 600x40'}
      - {series: 'milena_request_time_seconds_bucket{api="Produce", cluster="c", instance="a", le="1"}', values: '0+60x50'}
      - {series: 'milena_request_time_seconds_bucket{api="Produce", cluster="c", instance="a", le="+Inf"}', values: '0+60x50'}
    alert_rule_test:
      - {eval_time: 10m, alertname: MilenaProduceSlow}
      - eval_time: 35m
        alertname: MilenaProduceSlow
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c}
            exp_annotations: {summary: "One in a hundred writes to c takes longer than 995ms"}
  - name: MilenaOpenFiles
    interval: 1m
    input_series:
      - {series: 'process_open_fds{cluster="c", instance="a"}', values: '10x5 90x10'}
      - {series: 'process_max_fds{cluster="c", instance="a"}', values: '100x15'}
      - {series: 'milena_build_info{cluster="c", instance="a"}', values: '1x15'}
      - {series: 'process_open_fds{instance="another program"}', values: '90x15'}
      - {series: 'process_max_fds{instance="another program"}', values: '100x15'}
    alert_rule_test:
      - {eval_time: 10m, alertname: MilenaOpenFiles}
      - eval_time: 12m
        alertname: MilenaOpenFiles
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, instance: a}
            exp_annotations: {summary: "a uses 90% of its open file limit"}
  - name: MilenaCompactionStopped
    interval: 1m
    input_series:
      - {series: 'milena_uncleanable_partitions{cluster="c", instance="a"}', values: '0x5 2x10'}
    alert_rule_test:
      - {eval_time: 10m, alertname: MilenaCompactionStopped}
      - eval_time: 12m
        alertname: MilenaCompactionStopped
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, instance: a}
            exp_annotations: {summary: "a no longer compacts 2 partitions; see its log for the reason"}
  - name: MilenaTransactionHangs
    interval: 1m
    input_series:
      - {series: 'milena_late_transaction_partitions{cluster="c", instance="a"}', values: '0x5 2x10'}
    alert_rule_test:
      - {eval_time: 10m, alertname: MilenaTransactionHangs}
      - eval_time: 12m
        alertname: MilenaTransactionHangs
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, instance: a}
            exp_annotations:
              summary: "A hanging transaction blocks read_committed consumers in 2 partitions of a; run kafka-transactions find-hanging"
  - name: MilenaCertificateExpires
    interval: 1m
    input_series:
      - {series: 'milena_certificate_expiry_timestamp_seconds{cluster="c", instance="a", listener="SSL"}', values: '605400x20'}
      - {series: 'milena_certificate_expiry_timestamp_seconds{cluster="c", instance="b", listener="SSL"}', values: '9999999x20'}
    alert_rule_test:
      - {eval_time: 9m, alertname: MilenaCertificateExpires}
      - eval_time: 20m
        alertname: MilenaCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, instance: a, listener: SSL}
            exp_annotations: {summary: "The certificate of the listener SSL of a expires in 6d 23h 50m 0s"}
  - name: MilenaCertificateRefused
    interval: 1m
    input_series:
      - {series: 'milena_certificate_stale{cluster="c", instance="a", listener="SSL"}', values: '0x5 1x10'}
    alert_rule_test:
      - {eval_time: 10m, alertname: MilenaCertificateRefused}
      - eval_time: 12m
        alertname: MilenaCertificateRefused
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, instance: a, listener: SSL}
            exp_annotations:
              summary: "The new certificate of the listener SSL of a cannot be used; see its log for the reason"
  - name: MilenaMetadataBehind
    interval: 1m
    input_series:
      - {series: 'milena_metadata_offset{cluster="c", instance="a"}', values: '0+100x20'}
      - {series: 'milena_metadata_offset{cluster="c", instance="b"}', values: '0+100x5 500x15'}
    alert_rule_test:
      - {eval_time: 7m, alertname: MilenaMetadataBehind}
      - eval_time: 11m
        alertname: MilenaMetadataBehind
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, instance: b}
            exp_annotations: {summary: "b receives no metadata, while other brokers of c do"}
  - name: MilenaMirrorLagHigh
    interval: 1m
    input_series:
      - {series: 'milena_mirror_max_lag_records{cluster="c", instance="a", mirror="m"}', values: '90000x5 150000x20'}
      - {series: 'milena_mirror_max_lag_records{cluster="c", instance="b", mirror="m"}', values: '90000x5 90000x20'}
      - {series: 'milena_mirror_max_lag_records{cluster="c", instance="a", mirror="healthy"}', values: '90000x5 90000x20'}
    alert_rule_test:
      - {eval_time: 20m, alertname: MilenaMirrorLagHigh}
      - eval_time: 22m
        alertname: MilenaMirrorLagHigh
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, mirror: m}
            exp_annotations: {summary: "A partition of the mirror m in c is 150000 records behind its source"}
  - name: MilenaMirrorPartitionsFailed
    interval: 1m
    input_series:
      - {series: 'milena_mirror_failed_partitions{cluster="c", instance="a", mirror="m"}', values: '0x5 2x20'}
      - {series: 'milena_mirror_failed_partitions{cluster="c", instance="b", mirror="m"}', values: '0x5 2x20'}
      - {series: 'milena_mirror_failed_partitions{cluster="c", instance="a", mirror="healthy"}', values: '0x5 0x20'}
    alert_rule_test:
      - {eval_time: 6m, alertname: MilenaMirrorPartitionsFailed}
      - eval_time: 8m
        alertname: MilenaMirrorPartitionsFailed
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c, mirror: m}
            exp_annotations: {summary: "4 partitions of the mirror m in c have diverged from their source and are no longer copied"}
  - name: MilenaMirrorPartitionsRetrying
    interval: 1m
    input_series:
      - {series: 'milena_mirror_retrying_partitions{cluster="c", instance="a", mirror="m"}', values: '0x5 3x20'}
      - {series: 'milena_mirror_retrying_partitions{cluster="c", instance="b", mirror="m"}', values: '0x5 3x20'}
      - {series: 'milena_mirror_retrying_partitions{cluster="c", instance="a", mirror="healthy"}', values: '0x5 0x20'}
    alert_rule_test:
      - {eval_time: 10m, alertname: MilenaMirrorPartitionsRetrying}
      - eval_time: 12m
        alertname: MilenaMirrorPartitionsRetrying
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c, mirror: m}
            exp_annotations: {summary: "6 partitions of the mirror m in c have errors; run milena mirror describe"}
  - name: MilenaMirrorSyncFails
    interval: 1m
    input_series:
      - {series: 'milena_mirror_sync_failing{cluster="c", instance="a", mirror="m"}', values: '0x5 1x20'}
      - {series: 'milena_mirror_sync_failing{cluster="c", instance="b", mirror="m"}', values: '0x5 0x20'}
      - {series: 'milena_mirror_sync_failing{cluster="c", instance="a", mirror="healthy"}', values: '0x5 0x20'}
    alert_rule_test:
      - {eval_time: 10m, alertname: MilenaMirrorSyncFails}
      - eval_time: 12m
        alertname: MilenaMirrorSyncFails
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, mirror: m}
            exp_annotations: {summary: "The mirror m in c cannot copy topics, ACLs or group offsets; run milena mirror describe"}
  - name: MilenaMirrorTopicsSkipped
    interval: 1m
    input_series:
      - {series: 'milena_mirror_skipped_topics{cluster="c", instance="a", mirror="m"}', values: '0x5 2x20'}
      - {series: 'milena_mirror_skipped_topics{cluster="c", instance="a", mirror="healthy"}', values: '0x5 0x20'}
    alert_rule_test:
      - {eval_time: 10m, alertname: MilenaMirrorTopicsSkipped}
      - eval_time: 12m
        alertname: MilenaMirrorTopicsSkipped
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, mirror: m}
            exp_annotations: {summary: "2 source topics of the mirror m in c have no copy; run milena mirror describe"}
  - name: MilenaMirrorPromotedTopicsBehind
    interval: 1m
    input_series:
      - {series: 'milena_mirror_promoted_topics_behind{cluster="c", instance="a", mirror="m"}', values: '0x5 2x20'}
      - {series: 'milena_mirror_promoted_topics_behind{cluster="c", instance="a", mirror="healthy"}', values: '0x5 0x20'}
    alert_rule_test:
      - {eval_time: 6m, alertname: MilenaMirrorPromotedTopicsBehind}
      - eval_time: 8m
        alertname: MilenaMirrorPromotedTopicsBehind
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c, mirror: m}
            exp_annotations: {summary: "2 promoted topics of the mirror m in c lack records that their source has; run milena mirror describe"}
  - name: MilenaBackupBehind
    interval: 1m
    input_series:
      - {series: 'milena_backup_lag_seconds{cluster="c", instance="a"}', values: '1x5 90x20'}
      - {series: 'milena_backup_lag_seconds{cluster="c", instance="b"}', values: '1x25'}
      - {series: 'milena_backup_lag_seconds{cluster="healthy", instance="a"}', values: '60x25'}
    alert_rule_test:
      - {eval_time: 6m, alertname: MilenaBackupBehind}
      - eval_time: 8m
        alertname: MilenaBackupBehind
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c}
            exp_annotations: {summary: "The backup of c is 1m 30s behind; a restore would lose the newer records"}
  - name: MilenaObjectStorageFails
    interval: 1m
    input_series:
      - {series: 'milena_object_storage_errors_total{cluster="c", instance="a", operation="put"}', values: '0x5 0+100x40'}
      - {series: 'milena_object_storage_requests_total{cluster="c", instance="a", operation="put"}', values: '0+100x46'}
      - {series: 'milena_object_storage_errors_total{cluster="c", instance="b", operation="check"}', values: '0x5 0+1x40'}
      - {series: 'milena_object_storage_errors_total{cluster="c", instance="rare", operation="put"}', values: '0+1x46'}
      - {series: 'milena_object_storage_requests_total{cluster="c", instance="rare", operation="put"}', values: '0+100x46'}
      - {series: 'milena_object_storage_errors_total{cluster="c", instance="once", operation="check"}', values: '0x5 1x40'}
    alert_rule_test:
      - {eval_time: 21m, alertname: MilenaObjectStorageFails}
      - eval_time: 25m
        alertname: MilenaObjectStorageFails
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, instance: a, operation: put}
            exp_annotations: {summary: "The object storage operation put keeps failing on a in c; see its log for the cause"}
          - exp_labels: {severity: warning, cluster: c, instance: b, operation: check}
            exp_annotations: {summary: "The object storage operation check keeps failing on b in c; see its log for the cause"}
  - name: MilenaOperatorFails
    interval: 1m
    input_series:
      - {series: 'milena_operator_failures_total{namespace="n", pod="p", reason="r"}', values: '0x5 0+1x40'}
    alert_rule_test:
      - {eval_time: 18m, alertname: MilenaOperatorFails}
      - eval_time: 25m
        alertname: MilenaOperatorFails
        exp_alerts:
          - exp_labels: {severity: warning, namespace: n, pod: p}
            exp_annotations: {summary: "The operator n/p fails to reconcile a cluster or topic; see its log for the reason"}
  - name: MilenaBrokersMissing
    interval: 1m
    input_series:
      - {series: 'milena_operator_cluster_brokers{cluster_namespace="n", cluster_name="c"}', values: '3x30'}
      - {series: 'milena_operator_cluster_ready_brokers{cluster_namespace="n", cluster_name="c"}', values: '3x5 1x25'}
    alert_rule_test:
      - {eval_time: 20m, alertname: MilenaBrokersMissing}
      - eval_time: 22m
        alertname: MilenaBrokersMissing
        exp_alerts:
          - exp_labels: {severity: warning, cluster: n/c}
            exp_annotations: {summary: "2 brokers of n/c are missing or not ready"}
  - name: MilenaAllBrokersDown
    interval: 1m
    input_series:
      - {series: 'milena_operator_cluster_ready_brokers{cluster_namespace="n", cluster_name="c"}', values: '3x5 0x10'}
    alert_rule_test:
      - {eval_time: 8m, alertname: MilenaAllBrokersDown}
      - eval_time: 10m
        alertname: MilenaAllBrokersDown
        exp_alerts:
          - exp_labels: {severity: critical, cluster: n/c}
            exp_annotations: {summary: "No broker of n/c is ready or reachable"}
  - name: MilenaAllBrokersDown
    interval: 1m
    input_series:
      - {series: 'up{cluster="c", instance="a"}', values: '1x5 0x10'}
      - {series: 'up{cluster="c", instance="b"}', values: '0x15'}
      - {series: 'up{cluster="not-milena"}', values: '0x15'}
      - {series: 'milena_build_info{cluster="c", instance="a"}', values: '1x5 stale'}
    alert_rule_test:
      - {eval_time: 8m, alertname: MilenaAllBrokersDown}
      - eval_time: 10m
        alertname: MilenaAllBrokersDown
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c}
            exp_annotations: {summary: "No broker of c is ready or reachable"}
  - name: MilenaOperatorMissing
    interval: 1m
    input_series:
      - {series: 'milena_operator_leader{pod="a"}', values: '1x5 stale'}
    alert_rule_test:
      - {eval_time: 10m, alertname: MilenaOperatorMissing}
      - eval_time: 12m
        alertname: MilenaOperatorMissing
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "No operator is active: changes are not applied and certificates are not renewed"}
  - name: MilenaOperatorMissing
    interval: 1m
    input_series:
      - {series: 'milena_operator_leader{pod="a"}', values: '1x5 0x10'}
    alert_rule_test:
      - {eval_time: 10m, alertname: MilenaOperatorMissing}
      - eval_time: 12m
        alertname: MilenaOperatorMissing
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "No operator is active: changes are not applied and certificates are not renewed"}
  - name: MilenaOperatorMissing
    interval: 1m
    input_series:
      - {series: 'milena_build_info{cluster="without-operator"}', values: '1x20'}
      - {series: 'milena_build_info{cluster="n/c", pod="a"}', values: '_x6 1x10'}
    alert_rule_test:
      - {eval_time: 10m, alertname: MilenaOperatorMissing}
      - eval_time: 12m
        alertname: MilenaOperatorMissing
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "No operator is active: changes are not applied and certificates are not renewed"}
  - name: MilenaClusterNotReady
    interval: 1m
    input_series:
      - {series: 'milena_operator_cluster_condition{cluster_namespace="n", cluster_name="c", type="Ready", reason="Ready"}', values: '1x5 stale'}
      - {series: 'milena_operator_cluster_condition{cluster_namespace="n", cluster_name="c", type="Ready", reason="Rolling"}', values: '_x6 0x9 stale'}
      - {series: 'milena_operator_cluster_condition{cluster_namespace="n", cluster_name="c", type="Ready", reason="CatchingUp"}', values: '_x16 0x30'}
      - {series: 'milena_operator_cluster_condition{cluster_namespace="n", cluster_name="d", type="Ready", reason="ApprovalPending"}', values: '0x45'}
    alert_rule_test:
      - {eval_time: 35m, alertname: MilenaClusterNotReady}
      - eval_time: 37m
        alertname: MilenaClusterNotReady
        exp_alerts:
          - exp_labels: {severity: warning, cluster: n/c}
            exp_annotations: {summary: "n/c is not Ready; see its conditions for the reason"}
  - name: MilenaClusterDegraded
    interval: 1m
    input_series:
      - {series: 'milena_operator_cluster_condition{cluster_namespace="n", cluster_name="c", type="Degraded", reason="AsExpected"}', values: '0x5 stale'}
      - {series: 'milena_operator_cluster_condition{cluster_namespace="n", cluster_name="c", type="Degraded", reason="CaLost"}', values: '_x6 1x30'}
    alert_rule_test:
      - {eval_time: 20m, alertname: MilenaClusterDegraded}
      - eval_time: 22m
        alertname: MilenaClusterDegraded
        exp_alerts:
          - exp_labels: {severity: warning, cluster: n/c}
            exp_annotations: {summary: "n/c is Degraded; see its conditions for the reason"}
  - name: MilenaCertificateNotRenewed
    interval: 1m
    input_series:
      - {series: 'milena_operator_certificate_expiry_timestamp_seconds{cluster_namespace="n", cluster_name="c", secret="c-ca"}', values: '1209900x30'}
    alert_rule_test:
      - {eval_time: 20m, alertname: MilenaCertificateNotRenewed}
      - eval_time: 22m
        alertname: MilenaCertificateNotRenewed
        exp_alerts:
          - exp_labels: {severity: warning, cluster: n/c, secret: c-ca}
            exp_annotations: {summary: "The certificate in the Secret c-ca of n/c is not renewed and has less than 14 days left"}
  - name: MilenaOperatorWatchFails
    interval: 1m
    input_series:
      - {series: 'milena_operator_watch_failing{kind="Pod", watched_namespace="a"}', values: '0x5 1x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: MilenaOperatorWatchFails}
      - eval_time: 17m
        alertname: MilenaOperatorWatchFails
        exp_alerts:
          - exp_labels: {severity: warning, kind: Pod, watched_namespace: a}
            exp_annotations: {summary: "The operator cannot watch Pod objects; see its log for the reason"}
  - name: MilenaResourcesUnreadable
    interval: 1m
    input_series:
      - {series: 'milena_operator_unreadable_resources{kind="KafkaCluster", watched_namespace="a"}', values: '0x5 2x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: MilenaResourcesUnreadable}
      - eval_time: 17m
        alertname: MilenaResourcesUnreadable
        exp_alerts:
          - exp_labels: {severity: warning, kind: KafkaCluster, watched_namespace: a}
            exp_annotations: {summary: "The operator cannot read 2 KafkaCluster objects and does not manage them"}
  - name: MilenaResourcesNotReady
    interval: 1m
    input_series:
      - {series: 'milena_operator_resource_conditions{cluster="target", cluster_namespace="n", cluster_name="c", kind="KafkaUser", type="Ready", status="False", reason="SecretFailed"}', values: '_x6 2x40'}
      - {series: 'milena_operator_resource_conditions{cluster_namespace="n", cluster_name="c", kind="KafkaUser", type="Ready", status="True", reason="Ready"}', values: '5x45'}
      - {series: 'milena_operator_resource_conditions{cluster_namespace="n", cluster_name="c", kind="KafkaTopic", type="Ready", status="False", reason="MovingReplicas"}', values: '1x45'}
    alert_rule_test:
      - {eval_time: 35m, alertname: MilenaResourcesNotReady}
      - eval_time: 37m
        alertname: MilenaResourcesNotReady
        exp_alerts:
          - exp_labels: {severity: warning, cluster: n/c, kind: KafkaUser}
            exp_annotations: {summary: "2 KafkaUser objects of n/c are not Ready; see their conditions for the reason"}
