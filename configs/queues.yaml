# Queues for applications that do not create their own. The settings below apply at startup and on reload.
queues:
  orders:
    visibility_timeout: 1m
    receive_wait: 20s
    retention: 14d
    dead_letter: { queue: orders-dead, max_receives: 5 }
    tags: { team: shop }
  orders-dead:
    retention: unlimited
  invoices.fifo:
    content_dedup: true
    dead_letter: { queue: invoices-dead.fifo, max_receives: 3 }
  invoices-dead.fifo: {}
  thumbnails:
    priority: true
    max_message_size: 64KiB
    max_messages: 100000
    overflow: drop-oldest
    redelivery: { delay: 1s, multiplier: 2, max_delay: 5m }
# Each binding copies messages from matching topics into a queue, regardless of the protocol that published them.
topics:
  bindings:
    - { filter: devices/+/up, queue: orders }
    - { filter: "sensors/#", queue: thumbnails }
    - { filter: "alarms/#", queue: orders, selector: "severity > 3" }
# SNS topics, which other protocols see as sns/NAME. A subscription does not create its queue.
sns:
  topics:
    - name: shop-events
      subscriptions:
        - { queue: orders, raw: true, filter_policy: '{"kind": ["order"]}' }
# Settings for queues that are created on first use.
policies:
  - { match: ">", apply_to: [auto-created], visibility_timeout: 5m }
sqs:
  auto_create: messages
