// Package openwire implements OpenWire, the protocol of ActiveMQ's own JMS clients. It builds on package push, whose
// goroutine and locking rules apply, and on package destination. Package wire is the codec, package jms converts
// messages, and package dedup recognizes replayed sends.
//
// # Connections
//
// One goroutine, the reader, executes the client's commands in order. It does not wait for sends, acknowledgements or
// commits to be stored. Each response names its command, so responses need not be in order. The reader pauses while too
// many commands await their commit, or while too many responses are unsent.
//
// The broker keeps no state for a JMS session, because every consumer and producer ID includes its session's number.
//
// # Deliveries
//
// The client implements the acknowledgement modes and redelivers messages itself after a rollback. A message therefore
// stays leased to the connection until the client acknowledges it, closes its consumer or disconnects.
//
// # Invariants
//
//   - A response is written only after its command's effects are durable.
//   - A command whose outcome is unknown gets no response. The connection closes, so that a failover client replays it.
//   - A message in a stored queue is never deleted merely because it was written to the socket.
//   - An XA branch commits in one phase, with the work of all its connections. A prepare is never confirmed.
//   - An exception's class is always one of the constants in this package.
package openwire
