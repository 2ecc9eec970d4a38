# A cluster that requires client certificates and enforces ACLs. See docs/operations/tls-and-authentication.md.
apiVersion: kafka.milena.dev/v1alpha1
kind: KafkaCluster
metadata:
  name: closed
spec:
  brokers: 3
  storage:
    size: 1Gi
  listeners:
    - {name: tls, port: 9093, tls: true, authentication: {type: tls}}
  authorization: {type: simple}
