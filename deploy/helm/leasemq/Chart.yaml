apiVersion: v2
name: leasemq
description: A durable message broker that serves the same queues over several protocols
type: application
version: 0.3.0
kubeVersion: ">=1.25.0-0"
keywords: [message-broker, sqs, stomp, mqtt, openwire, amqp, jms]
