// Package push implements the connection handling shared by protocols in which the broker pushes messages over
// a long-lived connection, such as STOMP and MQTT.
package push
