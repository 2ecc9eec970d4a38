{{- /*
A pre-delete hook. It fails the uninstall if topics with deletionPolicy Delete exist, and lists them. Otherwise it stops the
operator and removes its finalizers while the permissions for that still exist.
*/}}
{{- if .Values.uninstallGuard.enabled }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "milena.fullname" . }}-uninstall-guard
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "milena.selectorLabels" . | nindent 4 }}
    app.kubernetes.io/component: uninstall-guard
  annotations:
    helm.sh/hook: pre-delete
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 240
  template:
    metadata:
      labels:
        {{- include "milena.selectorLabels" . | nindent 8 }}
        app.kubernetes.io/component: uninstall-guard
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
        - name: uninstall-guard
          image: {{ include "milena.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/usr/bin/milena-operator]
          args: [prepare-uninstall]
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
