// Package stomp implements STOMP 1.0, 1.1 and 1.2, with the extensions that ActiveMQ and RabbitMQ clients
// expect. It builds on package push, whose goroutine and locking rules apply.
//
// # Connections
//
// The reader executes frames in order without waiting for their commits. A frame reserves a reply, which is
// sent once the frame and all earlier frames have committed. The reader pauses while too many replies are
// pending or too many receipts are unread.
//
// Each subscription is a push.Sink. Its deliveries are leases owned by the connection and released when it
// ends.
//
// # Topics
//
// A topic subscription is a queue with a binding: a memory queue owned by the connection, or a stored queue
// if the subscription is durable. Topic names map to the core's syntax and back without loss; see
// topicFilter.
//
// # Invariants
//
//   - A RECEIPT is written only after its frame's effects are durable and all earlier replies are written.
//   - An ERROR is the last frame of a connection.
//   - A subscription's MESSAGE frames come after the RECEIPT for SUBSCRIBE and before the one for UNSUBSCRIBE.
//   - In auto mode, a message is deleted only after it has been written to the socket.
package stomp
