// Package relay lets clients connect to any node. A standby's [Forwarder] proxies client TCP connections to
// the primary, whose [Receiver] passes them to the frontends as if the clients had connected directly.
// [TrustProxies] does the same for the clients of an external load balancer.
//
// # Protocol
//
// Each client connection gets its own connection between the nodes, so a slow reader blocks no other. It uses
// mutual TLS with the ALPN protocol "leasemq-relay/1". It starts with a PROXY protocol version 2 header that
// carries the client's address, the standby's address and, in a TLV of type 0xE0, the listener name, such as
// "stomp". All further bytes are copied unchanged, so client TLS terminates at the frontend. The exceptions are the
// TLS records that start with the value of the optional TLV 0xE1. They report the client's room for output; see room.go.
//
// Each standby also keeps one connection with the listener name "_watch", on which it probes the primary; see
// [Forwarder.Watch].
//
// # Invariants
//
//   - A Receiver accepts PROXY headers only from peers with a cluster certificate. An invalid header closes the
//     connection.
//   - The relay never responds to a client itself. Without a primary, a connection waits for a limited time
//     and is then closed.
//   - Only the primary has listeners for relayed connections. Any other node closes a relayed connection, so
//     nothing is relayed twice.
//   - Connections are closed when [Forwarder.SetPrimary] changes the primary or the epoch, or when
//     [Forwarder.Watch] finds the primary unreachable. The primary closes its ends when the standby's probes stop.
//   - Each direction holds at most one buffer, so backpressure reaches the sender.
//   - Half-closes are propagated. If the client half-closes, the primary may keep writing indefinitely. If the
//     primary half-closes, the client has a limited time to finish writing.
//
// # Concurrency
//
// All methods are safe for concurrent use. Each Serve waits for the goroutines that it starts: two or
// three per Forwarder connection and one per Receiver handshake or watch connection. The caller of Accept owns the
// connections from a Receiver's listener.
//
// # Lock order
//
// Forwarder.mu and Receiver.mu are never held together or during I/O.
package relay
