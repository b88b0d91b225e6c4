{{- if .Values.backup.schedule }}
{{- $name := include "leasemq.name" . }}
{{- $port := (include "leasemq.clientPorts" . | fromYaml).admin | int }}
{{- $scheme := ternary "http" "https" (empty .Values.tls.secretName) }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name | trunc 45 | trimSuffix "-" }}-backup
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "leasemq.labels" . | nindent 4 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A retry would rotate the archives of the shards that succeeded, and push out older ones.
      backoffLimit: {{ ternary 0 3 (gt (int .Values.shards) 1) }}
      activeDeadlineSeconds: 21600
      template:
        metadata:
          # These labels differ from the brokers', so that the Services do not select this pod.
          labels:
            app.kubernetes.io/name: {{ include "leasemq.appName" . }}-backup
            app.kubernetes.io/instance: {{ .Release.Name | quote }}
        spec:
          restartPolicy: Never
          serviceAccountName: {{ include "leasemq.serviceAccountName" . }}
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext: {{ toJson .Values.podSecurityContext }}
          imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
          nodeSelector: {{ toJson .Values.nodeSelector }}
          tolerations: {{ toJson .Values.tolerations }}
          {{- if gt (int .Values.shards) 1 }}
          # Shard 0 comes last, so that its catalog has every queue that the other archives have messages for.
          initContainers:
          {{- end }}
          {{- range $shard := untilStep (sub (int .Values.shards) 1 | int) -1 -1 }}
          {{- with set (pick $ "Values" "Release" "Chart") "shard" $shard }}
          {{- $urls := list (printf "%s://%s-admin.%s.svc:%d" $scheme $name .Release.Namespace $port) }}
          {{- if gt (int .Values.shards) 1 }}
          {{- $urls = list }}
          {{- $set := include "leasemq.shardName" . }}
          {{- range until (include "leasemq.replicas" . | int) }}
          {{- $urls = append $urls (printf "%s://%s-%d.%s-headless.%s.svc:%d" $scheme $set . $name $.Release.Namespace $port) }}
          {{- end }}
          {{- end }}
          {{- if not $shard }}
          containers:
          {{- end }}
            - name: shard-{{ $shard }}
              image: {{ include "leasemq.image" . | quote }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              args: [backup, download, /backups/shard-{{ $shard }}.tar, --keep, {{ int .Values.backup.keep | quote }}]
              env:
                - { name: BROKER_ADMIN, value: {{ join "," $urls | quote }} }
                - { name: BROKER_ADMIN_TOKEN_FILE, value: /run/secrets/leasemq/admin-token }
                {{- if .Values.tls.secretName }}
                - { name: SSL_CERT_DIR, value: /run/secrets/tls }
                {{- end }}
              resources: {{ toJson .Values.backup.resources }}
              securityContext: {{ toJson .Values.securityContext }}
              volumeMounts:
                - { name: backups, mountPath: /backups }
                - { name: credentials, mountPath: /run/secrets/leasemq, readOnly: true }
                {{- if .Values.tls.secretName }}
                - { name: tls, mountPath: /run/secrets/tls, readOnly: true }
                {{- end }}
          {{- end }}
          {{- end }}
          volumes:
            - name: backups
              persistentVolumeClaim: { claimName: {{ required "backup.schedule requires backup.existingClaim" .Values.backup.existingClaim | quote }} }
            - name: credentials
              secret: { secretName: {{ include "leasemq.secretName" . | quote }}, defaultMode: 288, items: [{ key: admin-token, path: admin-token }] }
            {{- with .Values.tls.secretName }}
            # The job trusts these certificates and the image's CAs. Not every Secret has a ca.crt.
            - name: tls
              secret: { secretName: {{ quote . }}, defaultMode: 288, optional: true, items: [{ key: tls.crt, path: tls.crt }, { key: ca.crt, path: ca.crt }] }
            {{- end }}
{{- end }}
