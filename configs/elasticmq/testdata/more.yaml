frontends: [sqs]
sqs:
  region: elasticmq
  validation: elasticmq
  auto_create: never
queues:
  from-the-include:
    visibility_timeout: 2h
