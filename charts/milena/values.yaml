# Every value is described in values.schema.json, which helm checks on install, upgrade and lint.

image:
  repository: localhost/milena-operator
  tag: dev
  pullPolicy: IfNotPresent

# The broker image for clusters that do not specify one.
brokerImage: localhost/milena-broker:dev

# Clusters without their own imagePullSecrets use these names too. Create the Secrets in each cluster's namespace.
imagePullSecrets: []

nameOverride: ""
fullnameOverride: ""

# Replicas use a Lease for leader election, so only one is active at a time.
replicas: 1

# The namespaces to watch. Empty means all, with a ClusterRole. Otherwise each namespace gets a Role.
watchNamespaces: []

log:
  filter: info
  format: json

crds:
  # The chart installs and upgrades the CRDs. They are kept when it is uninstalled.
  install: true

rbac:
  create: true
  # Lets the Kubernetes role view read Milena's resources, and the roles edit and admin change them.
  createAggregateRoles: false

serviceAccount:
  create: true
  name: ""
  annotations: {}

# Security context of the operator's pod. On OpenShift, which assigns the user and group, set both to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  seccompProfile:
    type: RuntimeDefault

# Makes `helm uninstall` fail while topics exist that only the operator can delete, and otherwise removes the operator's finalizers.
uninstallGuard:
  enabled: true
  resources:
    requests:
      cpu: 10m
      memory: 16Mi
    limits:
      memory: 64Mi

# Makes `helm upgrade` fail if it would close ports of an existing cluster. It uses the resources of uninstallGuard.
upgradeCheck:
  enabled: true

metrics:
  service:
    enabled: true
    port: 8080
    annotations: {}

# For clusters with the Prometheus operator, and with Grafana's sidecar for dashboards.
monitoring:
  # Labels of the PodMonitors and the PrometheusRules, for a Prometheus that selects them by label.
  labels: {}
  podMonitor:
    enabled: false
    interval: 30s
    # Also scrape metrics under the names of kafka_exporter, for existing dashboards and alerts.
    kafkaExporter: false
  alerts:
    enabled: false
  # Records metrics under the names and labels that they have with Strimzi's JMX exporter. Needs podMonitor.enabled.
  strimziMetrics:
    enabled: false
  dashboards:
    enabled: false
    labels:
      grafana_dashboard: "1"

podDisruptionBudget:
  enabled: false

resources:
  requests:
    cpu: 20m
    memory: 32Mi
  limits:
    memory: 256Mi

podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
topologySpreadConstraints: []
priorityClassName: ""
extraEnv: []
