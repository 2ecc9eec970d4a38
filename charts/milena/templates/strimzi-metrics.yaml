{{- /* Optional recording rules for dashboards and alerts that were written for Strimzi. The PodMonitor adds the target labels. */}}
{{- define "milena.apiAsRequest" -}}
sum without (api) (label_replace({{ . }}, "request", "$1", "api", "(.+)"))
{{- end }}
{{- /* The parentheses allow the key to be absent, as after `helm upgrade --reuse-values` from an older chart. */}}
{{- if (.Values.monitoring.strimziMetrics).enabled }}
{{- if not .Values.monitoring.podMonitor.enabled }}
{{- fail "monitoring.strimziMetrics.enabled needs monitoring.podMonitor.enabled, because the PodMonitor adds Strimzi's labels" }}
{{- end }}
{{- $metrics := .Files.Get "files/strimzi-metrics.yaml" | fromYaml }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "milena.fullname" . }}-strimzi-metrics
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "milena.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  groups:
    - name: milena-strimzi-metrics
      {{- /* With a shorter interval than that of the scrapes, irate() would see repeated samples and return 0. */}}
      interval: {{ .Values.monitoring.podMonitor.interval }}
      rules:
        {{- /*
        Strimzi's alert expects one active controller for each strimzi_io_name, in older releases across all namespaces. Milena
        uses another name while a Strimzi cluster has the same one. Otherwise the alert would fire for two healthy clusters, and
        resolve when one of them fails.
        */}}
        {{- $milena := `milena_active_controller{kafka_milena_dev_cluster!=""}` }}
        {{- $strimzi := `kafka_controller_kafkacontroller_activecontrollercount{kafka_milena_dev_cluster=""}` }}
        - record: kafka_controller_kafkacontroller_activecontrollercount
          expr: >-
            ({{ $milena }} unless on (strimzi_io_name) {{ $strimzi }})
            or ignoring (strimzi_io_name)
            label_replace({{ $milena }}, "strimzi_io_name", "$1-milena", "strimzi_io_cluster", "(.+)")
        {{- range $name, $source := $metrics.node }}
        - record: {{ $name }}
          expr: {{ $source }}
        {{- end }}
        {{- range $name, $source := $metrics.broker }}
        - record: {{ $name }}
          expr: ({{ $source }}) and on (cluster, instance) milena_broker_state > 0
        {{- end }}
        {{- range $name, $source := $metrics.cluster }}
        - record: {{ $name }}
          expr: (({{ $source }}) and milena_active_controller == 1) or on (cluster) topk by (cluster) (1, {{ $source }})
        {{- end }}
        {{- /*
        The broker's total is its previous value plus the growth of each topic since the previous evaluation. A plain sum would
        decrease when a topic is deleted, and rate() would take that for a counter reset and show a large peak.
        last_over_time() finds the previous values after a failed scrape too.
        */}}
        {{- range $name, $source := $metrics.topic }}
        - record: {{ $name }}
          expr: >-
            {{ $source }} or sum without (topic) (
            ({{ $source }} - last_over_time({{ $name }}[5m]) >= 0) or {{ $source }}
            or (last_over_time({{ $name }}{topic=""}[5m]) and milena_broker_state))
        {{- end }}
        {{- range $name, $source := $metrics.request }}
        - record: {{ $name }}
          expr: {{ include "milena.apiAsRequest" $source }}
        {{- end }}
        {{- range $name, $source := $metrics.histogram }}
        {{- /* Since version 1.0, the JMX exporter appends _total to the name of every counter. */}}
        {{- range list "count" "count_total" }}
        - record: {{ $name }}_{{ . }}
          expr: {{ include "milena.apiAsRequest" (print $source "_count") }}
        {{- end }}
        {{- $scale := ternary "1000 * " "" (hasSuffix "_seconds" $source) }}
        {{- /* The comparison drops the NaN of a histogram without recent values. */}}
        {{- range list "0.50" "0.75" "0.95" "0.98" "0.99" "0.999" }}
        - record: {{ $name }}
          expr: {{ include "milena.apiAsRequest" (printf "%shistogram_quantile(%s, rate(%s_bucket[5m])) >= 0" $scale . $source) }}
          labels: {quantile: {{ quote . }}}
        {{- end }}
        {{- end }}
        {{- range $name, $source := $metrics.exporter }}
        - record: {{ $name }}
          expr: label_replace({{ $source }}, "strimzi_io_name", "$1-kafka", "strimzi_io_cluster", "(.+)")
          labels: {strimzi_io_component_type: kafka}
        {{- end }}
{{- end }}
