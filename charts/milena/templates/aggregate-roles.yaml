{{- /* Optional ClusterRoles that Kubernetes adds to its roles view, edit and admin. Only the operator may write a status. */}}
{{- if .Values.rbac.createAggregateRoles }}
{{- $name := printf "%s-%s" .Release.Namespace (include "milena.fullname" .) }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}-view
  labels:
    {{- include "milena.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - apiGroups: [kafka.milena.dev]
    resources: [kafkaclusters, kafkatopics, kafkausers, kafkamirrors]
    verbs: [get, list, watch]
  - apiGroups: [kafka.milena.dev]
    resources: [kafkaclusters/scale, kafkaclusters/status, kafkatopics/status, kafkausers/status, kafkamirrors/status]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}-edit
  labels:
    {{- include "milena.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [kafka.milena.dev]
    resources: [kafkaclusters, kafkatopics, kafkausers, kafkamirrors]
    verbs: [get, list, watch, create, update, patch, delete, deletecollection]
  - apiGroups: [kafka.milena.dev]
    resources: [kafkaclusters/scale]
    verbs: [get, update, patch]
{{- end }}
