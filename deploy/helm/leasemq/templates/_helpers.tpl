{{/* The base name of all resources. It leaves room for the suffixes that Kubernetes adds to a StatefulSet's name. */}}
{{- define "leasemq.name" -}}
{{- $default := ternary .Release.Name (printf "%s-leasemq" .Release.Name) (contains "leasemq" .Release.Name) -}}
{{- if ne .Chart.Name "leasemq" -}}
{{- /* The chart is a dependency with an alias. The jobs keep only 45 characters, which must include the alias. */ -}}
{{- $default = printf "%s-%s" .Release.Name .Chart.Name | lower | replace "_" "-" -}}
{{- if and (gt (len $default) 45) (not .Values.fullnameOverride) -}}
{{- fail (printf "the name %q is longer than 45 characters: set %s.fullnameOverride" $default .Chart.Name) -}}
{{- end -}}
{{- end -}}
{{- .Values.fullnameOverride | default $default | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- define "leasemq.image" -}}
{{- $hint := "is required: build an image from deploy/Dockerfile and push it to your registry" -}}
{{- required (print "image.repository " $hint) .Values.image.repository -}}
{{- with .Values.image.digest }}@{{ . }}{{ else }}:{{ required (print "image.tag " $hint) .Values.image.tag }}{{ end -}}
{{- end -}}

{{- define "leasemq.serviceAccountName" -}}
{{- .Values.serviceAccount.name | default (ternary (include "leasemq.name" .) "default" .Values.serviceAccount.create) -}}
{{- end -}}

{{/* The brokers' name label. It includes the chart's alias, if any, because aliases share the release's name. */}}
{{- define "leasemq.appName" -}}
{{- ternary "leasemq" (print .Chart.Name "-leasemq") (eq .Chart.Name "leasemq") -}}
{{- end -}}

{{- define "leasemq.selector" -}}
app.kubernetes.io/name: {{ include "leasemq.appName" . }}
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

{{/* A label selector that matches the pods of one shard, and not those of shards that are added later. */}}
{{- define "leasemq.shardSelector" -}}
matchLabels:
  {{- include "leasemq.shardLabels" . | nindent 2 }}
{{- if eq .shard 0 }}
matchExpressions:
  - { key: leasemq-shard, operator: DoesNotExist }
{{- end }}
{{- end -}}

{{- define "leasemq.labels" -}}
{{ include "leasemq.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{/* The number of brokers in each shard. */}}
{{- define "leasemq.replicas" -}}
{{- ternary (ternary 3 2 (empty .Values.cluster.database.type)) 1 .Values.cluster.enabled -}}
{{- end -}}

{{/* The chart generates no credentials, because "helm template" cannot look them up and would replace them in each run. */}}
{{- define "leasemq.secretName" -}}
{{- if not .Values.auth.existingSecret -}}
{{- $name := include "leasemq.name" . -}}
{{- $lines := `for key in admin-password admin-token app-password sqs-secret-key cluster-secret; do echo "$key=$(openssl rand -hex 32)"; done` -}}
{{- $create := printf "kubectl create secret generic %s --from-env-file=/dev/stdin --namespace %s" $name .Release.Namespace -}}
{{- fail (printf "auth.existingSecret is required. Set it to %s, and create that Secret unless it exists:\n\n%s | %s" $name $lines $create) -}}
{{- end -}}
{{- .Values.auth.existingSecret -}}
{{- end -}}

{{/* The ports that clients connect to, as a YAML map from listener name to port number. */}}
{{- define "leasemq.clientPorts" -}}
{{- range $name, $listener := .Values.listeners }}
{{ $name }}: {{ ternary $listener.port $listener.tlsPort (empty $.Values.tls.secretName) }}
{{- end }}
{{- end -}}

{{/*
A Service for the brokers. The argument is a list: the root context, the Service's name, the key of its values, and its
ports by listener name.
*/}}
{{- define "leasemq.service" -}}
{{- $root := index . 0 }}
{{- $key := index . 2 }}
{{- $ports := index . 3 }}
{{- $values := get $root.Values $key }}
{{- $spec := dict }}
{{- $all := list "ClusterIP" "NodePort" "LoadBalancer" }}
{{- range $field, $types := dict "type" $all "sessionAffinity" $all "externalTrafficPolicy" (rest $all) "nodePorts" (rest $all)
  "loadBalancerClass" (list "LoadBalancer") "loadBalancerSourceRanges" (list "LoadBalancer") }}
{{- with get $values $field }}
{{- if not (has $values.type $types) }}
{{- fail (printf "%s.%s requires %s.type %s" $key $field $key (join " or " $types)) }}
{{- end }}
{{- $_ := set $spec $field . }}
{{- end }}
{{- end }}
{{- range $listener, $_ := $spec.nodePorts }}
{{- if not (hasKey $ports $listener) }}
{{- fail (printf "%s.nodePorts: the Service has no port %q" $key $listener) }}
{{- end }}
{{- end -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ index . 1 }}
  namespace: {{ $root.Release.Namespace }}
  labels:
    {{- merge (include "leasemq.labels" $root | fromYaml) ($values.labels | default dict) | toYaml | nindent 4 }}
  {{- with $values.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- omit $spec "nodePorts" | toYaml | nindent 2 }}
  selector:
    {{- include "leasemq.selector" $root | nindent 4 }}
  ports:
    {{- range $listener, $port := $ports }}
    - { name: {{ $listener }}, port: {{ $port }}, targetPort: {{ $listener }}{{ with dig "nodePorts" $listener 0 $spec }}, nodePort: {{ . }}{{ end }} }
    {{- end }}
{{- end -}}

{{/*
The action of a probe. The argument is a list: the root context, and "livez" or "readyz". The kubelet can send neither a
client certificate nor a PROXY header. If the admin listener may require one, the probe runs "broker health" in the pod,
which costs more CPU.
*/}}
{{- define "leasemq.probe" -}}
{{- $values := (index . 0).Values }}
{{- $check := index . 1 }}
{{- $tls := not (empty $values.tls.secretName) }}
{{- $listener := get ($values.config.listeners | default dict) (ternary "admin_tls" "admin" $tls) }}
{{- /* Search the text, because a setting can be nested or have a dotted key. */}}
{{- $exec := list $listener (omit $values.config "listeners") | toJson | regexMatch "client_ca_file|trusted_proxies" }}
{{- range $values.extraEnv }}
{{- $exec = or $exec (regexMatch "^BROKER_(CONFIG|LISTENERS|TLS_CLIENT_CA_FILE)" .name) }}
{{- end }}
{{- if $exec -}}
exec: { command: [broker, health{{ if eq $check "livez" }}, --live{{ end }}] }
{{- else -}}
httpGet: { path: /{{ $check }}, port: admin, scheme: {{ ternary "HTTPS" "HTTP" $tls }} }
{{- end }}
{{- end -}}

{{/* The "affinity" value, plus the rule that separates the brokers of one shard. */}}
{{- define "leasemq.affinity" -}}
{{- $affinity := deepCopy .Values.affinity }}
{{- if .Values.cluster.enabled }}
{{- $term := dict "topologyKey" .Values.cluster.topologyKey "labelSelector" (include "leasemq.shardSelector" . | fromYaml) }}
{{- if eq .Values.cluster.antiAffinity "preferred" }}
{{- $term = dict "weight" 100 "podAffinityTerm" $term }}
{{- end }}
{{- $key := print .Values.cluster.antiAffinity "DuringSchedulingIgnoredDuringExecution" }}
{{- $rules := $affinity.podAntiAffinity | default dict }}
{{- $_ := set $affinity "podAntiAffinity" (set $rules $key (prepend (dig $key list $rules) $term)) }}
{{- end }}
{{- toJson $affinity }}
{{- end -}}

{{/* The contents of broker.yaml: the "config" value, plus the chart's own users, access key, ACL and admin logins. */}}
{{- define "leasemq.config" -}}
{{- $config := deepCopy .Values.config -}}
{{- $users := list
  (dict "name" "admin" "password_file" "/run/secrets/leasemq/admin-password")
  (dict "name" "app" "password_file" "/run/secrets/leasemq/app-password") -}}
{{- $key := dict "id" "app" "secret_file" "/run/secrets/leasemq/sqs-secret-key" -}}
{{- $token := dict "name" "admin-token" "role" "admin" "secret_file" "/run/secrets/leasemq/admin-token" -}}
{{- mergeOverwrite $config (dict
  "acl_file" ($config.acl_file | default "/etc/leasemq/acl")
  "users" (concat $users (dig "users" list $config))
  "sqs" (dict "access_keys" (prepend (dig "sqs" "access_keys" list $config) $key))
  "admin" (dict
    "tokens" (prepend (dig "admin" "tokens" list $config) $token)
    "roles" (dict "admin" (prepend (dig "admin" "roles" "admin" list $config) "admin")))) | toYaml -}}
{{- end -}}

{{/*
The contents of the ACL file: files.acl, and then the rules of the user "app". In this order, rules at the top of
files.acl still apply to anonymous clients.
*/}}
{{- define "leasemq.acl" -}}
{{- $own := .Values.files.acl | default "# Anything that this file does not allow is denied." -}}
{{ $own }}
{{- with .Values.auth.appRules }}
{{- if ne ($.Values.config.acl_file | default "/etc/leasemq/acl") "/etc/leasemq/acl" }}
{{- fail "config.acl_file replaces the chart's ACL: give the user app its rules in that file, and set auth.appRules to []" }}
{{- end }}
{{- if regexMatch `(?m)^\s*user\s+app\s*$` $own }}
{{- fail "both files.acl and auth.appRules have rules for the user app: move them to auth.appRules, or set it to []" }}
{{- end }}
user app
{{ join "\n" . }}
{{- end }}
{{ end -}}
