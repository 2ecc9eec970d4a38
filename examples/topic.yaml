# A topic of the cluster `demo`. Its partitions may grow, never shrink.
apiVersion: kafka.milena.dev/v1alpha1
kind: KafkaTopic
metadata:
  name: hello-world
spec:
  clusterRef:
    name: demo
  partitions: 3
  replicationFactor: 1      # default: the smaller of 3 and the number of brokers
  config:
    retention.ms: "604800000"
  deletionPolicy: Delete    # a day after this resource; Retain keeps the topic
