# One broker that requires a login on every protocol. docs/deploy/docker.md shows how to generate the passwords in .env.
services:
  leasemq:
    build: { context: ../.., dockerfile: deploy/Dockerfile }
    restart: unless-stopped
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    stop_grace_period: 30s
    environment:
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
    # These listeners do not use TLS, so they are published only on the host's loopback interface.
    ports:
      - 127.0.0.1:9324:9324 # SQS
      - 127.0.0.1:9325:9325 # admin API and web console
      - 127.0.0.1:61613:61613 # STOMP
      - 127.0.0.1:15674:15674 # STOMP over WebSocket
      - 127.0.0.1:61616:61616 # OpenWire
      - 127.0.0.1:5672:5672 # AMQP
      - 127.0.0.1:1883:1883 # MQTT
      - 127.0.0.1:8083:8083 # MQTT over WebSocket
    volumes: ["data:/data", "./config:/etc/leasemq:ro,z"]

volumes:
  data: {}
