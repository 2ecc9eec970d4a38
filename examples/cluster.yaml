# The smallest cluster. All other fields have defaults. List it with `kubectl get milena`.
apiVersion: kafka.milena.dev/v1alpha1
kind: KafkaCluster
metadata:
  name: demo
spec:
  brokers: 1
  storage:
    size: 1Gi
