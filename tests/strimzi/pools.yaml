# A cluster with node pools, whose pods have the names that Milena would choose.
apiVersion: kafka.strimzi.io/v1
kind: KafkaNodePool
metadata: {name: broker, labels: {strimzi.io/cluster: shop}}
spec:
  replicas: 3
  roles: [controller, broker]
  storage:
    type: jbod
    volumes:
      - {id: 0, type: persistent-claim, size: 1Gi, kraftMetadata: shared, deleteClaim: true}
      - {id: 1, type: persistent-claim, size: 500Mi, deleteClaim: true}
  template:
    pod:
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 10
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector: {matchLabels: {strimzi.io/name: shop-kafka}}
status: {nodeIds: [3, 4, 5]}
---
apiVersion: kafka.strimzi.io/v1
kind: Kafka
metadata: {name: shop}
spec:
  kafka:
    rack: {topologyKey: topology.kubernetes.io/zone}
    listeners:
      - {name: plain, port: 9092, type: internal, tls: false}
      - name: outer
        port: 9094
        type: nodeport
        tls: true
        configuration:
          brokers:
            - {broker: 4, advertisedHost: four.example.org, advertisedPort: 19094}
      - name: edge
        port: 9095
        type: ingress
        tls: true
        configuration: {class: nginx, hostTemplate: "b{nodeId}.example.org", bootstrap: {host: shop.example.org}}
    config: {default.replication.factor: 3, min.insync.replicas: 2}
  cruiseControl: {}
  entityOperator: {topicOperator: {}}
---
apiVersion: kafka.strimzi.io/v1
kind: KafkaTopic
metadata: {name: orders, labels: {strimzi.io/cluster: shop}}
spec: {partitions: 3, replicas: 3}
