{{/* The base name of all resources. It leaves room for the suffixes that Kubernetes adds to a StatefulSet's name. */}}
{{- define "leasemq.name" -}}
{{- ternary .Release.Name (printf "%s-leasemq" .Release.Name) (contains "leasemq" .Release.Name) | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- define "leasemq.selector" -}}
app.kubernetes.io/name: leasemq
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/*
The helpers for one shard take the root context with an added key, "shard". The pods of shard 0 have no shard label,
because the selector of an existing StatefulSet cannot change.
*/}}
{{- define "leasemq.shardName" -}}
{{- $name := include "leasemq.name" . -}}
{{- ternary $name (printf "%s-s%d" ($name | trunc 47 | trimSuffix "-") .shard) (eq .shard 0) -}}
{{- end -}}

{{- define "leasemq.shardLabels" -}}
{{ include "leasemq.selector" . }}
{{- if .shard }}
leasemq-shard: {{ quote .shard }}
{{- end }}
{{- end -}}

{{/* A label selector that matches the pods of one shard, and no others. */}}
{{- define "leasemq.shardSelector" -}}
matchLabels:
  {{- include "leasemq.shardLabels" . | nindent 2 }}
{{- if and (eq .shard 0) (gt (int .Values.shards) 1) }}
matchExpressions:
  - { key: leasemq-shard, operator: DoesNotExist }
{{- end }}
{{- end -}}

{{- define "leasemq.labels" -}}
{{ include "leasemq.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{- define "leasemq.secretName" -}}
{{- .Values.auth.existingSecret | default (include "leasemq.name" .) -}}
{{- end -}}

{{/* The ports that clients connect to, as a YAML map from listener name to port number. */}}
{{- define "leasemq.clientPorts" -}}
{{- range $name, $listener := .Values.listeners }}
{{ $name }}: {{ ternary $listener.port $listener.tlsPort (empty $.Values.tls.secretName) }}
{{- end }}
{{- end -}}

{{/* The contents of broker.yaml: the "config" value, plus the chart's own users, access key and admin role. */}}
{{- define "leasemq.config" -}}
{{- $config := deepCopy .Values.config -}}
{{- $users := list
  (dict "name" "admin" "password_file" "/run/secrets/leasemq/admin-password")
  (dict "name" "app" "password_file" "/run/secrets/leasemq/app-password") -}}
{{- $key := dict "id" "app" "secret_file" "/run/secrets/leasemq/sqs-secret-key" -}}
{{- mergeOverwrite $config (dict
  "users" (concat $users (dig "users" list $config))
  "sqs" (dict "access_keys" (prepend (dig "sqs" "access_keys" list $config) $key))
  "admin" (dict "roles" (dict "admin" (prepend (dig "admin" "roles" "admin" list $config) "admin")))) | toYaml -}}
{{- end -}}
