{{- /* Optional objects for the Prometheus operator and for Grafana's dashboard sidecar. */}}
{{- $name := include "milena.fullname" . }}
{{- with .Values.monitoring }}
{{- if .podMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}-brokers
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "milena.labels" $ | nindent 4 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  namespaceSelector:
    {{- if $.Values.watchNamespaces }}
    matchNames:
      {{- toYaml $.Values.watchNamespaces | nindent 6 }}
    {{- else }}
    any: true
    {{- end }}
  selector:
    matchExpressions:
      - key: kafka.milena.dev/cluster
        operator: Exists
  podMetricsEndpoints:
    {{- $paths := list "/metrics" }}
    {{- if .podMonitor.kafkaExporter }}{{ $paths = append $paths "/metrics/kafka-exporter" }}{{ end }}
    {{- range $paths }}
    - port: http
      path: {{ . }}
      interval: {{ $.Values.monitoring.podMonitor.interval }}
      relabelings:
        - sourceLabels: [__meta_kubernetes_namespace, __meta_kubernetes_pod_label_kafka_milena_dev_cluster]
          separator: /
          targetLabel: cluster
        - sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
        {{- if ($.Values.monitoring.strimziMetrics).enabled }}
        {{- $cluster := "__meta_kubernetes_pod_label_kafka_milena_dev_cluster" }}
        {{- $component := ternary "kafka" "kafka-exporter" (eq . "/metrics") }}
        {{- /* The first label distinguishes Milena's series from Strimzi's. The others are those of Strimzi's PodMonitor. */}}
        - {sourceLabels: [{{ $cluster }}], targetLabel: kafka_milena_dev_cluster}
        - {sourceLabels: [{{ $cluster }}], targetLabel: strimzi_io_cluster}
        - {sourceLabels: [{{ $cluster }}], targetLabel: strimzi_io_name, replacement: $1-{{ $component }}}
        - {targetLabel: strimzi_io_kind, replacement: Kafka}
        - {targetLabel: strimzi_io_component_type, replacement: {{ $component }}}
        - {sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component], targetLabel: strimzi_io_pool_name}
        - {sourceLabels: [__meta_kubernetes_pod_name], targetLabel: strimzi_io_pod_name}
        - {sourceLabels: [__meta_kubernetes_pod_name], targetLabel: kubernetes_pod_name}
        - {sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: node_name}
        - {sourceLabels: [__meta_kubernetes_pod_host_ip], targetLabel: node_ip}
        {{- end }}
    {{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}-operator
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "milena.labels" $ | nindent 4 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "milena.selectorLabels" $ | nindent 6 }}
      app.kubernetes.io/component: operator
  podMetricsEndpoints:
    - port: http
      path: /metrics
      interval: {{ .podMonitor.interval }}
{{- end }}
{{- if .alerts.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "milena.labels" $ | nindent 4 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- $alerts := $.Files.Get "files/alerts.yaml" | fromYaml }}
  {{- /* This chart installs an operator, so the alert needs no evidence that one should exist. */}}
  {{- range (first $alerts.groups).rules }}
  {{- if eq .alert "MilenaOperatorMissing" }}{{ $_ := set . "expr" (splitList "\n" .expr | first) }}{{ end }}
  {{- end }}
  {{- toYaml $alerts | nindent 2 }}
{{- end }}
{{- if .dashboards.enabled }}
{{- range $path, $bytes := $.Files.Glob "files/dashboards/*.json" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-{{ base $path | trimSuffix ".json" | trimPrefix "milena-" }}-dashboard
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "milena.labels" $ | nindent 4 }}
    {{- toYaml $.Values.monitoring.dashboards.labels | nindent 4 }}
data:
  {{ base $path }}: |-
    {{- $bytes | toString | trim | nindent 4 }}
{{- end }}
{{- end }}
{{- end }}
