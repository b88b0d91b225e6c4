# The admin API and the console have their own Service, which stays inside Kubernetes whatever service.type is.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "leasemq.name" . }}-admin
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "leasemq.labels" . | nindent 4 }}
spec:
  type: ClusterIP
  selector:
    {{- include "leasemq.selector" . | nindent 4 }}
  ports:
    - { name: admin, port: {{ (include "leasemq.clientPorts" . | fromYaml).admin | int }}, targetPort: admin }
