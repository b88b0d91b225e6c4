# An in-memory broker for tests and CI, reachable from other machines without authentication.
listen: 0.0.0.0
dev: true
storage:
  in_memory: true
