frontends: [sqs]
sqs:
  region: elasticmq
  limits: relaxed
  validation: elasticmq
  auto_create: never
queues:
  from-the-include:
    visibility_timeout: 2h
