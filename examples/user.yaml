# A user of the cluster `demo`. The Secret `alice` holds the credentials for its clients.
apiVersion: kafka.milena.dev/v1alpha1
kind: KafkaUser
metadata:
  name: alice
spec:
  clusterRef:
    name: demo
  authentication:
    type: scram-sha-512     # or tls: a certificate in place of a password
  authorization:
    type: simple
    acls:
      - resource: {type: topic, name: hello-world}
        operations: [Read, Write, Describe]
      - resource: {type: group, name: hello-, patternType: prefix}
        operations: [Read]
  quotas:
    producerByteRate: 1048576
