# A cluster with tiered storage and a continuous backup. If its volumes are gone, applying this file again restores it.
# Create the bucket and the Secret first:
#   kubectl create secret generic bucket-keys --from-literal=AWS_ACCESS_KEY_ID=... --from-literal=AWS_SECRET_ACCESS_KEY=...
apiVersion: kafka.milena.dev/v1alpha1
kind: KafkaCluster
metadata:
  name: backed-up
spec:
  brokers: 3
  storage:
    size: 10Gi
  objectStorage:
    url: s3://my-bucket/backed-up
    endpoint: https://s3.example.com   # omit for Amazon S3
    region: eu-central-1
    credentialsSecret: bucket-keys
    backup:
      retention: 48h
