// Package amqp implements AMQP 1.0 (OASIS Standard, October 2012) as a replacement for ActiveMQ's AMQP connector. It builds
// on package push, whose goroutine and locking rules apply, and on package destination. Package wire is the codec, and
// package convert converts messages.
//
// # Connections
//
// One goroutine, the reader, handles the client's frames in order. It waits for earlier messages and outcomes to be
// stored only where the client relies on that: before a drain, a browse, a rollback or the end of a link. It also pauses
// while too many of them are pending, or while too many responses are unsent.
//
// The broker responds on the channel and with the handle that the client chose. A link is a producer, on which the client
// sends, or a consumer, on which it receives. A producer whose target is the coordinator carries transaction requests.
//
// # Invariants
//
//   - A message is accepted only once it is durable.
//   - A request whose outcome is unknown gets no response. The connection closes, so that a failover client repeats it.
//   - A message is deleted without the client's outcome only if the client asked for settled transfers.
//   - A protocol violation closes the connection. Any other failure rejects one message or detaches one link.
package amqp
