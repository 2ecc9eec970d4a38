{{- /*
The pre-delete hook fails the uninstall if topics with deletionPolicy Delete exist, and lists them. Otherwise it stops the
operator and removes its finalizers while the permissions for that still exist.

The pre-upgrade hook fails the upgrade if a cluster can lose clients. It needs IsUpgrade, because Argo CD would also run it before
the first sync, without a ServiceAccount. It runs unless it is disabled, because --reuse-values omits new values.
*/}}
{{- $hooks := list }}
{{- if .Values.uninstallGuard.enabled }}
{{- $hooks = append $hooks (dict "name" "uninstall-guard" "event" "pre-delete" "command" "prepare-uninstall") }}
{{- end }}
{{- if and .Release.IsUpgrade (ne (toString (.Values.upgradeCheck).enabled) "false") }}
{{- $hooks = append $hooks (dict "name" "upgrade-check" "event" "pre-upgrade" "command" "upgrade-check") }}
{{- end }}
{{- range $hook := $hooks }}
{{- with $ }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "milena.fullname" . }}-{{ $hook.name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "milena.selectorLabels" . | nindent 4 }}
    app.kubernetes.io/component: {{ $hook.name }}
  annotations:
    helm.sh/hook: {{ $hook.event }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 240
  template:
    metadata:
      labels:
        {{- include "milena.selectorLabels" . | nindent 8 }}
        app.kubernetes.io/component: {{ $hook.name }}
    spec:
      restartPolicy: Never
      serviceAccountName: {{ include "milena.serviceAccountName" . }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext:
        {{- include "milena.podSecurityContext" . | nindent 8 }}
      containers:
        - name: {{ $hook.name }}
          image: {{ include "milena.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/usr/bin/milena-operator]
          args: [{{ $hook.command }}]
          env:
            - name: MILENA_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: MILENA_LEASE
              value: {{ include "milena.operatorName" . }}
            - name: MILENA_DEPLOYMENT
              value: {{ include "milena.operatorName" . }}
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: MILENA_WATCH_NAMESPACES
              value: {{ join "," .Values.watchNamespaces | quote }}
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            {{- toYaml .Values.uninstallGuard.resources | nindent 12 }}
          securityContext:
            {{- include "milena.securityContext" . | nindent 12 }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
{{- end }}
