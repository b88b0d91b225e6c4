# Clients connect to this Service. Every ready broker accepts them, because standbys relay to the primary.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "leasemq.name" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "leasemq.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "leasemq.selector" . | nindent 4 }}
  ports:
    {{- range $name, $port := omit (include "leasemq.clientPorts" . | fromYaml) "admin" }}
    - { name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }} }
    {{- end }}
