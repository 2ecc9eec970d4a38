{{- /* The complete list of the operator's permissions in the watched namespaces. */}}
{{- define "milena.rules" -}}
- apiGroups: [kafka.milena.dev]
  resources: [kafkaclusters, kafkatopics, kafkausers, kafkamirrors]
  verbs: [get, list, watch]
- apiGroups: [kafka.milena.dev]
  resources: [kafkatopics, kafkausers, kafkamirrors]   # to set their finalizers
  verbs: [patch]
- apiGroups: [kafka.milena.dev]
  resources: [kafkaclusters/status, kafkatopics/status, kafkausers/status, kafkamirrors/status]
  verbs: [patch]
- apiGroups: [kafka.milena.dev]
  resources: [kafkaclusters/scale]   # to fill in a missing spec.brokers
  verbs: [patch]
- apiGroups: [kafka.milena.dev]
  resources: [kafkaclusters/finalizers]   # to set blockOwnerDeletion, if admission checks it
  verbs: [update]
# The objects of a cluster. Kubernetes deletes them with their owner.
- apiGroups: [apps]
  resources: [statefulsets]   # delete: to remove unused controllers, and to change the storage class
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [""]
  resources: [configmaps]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [""]
  resources: [serviceaccounts]   # delete: OpenShift requires it for a change of the owner
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [""]
  resources: [services]   # delete: for removed listeners and brokers
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [networking.k8s.io]
  resources: [networkpolicies]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [""]
  resources: [secrets]   # for clusters and users; get: also Secrets that clusters, users and mirrors refer to
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [cert-manager.io]
  resources: [certificates]   # for listeners with an issuerRef
  verbs: [get, list, create, patch, delete]
- apiGroups: [gateway.networking.k8s.io]
  resources: [tlsroutes, httproutes]   # for listeners and consoles with a gateway
  verbs: [get, list, create, patch, delete]
- apiGroups: [""]
  resources: [persistentvolumeclaims]   # patch: to expand; delete: for removed nodes and storage class changes
  verbs: [get, list, watch, create, patch, delete]   # get, create: to test that a new storage class can bind a volume
- apiGroups: [""]
  resources: [pods]   # to label them with their zone, if Kubernetes does not
  verbs: [list, watch, create, patch, delete]   # create, delete: to test that a new storage class can bind a volume
- apiGroups: [""]
  resources: [pods/status]   # to remove a fenced broker from its Services
  verbs: [patch]
- apiGroups: [""]
  resources: [pods/eviction]
  verbs: [create]
- apiGroups: [events.k8s.io]
  resources: [events]   # list: to find out why Kubernetes does not create a pod
  verbs: [list, create, patch]
{{- end }}
{{- if .Values.rbac.create }}
{{- $name := include "milena.operatorName" . }}
{{- $context := . }}
{{- if not .Values.watchNamespaces }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ .Release.Namespace }}-{{ $name }}
  labels:
    {{- include "milena.labels" . | nindent 4 }}
rules:
  {{- include "milena.rules" . | nindent 2 }}
  - apiGroups: [""]
    resources: [persistentvolumes]   # to reserve a volume of a new storage class for its broker
    verbs: [get, patch]
  - apiGroups: [""]
    resources: [nodes]   # for their addresses and zones; list: to find out that a volume's node is gone
    verbs: [get, list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ .Release.Namespace }}-{{ $name }}
  labels:
    {{- include "milena.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ .Release.Namespace }}-{{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ include "milena.serviceAccountName" . }}
    namespace: {{ .Release.Namespace }}
{{- end }}
{{- if .Values.watchNamespaces }}
# Deleting a namespace deletes its Role, possibly before the finalizers of its resources are removed. The permission to
# remove them is therefore cluster-wide.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ .Release.Namespace }}-{{ $name }}-finalizers
  labels:
    {{- include "milena.labels" . | nindent 4 }}
rules:
  - apiGroups: [kafka.milena.dev]
    resources: [kafkatopics, kafkausers, kafkamirrors]
    verbs: [list, watch, patch]
  - apiGroups: [kafka.milena.dev]
    resources: [kafkaclusters]   # to confirm that their cluster is deleted
    verbs: [list, watch]
  - apiGroups: [""]
    resources: [nodes]   # for their addresses and zones; list: to find out that a volume's node is gone
    verbs: [get, list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ .Release.Namespace }}-{{ $name }}-finalizers
  labels:
    {{- include "milena.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ .Release.Namespace }}-{{ $name }}-finalizers
subjects:
  - kind: ServiceAccount
    name: {{ include "milena.serviceAccountName" . }}
    namespace: {{ .Release.Namespace }}
{{- end }}
{{- range .Values.watchNamespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $context.Release.Namespace }}-{{ $name }}
  namespace: {{ . }}
  labels:
    {{- include "milena.labels" $context | nindent 4 }}
rules:
  {{- include "milena.rules" $context | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $context.Release.Namespace }}-{{ $name }}
  namespace: {{ . }}
  labels:
    {{- include "milena.labels" $context | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $context.Release.Namespace }}-{{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ include "milena.serviceAccountName" $context }}
    namespace: {{ $context.Release.Namespace }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-lease
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "milena.labels" . | nindent 4 }}
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [events.k8s.io]
    resources: [events]   # to report watches that fail
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [{{ $name }}]
    verbs: [get, update]
  - apiGroups: [apps]
    resources: [deployments]   # to check whether the operator is deleted or scaled to zero
    resourceNames: [{{ $name }}]
    verbs: [get]
  - apiGroups: [apps]
    resources: [deployments/scale]   # to stop the operator before an uninstall
    resourceNames: [{{ $name }}]
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-lease
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "milena.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}-lease
subjects:
  - kind: ServiceAccount
    name: {{ include "milena.serviceAccountName" . }}
    namespace: {{ .Release.Namespace }}
{{- end }}
