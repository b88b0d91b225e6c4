# A broker that is reachable from other machines. SQS clients sign requests with an access key; the admin
# listener stays on loopback.
storage:
  dir: /var/lib/broker
sqs:
  listen: 0.0.0.0:9324
  url_base: http://broker.example.org:9324
  access_keys:
    - id: orders-api
      secret_file: /run/secrets/orders-api
    - id: billing-worker
      secret_file: /run/secrets/billing-worker
  session_tokens: refuse
