# A cluster with TLS, passwords and ACLs, as `kubectl get -o yaml` prints it.
apiVersion: v1
kind: List
items:
  - apiVersion: kafka.strimzi.io/v1beta2
    kind: Kafka
    metadata:
      name: shop
      resourceVersion: "17"
      annotations: {strimzi.io/kraft: enabled, strimzi.io/node-pools: enabled, argocd.argoproj.io/tracking-id: shop}
      labels: {reviewed: "yes"}
    spec:
      kafka:
        authorization: {type: simple, superUsers: [admin]}
        listeners:
          - name: tls
            port: 9092
            type: internal
            tls: true
            authentication: {type: scram-sha-512}
            networkPolicyPeers: [{podSelector: {}}]
            configuration: {maxConnections: 500}
      entityOperator: {topicOperator: {}, userOperator: {secretPrefix: kafka-}}
    status: {clusterId: 0123456789abcdefghijkA}
  - apiVersion: kafka.strimzi.io/v1beta2
    kind: KafkaNodePool
    metadata: {name: mixed, labels: {strimzi.io/cluster: shop}}
    spec: {replicas: 1, roles: [broker, controller], storage: {type: persistent-claim, size: 1Gi}}
  - apiVersion: kafka.strimzi.io/v1beta2
    kind: KafkaTopic
    metadata: {name: orders, labels: {strimzi.io/cluster: shop}, finalizers: [strimzi.io/topic-operator]}
    spec: {partitions: 1, replicas: 1}
  - apiVersion: kafka.strimzi.io/v1beta2
    kind: KafkaUser
    metadata: {name: alice, labels: {strimzi.io/cluster: shop}}
    spec:
      authentication: {type: scram-sha-512}
      authorization:
        type: simple
        acls:
          - {resource: {type: topic, name: orders}, operation: Read}
          - {resource: {type: topic, name: ord, patternType: prefix}, operations: [Write]}
  - apiVersion: v1
    kind: Secret
    metadata: {name: kafka-alice}
    data: {password: aHVzaA==}
