// Package push implements the connection handling shared by protocols in which the broker pushes messages
// over a long-lived connection, such as STOMP and MQTT.
//
// The main types are:
//   - [Server] accepts TCP and WebSocket connections and runs the protocol's [Handler] on each.
//   - [Conn] provides login and a write buffer.
//   - [Replies] keeps responses in request order.
//   - [PendingRequests] limits the work that a client's requests leave unfinished.
//   - [Consumer] delivers messages from a queue for as long as the client can accept them.
//
// Each protocol implements its own encoding, sessions, heart-beats and acknowledgement tracking.
//
// # Delivery
//
// A Consumer repeats these steps (deliverAll) until its queue is empty or it runs out of room:
//  1. It asks the protocol's [Sink] for credit: how much the client accepts.
//  2. It receives a batch. Before the core leases each message, the consumer grants it by reserving memory
//     (batchMemory) and, optionally, space in the write buffer that the connection's consumers share.
//  3. It offers the batch to the Sink, which encodes messages into the write buffer. The reservations then end.
//
// Messages that the Sink does not take are requeued, or held for the next offer. A Sink can also set a message aside to
// let later ones pass, and recall it afterward. Recalled messages are older than all others, so they go first.
//
// # Goroutines
//
// An idle TCP connection has one goroutine, which runs the Handler. Writes and deliveries run on a shared
// worker pool. A Consumer needs no goroutine while its queue is empty: a [core.Watch] callback wakes it.
//
// # Locking
//
// Each Conn has one mutex, which also guards the protocol's state.
//   - Hold it when calling a method whose name ends in Locked.
//   - Do not hold it when calling any other method that blocks.
//   - Never hold it when calling the core. The core runs callbacks under its own locks, and those callbacks take the
//     mutex, so this could deadlock.
//
// Any release can change this package. A plugin that imports it should pin the broker's version.
package push
