# testdata/full.conf:19:12: rest-stats: the admin listener uses this address, but its API differs from ElasticMQ's
# testdata/full.conf:32:16: queues-storage: the file "/data/queues.conf" is not read, but can be imported separately; all queues are stored in storage.dir
# testdata/full.conf:37:18: messages-storage: the database "jdbc:h2:/data/storage" is not read; messages are kept in storage.dir
# testdata/full.conf:56:10: defaults: no equivalent setting; ignored
frontends: [sqs]
sqs:
  listen: "127.0.0.1:9999"
  region: us-west-2
  account: "000000000042"
  url_base: "https://queues.example.org:8443/mq"
  validation: elasticmq
  auto_create: always
admin:
  listen: "localhost:9998"
queues:
  from-the-include:
    visibility_timeout: 2h
  queue1:
    visibility_timeout: 10s
    delay: 5s
    receive_wait: 0s
    copy_to: [audit-queue]
    forward_to: redirect-queue
    dead_letter:
      queue: queue1-dead-letters
      max_receives: 3
    tags:
      tag1: tagged1
      tag2: tagged2
  queue1-dead-letters: {}
  audit-queue: {}
  redirect-queue: {}
  orders.fifo:
    fifo: true
    content_dedup: true
    dead_letter:
      queue: orders-dead.fifo
      max_receives: 2
  orders-dead.fifo:
    fifo: true
  by-dots:
    delay: 1m
    tags:
      owner: me
policies: [{match: ">", apply_to: [auto-created], visibility_timeout: 45s, delay: 0s, receive_wait: 20s, content_dedup: true, copy_to: [audit-queue], dead_letter: {queue: queue1-dead-letters, max_receives: 4}, tags: {env: dev}}]
