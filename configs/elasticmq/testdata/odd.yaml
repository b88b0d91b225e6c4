# testdata/odd.conf:2:1: include: file testdata/absent.conf does not exist
# testdata/odd.conf:3:1: include classpath("mine.conf"): classpath includes are not supported; ignored
# testdata/odd.conf:5:22: rest-sqs.enabled: ignored; the SQS listener is always started
# testdata/odd.conf:5:42: rest-sqs.sqs-limits: the SQS limits on message and batch sizes still apply
# testdata/odd.conf:5:61: rest-sqs.threads: no equivalent setting; ignored
# testdata/odd.conf:6:24: rest-stats.enabled: ignored; the admin listener is always started
# testdata/odd.conf:7:42: messages-storage.url: no equivalent setting; ignored
# testdata/odd.conf:7:18: messages-storage: the database is not read; messages are kept in storage.dir
# testdata/odd.conf:8:36: akka: no equivalent setting; ignored
# testdata/odd.conf:9:47: auto-create-queues.template.fifo: ignored; a queue is FIFO only if its name ends in .fifo
# testdata/odd.conf:11:38: queues.plain.defaultVisibilityTimeout: 10ms is truncated to 0s, as in ElasticMQ
# testdata/odd.conf:11:50: queues.plain.delay: 1.5s is truncated to 1s, as in ElasticMQ
# testdata/odd.conf:11:107: queues.plain.created: ignored; the broker records its own creation and modification times
# testdata/odd.conf:11:125: queues.plain.lastModified: ignored; the broker records its own creation and modification times
# testdata/odd.conf:11:136: queues.plain.color: no equivalent setting; ignored
# testdata/odd.conf:14:69: queues.self.deadLettersQueue.age: no equivalent setting; ignored
# testdata/odd.conf:16:16: queues.twice.fifo: replaces the declaration of twice.fifo at testdata/odd.conf:15:9
# testdata/odd.conf:4:65: node-address.path: no equivalent setting; ignored
# testdata/odd.conf:4:14: node-address.protocol: ignored when the host is *; set sqs.url_base
# testdata/odd.conf:4:14: node-address.context-path: ignored when the host is *; set sqs.url_base
# testdata/odd.conf:11:9: queues.plain.contentBasedDeduplication: only FIFO queues deduplicate; ignored
# testdata/odd.conf:12:16: queues.named.fifo: a queue whose name ends in .fifo is always FIFO in LeaseMQ
# testdata/odd.conf:13:17: queues.called.fifo: a queue whose name ends in .fifo is always FIFO in LeaseMQ
# testdata/odd.conf:14:8: queues.self.deadLettersQueue: refers to the queue itself; ignored
# testdata/odd.conf:17:10: queues.lonely.deadLettersQueue: gone is not declared in queues and will be created
# testdata/odd.conf:9:47: auto-create-queues.template.deadLettersQueue: none is not declared in queues and will be created
frontends: [sqs]
sqs:
  region: elasticmq
  validation: elasticmq
  auto_create: always
queues:
  plain:
    visibility_timeout: 0s
    delay: 1s
  named.fifo: {}
  called.fifo:
    dead_letter:
      queue: plain
      max_receives: 3
  self: {}
  twice.fifo:
    fifo: true
  gone: {}
  lonely:
    dead_letter:
      queue: gone
      max_receives: 3
  none: {}
policies: [{match: ">", apply_to: [auto-created], content_dedup: false, dead_letter: {queue: none, max_receives: 1}}]
