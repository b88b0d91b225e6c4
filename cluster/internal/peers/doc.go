// Package peers implements the requests between cluster nodes: status, snapshot transfer, state comparison,
// progress reports and handover. Each node runs its own NATS server, to which the others connect as clients; see [Mesh].
//
// # Protocol
//
// A [Server] handles a node's requests on the subject lease.peer.CLUSTER.node.NODE, with dots in the node name replaced by
// "=". A request is one JSON object. A response is JSON, file contents, or a Lease-Error header with an error kind and
// message. Anyone who can connect to the server can read the entire state.
//
// Brokers broadcast their progress ([cluster.Report]) on lease.peer.CLUSTER.reports.
//
// [Peers] is the client. Each response is a node's own view of itself and may be stale. Responses are therefore
// never used to decide which node becomes the primary.
//
// # Invariants
//
//   - Nodes may run different versions. A node ignores JSON fields that it does not know. Any other addition
//     to the protocol must be announced as a [Feature].
//   - Input from peers is size-limited and validated before use. A panic in a handler becomes an error
//     response.
//   - A downloaded snapshot appears in its destination directory only once it is complete and on stable
//     storage. The length and hash of each file are verified first.
//   - While a directory is being replaced, either the old or the new one is always recoverable; see
//     [Replace].
//   - A node that restores a snapshot needs all later log records. The node that serves the snapshot therefore
//     includes its position in progress reports, which keeps those records from being trimmed (a pin).
//
// # Concurrency
//
// All functions are safe for concurrent use, but two calls must not work on the same directory at once. A Server
// handles each request in its own goroutine, so the callbacks in [Options] are called concurrently. [Server.Close]
// waits for running callbacks to return.
//
// # Lock order
//
// Server.mu and checkpointStore.mu are never held together. Neither is held during I/O or during callbacks.
package peers
