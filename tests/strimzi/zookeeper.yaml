# A cluster of an old Strimzi version.
apiVersion: kafka.strimzi.io/v1beta2
kind: Kafka
metadata: {name: shop}
spec:
  kafka:
    version: 3.4.0
    replicas: 1
    listeners:
      - {name: plain, port: 9092, type: internal, tls: false}
    config:
      inter.broker.protocol.version: "3.4"
      log.retention.ms: 6.048e+08
      num.partitions: 2
    jvmOptions: {-Xmx: 1g}
    storage: &storage {type: ephemeral}
  zookeeper:
    replicas: 1
    storage: *storage
  entityOperator: {topicOperator: {}}
---
apiVersion: kafka.strimzi.io/v1beta2
kind: KafkaTopic
metadata: {name: orders, labels: {strimzi.io/cluster: shop}}
spec:
  config: {cleanup.policy: [delete], message.format.version: "2.8"}
---
apiVersion: kafka.strimzi.io/v1beta2
kind: KafkaTopic
metadata: {name: consumer-offsets---84e7, labels: {strimzi.io/cluster: shop}}
spec: {topicName: __consumer_offsets, partitions: 50, replicas: 1}
