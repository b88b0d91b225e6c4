{{- $name := include "leasemq.name" . }}
{{- $database := .Values.cluster.database }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if ne (contains "BROKER_CLUSTER_JOIN" (toJson .spec.template)) $.Values.cluster.enabled }}
{{- fail "an upgrade cannot change cluster.enabled; install a second release and move the clients to it" }}
{{- end }}
{{- if ne (dig "metadata" "annotations" "leasemq-database" "" .) $database.type }}
{{- fail "an upgrade cannot change cluster.database.type; install a second release and restore a backup into it" }}
{{- end }}
{{- end }}
{{- if and (or $database.type $database.secretName) (not (and $database.type $database.secretName .Values.cluster.enabled)) }}
{{- fail "a database requires cluster.enabled, cluster.database.type and cluster.database.secretName" }}
{{- end }}
{{- if not (or .Values.persistence.enabled $database.type) }}
{{- fail "persistence.enabled=false requires a database, which then holds the messages; see cluster.database" }}
{{- end }}
{{- if and (gt (int .Values.shards) 1) (not .Values.cluster.enabled) }}
{{- fail "more than one shard requires cluster.enabled" }}
{{- end }}
{{- if and .Values.persistence.existingClaim .Values.cluster.enabled }}
{{- fail (printf "persistence.existingClaim is for a standalone broker; a cluster uses existing claims named data-%s-N" $name) }}
{{- end }}
{{- range $shard := until (int .Values.shards) }}
{{- with set (pick $ "Values" "Release" "Chart") "shard" $shard }}
{{- if $shard }}
---
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "leasemq.shardName" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "leasemq.labels" . | nindent 4 }}
  {{- with $database.type }}
  annotations: { leasemq-database: {{ . }} }
  {{- end }}
spec:
  replicas: {{ include "leasemq.replicas" . }}
  serviceName: {{ $name }}-headless
  # No broker is ready until all of them have started. Rolling updates still replace one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels:
      {{- include "leasemq.shardLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "leasemq.shardLabels" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        # A changed configuration changes this checksum, which restarts the pods. Two files need no restart.
        {{- $files := omit .Values.files (dig "acl_file" "acl" .Values.config | base) (dig "users_file" "" .Values.config | base) }}
        checksum/config: {{ list .Values.config $files | toJson | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ include "leasemq.serviceAccountName" . }}
      automountServiceAccountToken: false
      # Service links could define variables that the broker would read as settings.
      enableServiceLinks: false
      securityContext: {{ toJson .Values.podSecurityContext }}
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      affinity: {{ include "leasemq.affinity" . }}
      {{- $selector := dict "labelSelector" (include "leasemq.shardSelector" . | fromYaml) }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range . }}
        - {{ ternary . (merge (deepCopy .) $selector) (hasKey . "labelSelector") | toJson }}
        {{- end }}
      {{- end }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      initContainers: {{ toJson .Values.initContainers }}
      containers:
        - name: broker
          image: {{ include "leasemq.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [serve]
          env:
            {{- include "leasemq.env" . | nindent 12 }}
            # The address and login for commands that run inside the pod, such as "broker queue ls".
            - { name: BROKER_ADMIN, value: "http://127.0.0.1:{{ .Values.listeners.admin.port }}" }
            - { name: BROKER_ADMIN_TOKEN_FILE, value: /run/secrets/leasemq/admin-token }
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            {{- range $listener, $port := include "leasemq.clientPorts" . | fromYaml }}
            - { name: {{ $listener }}, containerPort: {{ $port }} }
            {{- end }}
            {{- if .Values.metrics.enabled }}
            - { name: metrics, containerPort: {{ .Values.metrics.port }} }
            {{- end }}
          # The startup probe allows 30 minutes for opening a large store. A restore from a database has no time limit,
          # because the broker is live, but not ready, while it runs.
          startupProbe:
            {{- include "leasemq.probe" (list . "livez") | nindent 12 }}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 900
          livenessProbe:
            {{- include "leasemq.probe" (list . "livez") | nindent 12 }}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            {{- include "leasemq.probe" (list . "readyz") | nindent 12 }}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          resources: {{ toJson .Values.resources }}
          securityContext: {{ toJson .Values.securityContext }}
          volumeMounts:
            {{- include "leasemq.volumeMounts" . | nindent 12 }}
        {{- range .Values.extraContainers }}
        - {{ toJson . }}
        {{- end }}
      volumes:
        {{- with .Values.persistence.existingClaim }}
        - { name: data, persistentVolumeClaim: { claimName: {{ quote . }} } }
        {{- end }}
        {{- if not .Values.persistence.enabled }}
        - { name: data, emptyDir: {} }
        {{- end }}
        {{- include "leasemq.volumes" . | nindent 8 }}
  {{- if and .Values.persistence.enabled (not .Values.persistence.existingClaim) }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ quote .Values.persistence.size }} }
  {{- end }}
{{- end }}
{{- end }}
