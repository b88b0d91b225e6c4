{{- if .Values.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "leasemq.serviceAccountName" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "leasemq.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
{{- end }}
