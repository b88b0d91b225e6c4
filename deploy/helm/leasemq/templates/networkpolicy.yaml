{{- if .Values.networkPolicy.enabled }}
{{- $ports := include "leasemq.clientPorts" . | fromYaml }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "leasemq.name" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "leasemq.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "leasemq.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # The admin API: the chart's jobs and test, and the peers in networkPolicy.adminFrom.
    - from:
        {{- range list "backup" "definitions" "test" }}
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: {{ include "leasemq.appName" $ }}-{{ . }}
              app.kubernetes.io/instance: {{ $.Release.Name | quote }}
        {{- end }}
        {{- range .Values.networkPolicy.adminFrom }}
        - {{ toJson . }}
        {{- end }}
      ports:
        - { protocol: TCP, port: {{ int $ports.admin }} }
    {{- with omit $ports "admin" }}
    # Clients.
    - ports:
        {{- range . }}
        - { protocol: TCP, port: {{ int . }} }
        {{- end }}
      {{- with $.Values.networkPolicy.clientsFrom }}
      from: {{ toJson . }}
      {{- end }}
    {{- end }}
    {{- if .Values.metrics.enabled }}
    # Metrics.
    - from: {{ toJson .Values.networkPolicy.metricsFrom }}
      ports:
        - { protocol: TCP, port: {{ int .Values.metrics.port }} }
    {{- end }}
    {{- if .Values.cluster.enabled }}
    # Replication, gossip and the relay: only the brokers of this release, in all shards.
    - from:
        - podSelector:
            matchLabels:
              {{- include "leasemq.selector" . | nindent 14 }}
      ports:
        - { protocol: TCP, port: 6222 }
        - { protocol: TCP, port: 7946 }
        - { protocol: UDP, port: 7946 }
        - { protocol: TCP, port: 7947 }
    {{- end }}
{{- end }}
