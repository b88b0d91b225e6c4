frontends: [sqs]
sqs:
  region: elasticmq
  limits: relaxed
  auto_create: never
queues:
  from-the-include:
    visibility_timeout: 2h
