{{- if .Values.cluster.enabled }}
{{- range $shard := until (int .Values.shards) }}
{{- with set (pick $ "Values" "Release" "Chart") "shard" $shard }}
{{- if $shard }}
---
{{- end }}
# The cluster tolerates the loss of one broker.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "leasemq.shardName" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "leasemq.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    {{- include "leasemq.shardSelector" . | nindent 4 }}
{{- end }}
{{- end }}
{{- end }}
