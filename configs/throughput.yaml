# Trades durability for speed: writes are acknowledged before fsync, which runs at least every 50 ms. A
# process or machine crash can lose the last 50 ms of writes.
node:
  data: /var/lib/broker
storage:
  sync: interval
  sync_interval: 50ms
  profile: large
