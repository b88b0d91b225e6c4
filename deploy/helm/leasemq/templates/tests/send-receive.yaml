{{- $name := include "leasemq.name" . }}
{{- $scheme := ternary "http" "https" (empty .Values.tls.secretName) }}
{{- $port := (include "leasemq.clientPorts" . | fromYaml).admin | int }}
{{- /* Each run has its own queue. Its settings override policies, and make it expire if the test fails. */}}
{{- $queue := "helm-test-$(POD_UID)" }}
{{- $steps := dict
  "create" (list "queue" "create" $queue "--delay=0s" "--copy-to=" "--forward-to=" "--publish-topic=" "--dead-letter-expired=false" "--retention=10m" "--idle-expiry=10m")
  "send" (list "pub" $queue "hello")
  "receive" (list "receive" $queue "--timeout=30s")
  "delete" (list "queue" "rm" $queue "--if-empty") }}
# "helm test" sends and receives one message. It uses the admin API, so it does not depend on auth.appRules.
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test
  namespace: {{ .Release.Namespace }}
  # These labels differ from the brokers', so that the Services and the disruption budgets do not select this pod.
  labels:
    {{- $labels := dict "app.kubernetes.io/name" (print (include "leasemq.appName" .) "-test") "app.kubernetes.io/instance" .Release.Name }}
    {{- merge $labels .Values.podLabels | toYaml | nindent 4 }}
  annotations:
    helm.sh/hook: test
    # The pod stays until the next run, so that "helm test --logs" can read it.
    helm.sh/hook-delete-policy: before-hook-creation
    {{- with .Values.podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  restartPolicy: Never
  activeDeadlineSeconds: 300
  serviceAccountName: {{ include "leasemq.serviceAccountName" . }}
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext: {{ toJson .Values.podSecurityContext }}
  imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
  nodeSelector: {{ toJson .Values.nodeSelector }}
  tolerations: {{ toJson .Values.tolerations }}
  # The image has no shell, so each command is a container. Init containers run in order.
  initContainers:
  {{- range $step := list "create" "send" "receive" "delete" }}
  {{- if eq $step "delete" }}
  containers:
  {{- end }}
    - name: {{ $step }}
      image: {{ include "leasemq.image" $ | quote }}
      imagePullPolicy: {{ $.Values.image.pullPolicy }}
      args: {{ get $steps $step | toJson }}
      terminationMessagePolicy: FallbackToLogsOnError
      env:
        - { name: POD_UID, valueFrom: { fieldRef: { fieldPath: metadata.uid } } }
        - { name: BROKER_ADMIN, value: "{{ $scheme }}://{{ $name }}-admin.{{ $.Release.Namespace }}.svc:{{ $port }}" }
        - { name: BROKER_ADMIN_TOKEN_FILE, value: /run/secrets/leasemq/admin-token }
        {{- if $.Values.tls.secretName }}
        - { name: SSL_CERT_DIR, value: /run/secrets/tls }
        {{- end }}
        {{- range $.Values.extraEnv }}
        - {{ toJson . }}
        {{- end }}
      resources:
        requests: { cpu: 50m, memory: 64Mi }
        limits: {{ dig "limits" dict ($.Values.resources | default dict) | toJson }}
      securityContext: {{ toJson $.Values.securityContext }}
      volumeMounts:
        {{- include "leasemq.volumeMounts" $ | nindent 8 }}
  {{- end }}
  volumes:
    - { name: data, emptyDir: {} }
    {{- include "leasemq.volumes" . | nindent 4 }}
