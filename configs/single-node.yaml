# A durable standalone broker for local clients.
storage:
  dir: /var/lib/broker
  sync: commit       # acknowledge writes only after fsync
sqs:
  listen: 127.0.0.1:9324
  region: eu-central-1
  account: "123456789012"
admin:
  listen: 127.0.0.1:9325
log:
  format: json
