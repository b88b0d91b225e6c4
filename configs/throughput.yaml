# Trades durability for speed: writes are acknowledged before fsync, which runs at least every 50 ms. A
# crash of the machine can lose the last 50 ms of writes.
storage:
  dir: /var/lib/broker
  sync: interval
  sync_interval: 50ms
node:
  memory_limit: 4GiB # this much or more enlarges the store's caches
