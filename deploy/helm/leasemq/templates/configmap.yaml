apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "leasemq.name" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "leasemq.labels" . | nindent 4 }}
data:
  {{- merge (dict "broker.yaml" (include "leasemq.config" .) "acl" (include "leasemq.acl" .)) .Values.files | toYaml | nindent 2 }}
