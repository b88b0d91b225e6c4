{{/* The brokers, the definitions job and the test share these parts of a pod, so that they read the same files. */}}

{{/* The broker's settings that are not in broker.yaml. It takes the context of one shard. */}}
{{- define "leasemq.env" -}}
{{- $name := include "leasemq.name" . -}}
{{- $database := .Values.cluster.database -}}
{{- $replicas := include "leasemq.replicas" . | int -}}
- { name: BROKER_CONFIG, value: /etc/leasemq/broker.yaml }
- { name: BROKER_STORAGE_DIR, value: /data }
{{- range $listener, $ports := .Values.listeners }}
{{- $prefix := printf "BROKER_%s" ($listener | replace "-" "_" | upper) }}
{{- if $.Values.tls.secretName }}
- { name: {{ $prefix }}_LISTEN, value: "127.0.0.1:{{ $ports.port }}" }
- { name: {{ $prefix }}_TLS_LISTEN, value: ":{{ $ports.tlsPort }}" }
{{- else }}
- { name: {{ $prefix }}_LISTEN, value: ":{{ $ports.port }}" }
{{- end }}
{{- end }}
{{- if .Values.tls.secretName }}
- { name: BROKER_TLS_CERT_FILE, value: /run/secrets/tls/tls.crt }
- { name: BROKER_TLS_KEY_FILE, value: /run/secrets/tls/tls.key }
{{- end }}
{{- if .Values.metrics.enabled }}
- { name: BROKER_ADMIN_METRICS_LISTEN, value: ":{{ .Values.metrics.port }}" }
{{- end }}
{{- if .Values.cluster.enabled }}
{{- $peers := list }}
{{- range $set := list $name (include "leasemq.shardName" .) | uniq }}
{{- range until $replicas }}
{{- $peers = append $peers (printf "%s-%d.%s-headless.%s.svc.%s" $set . $name $.Release.Namespace $.Values.cluster.domain) }}
{{- end }}
{{- end }}
- { name: BROKER_NODE_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
- { name: BROKER_NODE_ADVERTISE_HOST, value: "$(BROKER_NODE_NAME).{{ $name }}-headless.{{ .Release.Namespace }}.svc" }
- { name: BROKER_CLUSTER_ADVERTISE, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
- { name: BROKER_CLUSTER_JOIN, value: {{ join "," $peers | quote }} }
- { name: BROKER_CLUSTER_SECRET_FILE, value: /run/secrets/leasemq/cluster-secret }
{{- with $database.type }}
- { name: BROKER_CLUSTER_DATABASE_URL_FILE, value: /run/secrets/database/{{ $database.urlKey }} }
{{- end }}
{{- if .shard }}
- { name: BROKER_CLUSTER_SHARD, value: {{ quote .shard }} }
{{- else if gt (int .Values.shards) 1 }}
- { name: BROKER_CLUSTER_SHARD_COUNT, value: {{ int .Values.shards | quote }} }
{{- end }}
{{- end }}
{{- end -}}

{{- define "leasemq.volumeMounts" -}}
- { name: data, mountPath: /data }
- { name: config, mountPath: /etc/leasemq, readOnly: true }
- { name: credentials, mountPath: /run/secrets/leasemq, readOnly: true }
{{- if .Values.tls.secretName }}
- { name: tls, mountPath: /run/secrets/tls, readOnly: true }
{{- end }}
{{- if .Values.cluster.database.type }}
- { name: database, mountPath: /run/secrets/database, readOnly: true }
{{- end }}
{{- range .Values.extraVolumeMounts }}
- {{ toJson . }}
{{- end }}
{{- end -}}

{{/* Every volume except "data". */}}
{{- define "leasemq.volumes" -}}
- { name: config, configMap: { name: {{ include "leasemq.name" . }} } }
# Mode 288 is 0440 in octal: the broker reads the secrets through fsGroup.
- { name: credentials, secret: { secretName: {{ include "leasemq.secretName" . | quote }}, defaultMode: 288 } }
{{- with .Values.tls.secretName }}
- { name: tls, secret: { secretName: {{ quote . }}, defaultMode: 288 } }
{{- end }}
{{- with .Values.cluster.database.secretName }}
- { name: database, secret: { secretName: {{ quote . }}, defaultMode: 288 } }
{{- end }}
{{- range .Values.extraVolumes }}
- {{ toJson . }}
{{- end }}
{{- end -}}
