# This Service gives each pod a DNS name. It includes unready pods, because brokers become ready only after they have
# found each other.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "leasemq.name" . }}-headless
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "leasemq.labels" . | nindent 4 }}
    app.kubernetes.io/component: headless
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "leasemq.selector" . | nindent 4 }}
  {{- if or .Values.cluster.enabled .Values.metrics.enabled }}
  ports:
    {{- if .Values.cluster.enabled }}
    - { name: replication, port: 6222 }
    - { name: gossip, port: 7946 }
    - { name: gossip-udp, port: 7946, protocol: UDP }
    - { name: relay, port: 7947 }
    {{- end }}
    {{- if .Values.metrics.enabled }}
    - { name: metrics, port: {{ .Values.metrics.port }} }
    {{- end }}
  {{- end }}
