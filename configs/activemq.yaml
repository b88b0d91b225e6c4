# A typical production setup of ActiveMQ Classic. docs/migrate/activemq.md shows how to convert your activemq.xml.
node:
  memory_limit: 2GiB
storage:
  dir: /var/lib/broker
  max_size: 50GiB
max_connections: 1000

openwire:
  listen: ":61616"
amqp:
  listen: ":5672"

advisory:
  enabled: true   # as in ActiveMQ
  # The default events, and no-consumer for sendAdvisoryIfNoConsumers.
  events: [connection, presence, consumer, destination, slow-consumer, queue-full, expired, dead-letter, no-consumer]

users_file: /etc/broker/users        # see "broker user add --users-file"
acl_file: /etc/broker/activemq.acl   # defines the groups; an example is next to this file

topics:
  virtual:   # replaces the default rule for Consumer.*.VirtualTopic.>
    # The queue "VConsumers.billing.orders" receives the messages that are published to the topic "orders".
    - { match: ">", prefix: "VConsumers.*." }

# In place of a networkConnector; see docs/advanced/bridges.md. At the remote, the user eu needs the ACL rule "bridge".
# bridge:
#   site: eu
#   remotes:
#     - name: us
#       urls: ["amqps://us.example.org:5671"]
#       user: eu
#       password_file: /etc/broker/us.password
#       links:
#         - { name: orders, direction: in, queue: "orders.>", on_demand: true }
#         - { name: prices, direction: out, topic: "prices/#" }

# For each setting, the first matching policy that sets it wins.
policies:
  - match: ActiveMQ.DLQ
    apply_to: [queues]
    retention: 3d

  - match: ">"
    apply_to: [queues, durable]
    # Six redeliveries, after 1, 5, 25, 125, 625 and 3,125 seconds, as with ActiveMQ's redeliveryPlugin. Each follows a
    # STOMP NACK, or a JMS client giving up on the message.
    redelivery: { delay: 1s, multiplier: 5, after_timeout: true }
    dead_letter: { queue: ActiveMQ.DLQ, max_receives: 7, expired: false, persistent_only: true }
    # After this time, an empty queue that is not in use is deleted. A durable subscription that has been offline this long
    # is also deleted, even if it has messages.
    idle_expiry: 7d

  - match: ">"
    apply_to: [queues]
    prefetch: 1000

  - match: "#"
    apply_to: [durable]
    prefetch: 200

  - match: "#"
    apply_to: [non-durable]
    max_messages: 256
    overflow: drop-oldest
