# Retention is disabled so that the stored messages never expire.
queues:
  orders: { retention: 0s, visibility_timeout: 45s }
  orders.fifo: { retention: 0s }
  readings: { retention: 0s }
topics:
  bindings:
    - { filter: "sensors/#", queue: readings }
