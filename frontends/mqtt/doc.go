// Package mqtt is the frontend for MQTT 3.1, 3.1.1 and 5, over TCP and WebSocket.
//
// # Connections
//
// Package push provides the sockets, write buffers and consumers. An idle connection has only one goroutine, which
// reads the client's packets. This reader passes each PUBLISH to the core without waiting for the commit. A
// receiveWindow keeps the acknowledgements in the order of the publishes. When too many acknowledgements are pending,
// the reader pauses, which slows the client down.
//
// MQTT 3 cannot refuse a publish. If the core has no room for one, a retrier keeps it and the client's later ones, and
// the reader goes on with the other packets.
//
// # Sessions
//
// A session has up to two queues, each created on first use:
//   - The reliable queue holds QoS 1 and 2 messages. It is on disk if the session is persistent.
//   - The QoS 0 queue is in memory and drops its oldest messages when full.
//
// A sendOrder merges the two queues in the order of publishing, and puts a new subscription's retained messages first.
//
// Delivered messages are leased to the connection. When it closes, the unacknowledged ones return to their queue in
// order. An offline session holds no messages in memory.
//
// The packet ID of a delivery is computed from the message's sequence number. The ID therefore stays the same after a
// crash or failover, although it is never written separately. The rest of a session's state is kept in stored records;
// see package state. A record is updated in the same transaction as the messages that it describes.
//
// # Locking
//
// The core is never called with the connection's lock or the registry's lock held. Core callbacks take the
// connection's lock and must not block.
//
// # Invariants
//
//   - PUBACK and PUBREC are sent in order of receipt, after the message is durable.
//   - A persistent session stores an inbound QoS 2 packet ID with its message and deletes it before PUBCOMP.
//   - PUBREL is sent only after the delivery is durably recorded.
//   - A client ID has at most one live connection.
//   - Unacknowledged deliveries never exceed the client's Receive Maximum.
package mqtt
