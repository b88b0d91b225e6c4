// Package stomp implements STOMP 1.0, 1.1 and 1.2, with the extensions that ActiveMQ and RabbitMQ clients
// expect. It builds on package push, whose goroutine and locking rules apply.
//
// # Connections
//
// One goroutine, the reader, executes the client's frames in order. It does not wait for their effects to be stored.
// A frame's reply is held back until the effects of that frame and all earlier frames are stored.
//
// The reader pauses while too many replies are held back, or while too many RECEIPT frames are unsent.
//
// Each subscription is a push.Sink. The messages that it delivers are leased to the connection. Any that are still
// unacknowledged when the connection ends are requeued.
//
// # Topics
//
// A topic subscription is a queue with a binding: a memory queue owned by the connection, or a stored queue
// if the subscription is durable. Topic names map to the core's syntax and back without loss; see
// match.AppendDotted and match.ParseDotted.
//
// # Invariants
//
//   - A RECEIPT is written only after its frame's effects are durable and all earlier replies are written.
//   - An ERROR is the last frame of a connection.
//   - A subscription's MESSAGE frames come after the RECEIPT for SUBSCRIBE and before the one for UNSUBSCRIBE.
//   - In auto mode, a message is deleted only after it has been written to the socket.
package stomp
