# Copies the topics of another Kafka cluster into the cluster `demo`. See docs/operations/mirrors.md.
apiVersion: kafka.milena.dev/v1alpha1
kind: KafkaMirror
metadata:
  name: old
spec:
  clusterRef:
    name: demo
  source:
    bootstrapServers: kafka.example.com:9093
    secretName: old-login   # with username, password and ca.crt
  topics: 'orders|payments\..*'
  rate: 50Mi
  state: Following          # Promoted or FailedOver makes the topics writable
