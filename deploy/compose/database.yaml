# Two brokers that keep all data in your database. docs/deploy/docker.md shows how to generate the passwords in
# .env. Add LEASEMQ_DATABASE_URL to that file.
# The listeners do not use TLS, so they are published only on the host's loopback interface.
x-broker: &broker
  build: { context: ../.., dockerfile: deploy/Dockerfile }
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  stop_grace_period: 30s
  # Other containers can connect to the name "leasemq", which resolves to all running brokers.
  networks:
    default: { aliases: [leasemq] }
  environment: &environment
    BROKER_USERS: >-
      [{name: admin, password: "${LEASEMQ_ADMIN_PASSWORD:?see docs/deploy/docker.md}"},
      {name: app, password: "${LEASEMQ_APP_PASSWORD:?see docs/deploy/docker.md}"}]
    BROKER_SQS_ACCESS_KEYS: >-
      [{id: app, secret: "${LEASEMQ_SQS_SECRET_KEY:?see docs/deploy/docker.md}"}]
    BROKER_ACL_FILE: /etc/leasemq/acl
    BROKER_ADMIN_ROLES_ADMIN: admin
    BROKER_ADMIN_TOKENS: >-
      [{name: admin-token, role: admin, secret: "${LEASEMQ_ADMIN_TOKEN:?see docs/deploy/docker.md}"}]
    BROKER_OPENWIRE_LISTEN: ":61616"
    BROKER_AMQP_LISTEN: ":5672"
    BROKER_QUEUES: "{orders: {}}"
    # The login for commands that run inside the container, such as "broker queue ls".
    BROKER_ADMIN_TOKEN: ${LEASEMQ_ADMIN_TOKEN}
    BROKER_CLUSTER_JOIN: mq-a,mq-b
    BROKER_CLUSTER_SECRET: ${LEASEMQ_CLUSTER_SECRET:?see docs/deploy/docker.md}
    BROKER_CLUSTER_DATABASE_URL: ${LEASEMQ_DATABASE_URL:?see docs/deploy/docker.md}

services:
  mq-a:
    <<: *broker
    environment:
      <<: *environment
      BROKER_NODE_NAME: a
    ports:
      - 127.0.0.1:9324:9324 # SQS
      - 127.0.0.1:9325:9325 # admin API and web console
      - 127.0.0.1:61613:61613 # STOMP
      - 127.0.0.1:61616:61616 # OpenWire
      - 127.0.0.1:5672:5672 # AMQP
      - 127.0.0.1:1883:1883 # MQTT
    volumes: ["pair-a:/data", "./config:/etc/leasemq:ro,z"]

  mq-b:
    <<: *broker
    environment:
      <<: *environment
      BROKER_NODE_NAME: b
    ports:
      - 127.0.0.1:9424:9324 # SQS
      - 127.0.0.1:9425:9325 # admin API and web console
      - 127.0.0.1:61713:61613 # STOMP
      - 127.0.0.1:61716:61616 # OpenWire
      - 127.0.0.1:5772:5672 # AMQP
      - 127.0.0.1:1983:1883 # MQTT
    volumes: ["pair-b:/data", "./config:/etc/leasemq:ro,z"]

# The names differ from those in cluster.yaml, because a data directory cannot move to another kind of log.
volumes:
  pair-a: {}
  pair-b: {}
