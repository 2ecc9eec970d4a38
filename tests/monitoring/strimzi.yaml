# The rules that a Strimzi user's Prometheus already has. strimzi.rs loads them beside the chart's recording rules.
groups:
  - name: alerts
    interval: 250ms
    # The conditions of Strimzi's five example alerts on broker metrics, without their delay.
    rules:
      - alert: NoController
        expr: sum by (namespace, strimzi_io_name) (kafka_controller_kafkacontroller_activecontrollercount) != 1
      - alert: OfflinePartitions
        expr: sum by (namespace, pod) (kafka_controller_kafkacontroller_offlinepartitionscount) > 0
      - alert: OfflineDirectory
        expr: kafka_log_logmanager_offlinelogdirectorycount > 0
      - alert: UnderReplicated
        expr: kafka_server_replicamanager_underreplicatedpartitions > 0
      - alert: BelowMinIsr
        expr: kafka_server_replicamanager_underminisrpartitioncount > 0
  - name: strimzi
    interval: 250ms
    # Simulates a healthy Strimzi cluster that has the same namespace and name as a Milena cluster.
    rules:
      - record: kafka_controller_kafkacontroller_activecontrollercount
        expr: vector(1)
        labels: {namespace: shared, strimzi_io_cluster: shared, strimzi_io_name: shared-kafka}
      - record: kafka_topic_partition_replicas
        expr: vector(100)
        labels: {namespace: shared, strimzi_io_cluster: shared, strimzi_io_name: shared-kafka-exporter}
