{{- if .Values.metrics.serviceMonitor.enabled }}
{{- if not .Values.metrics.enabled }}
{{- fail "metrics.serviceMonitor.enabled requires metrics.enabled" }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "leasemq.name" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "leasemq.labels" . | nindent 4 }}
    {{- with .Values.metrics.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "leasemq.selector" . | nindent 6 }}
      app.kubernetes.io/component: headless
  endpoints:
    - port: metrics
      interval: {{ .Values.metrics.serviceMonitor.interval }}
      relabelings:
        # The alert rules and the dashboard use this label to tell deployments apart.
        - action: replace
          targetLabel: leasemq_cluster
          replacement: {{ printf "%s/%s" .Release.Namespace (include "leasemq.name" .) | quote }}
{{- end }}
