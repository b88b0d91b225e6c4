{{- if not .Values.auth.existingSecret }}
{{- /* Reuse the installed values, so that an upgrade neither locks clients out nor splits the cluster. */}}
{{- $installed := (lookup "v1" "Secret" .Release.Namespace (include "leasemq.name" .)).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "leasemq.name" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "leasemq.labels" . | nindent 4 }}
  annotations:
    # The data volumes outlive "helm uninstall", so the credentials do too.
    helm.sh/resource-policy: keep
type: Opaque
data:
  {{- range list "admin-password" "app-password" "sqs-secret-key" "cluster-secret" }}
  {{ . }}: {{ get $installed . | default (randAlphaNum 40 | b64enc) | quote }}
  {{- end }}
{{- end }}
