{{- if .Values.cluster.enabled }}
# The cluster needs two of its three brokers.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "leasemq.name" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "leasemq.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "leasemq.selector" . | nindent 6 }}
{{- end }}
