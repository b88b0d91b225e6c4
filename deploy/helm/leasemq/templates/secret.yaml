{{- if not .Values.auth.existingSecret }}
{{- $keys := list "admin-password" "admin-token" "app-password" "sqs-secret-key" }}
{{- if .Values.cluster.enabled }}
{{- /* "helm template" cannot look up the installed values, and a new cluster secret would split the cluster. */}}
{{- $name := include "leasemq.name" . }}
{{- $lines := printf `for key in %s cluster-secret; do echo "$key=$(openssl rand -hex 32)"; done` (join " " $keys) }}
{{- $create := printf "kubectl create secret generic %s --from-env-file=/dev/stdin --namespace %s" $name .Release.Namespace }}
{{- fail (printf "a cluster requires auth.existingSecret. Create the Secret with this command, and set auth.existingSecret=%s:\n\n%s | %s" $name $lines $create) }}
{{- end }}
{{- /* Reuse the installed values, so that an upgrade does not lock clients out. */}}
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
  {{- range $keys }}
  {{ . }}: {{ get $installed . | default (randAlphaNum 40 | b64enc) | quote }}
  {{- end }}
{{- end }}
