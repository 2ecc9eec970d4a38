# A cluster whose number of brokers belongs to a HorizontalPodAutoscaler. The spec has no `brokers`, so applying it again changes
# nothing. The autoscaler needs Kubernetes' metrics server.
apiVersion: kafka.milena.dev/v1alpha1
kind: KafkaCluster
metadata:
  name: demo
spec:
  storage:
    size: 10Gi
  resources:
    requests:
      cpu: "1"
      memory: 1Gi
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: demo
spec:
  scaleTargetRef:
    apiVersion: kafka.milena.dev/v1alpha1
    kind: KafkaCluster
    name: demo
  minReplicas: 3
  maxReplicas: 9
  metrics:
    - type: Resource
      resource:
        name: cpu
        target:
          type: Utilization
          averageUtilization: 60
  # Moves use processor time too, so each step waits for those of the last one.
  behavior:
    scaleUp:
      stabilizationWindowSeconds: 300
      policies:
        - {type: Pods, value: 3, periodSeconds: 900}
    scaleDown:
      stabilizationWindowSeconds: 3600
      policies:
        - {type: Pods, value: 1, periodSeconds: 1800}
