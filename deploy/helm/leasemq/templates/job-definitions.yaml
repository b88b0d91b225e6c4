{{- if and .Values.cluster.enabled .Values.auth.applyOnUpgrade }}
{{- $name := include "leasemq.name" . }}
{{- $scheme := ternary "http" "https" (empty .Values.tls.secretName) }}
{{- $port := (include "leasemq.clientPorts" . | fromYaml).admin | int }}
# Files only seed a new cluster. This job applies later changes to users, keys, permissions, quotas and policies.
# It also runs after an installation, because existing volumes hold the definitions of an earlier one.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name | trunc 45 | trimSuffix "-" }}-definitions
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "leasemq.labels" . | nindent 4 }}
  annotations:
    # Argo CD runs this hook after every sync. A failed job stays, so that its log can be read.
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  # Without "helm --wait", the brokers may still be starting, so the job retries for about five minutes.
  backoffLimit: 5
  activeDeadlineSeconds: 900
  # Exit code 6 means that the change needs an operator's confirmation.
  podFailurePolicy:
    rules:
      - action: FailJob
        onExitCodes: { containerName: apply, operator: In, values: [6] }
  template:
    metadata:
      # These labels differ from the brokers', so that the Services and the disruption budgets do not select this pod.
      labels:
        {{- $labels := dict "app.kubernetes.io/name" (print (include "leasemq.appName" .) "-definitions") "app.kubernetes.io/instance" .Release.Name }}
        {{- merge $labels .Values.podLabels | toYaml | nindent 8 }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      restartPolicy: Never
      serviceAccountName: {{ include "leasemq.serviceAccountName" . }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {{ toJson .Values.podSecurityContext }}
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      # An init container may write files that the configuration names.
      initContainers: {{ toJson .Values.initContainers }}
      containers:
        - name: apply
          image: {{ include "leasemq.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [definitions, apply, --if-safe]
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            {{- include "leasemq.env" (set (pick . "Values" "Release" "Chart") "shard" 0) | nindent 12 }}
            - { name: BROKER_ADMIN, value: "{{ $scheme }}://{{ $name }}-admin.{{ .Release.Namespace }}.svc:{{ $port }}" }
            - { name: BROKER_ADMIN_TOKEN_FILE, value: /run/secrets/leasemq/admin-token }
            {{- if .Values.tls.secretName }}
            - { name: SSL_CERT_DIR, value: /run/secrets/tls }
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          # The job must fit next to the brokers, so it has their limits but not their requests.
          resources:
            requests: { cpu: 50m, memory: 64Mi }
            limits: {{ dig "limits" dict (.Values.resources | default dict) | toJson }}
          securityContext: {{ toJson .Values.securityContext }}
          volumeMounts:
            {{- include "leasemq.volumeMounts" . | nindent 12 }}
      volumes:
        - { name: data, emptyDir: {} }
        {{- include "leasemq.volumes" . | nindent 8 }}
{{- end }}
