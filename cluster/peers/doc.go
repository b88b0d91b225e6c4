// Package peers implements the requests between cluster nodes: status, snapshot transfer, state comparison,
// progress reports and handover. It uses the nodes' NATS connections to the log servers.
//
// # Protocol
//
// A [Server] handles a node's requests on two subjects, lease.peer.CLUSTER.all and
// lease.peer.CLUSTER.node.NODE, with dots in the node name replaced by "=". A request is one JSON object. A
// response is JSON, file contents, or a Lease-Error header with an error kind and message. Anyone who can
// publish on these subjects can read the entire state, so shared NATS servers must restrict them.
//
// Brokers broadcast their progress ([cluster.Report]) on lease.peer.CLUSTER.reports.
//
// [Peers] is the client. Its results are self-reported and may be stale. They never determine the primary.
//
// # Invariants
//
//   - Versions can be mixed. Unknown JSON fields are ignored, and every other addition is a [Feature].
//   - Input from peers is size-limited and validated before use. A panic in a handler becomes an error
//     response.
//   - A fetched snapshot exists only if it is complete, verified by each file's length and hash, and on
//     stable storage.
//   - While a directory is being replaced, either the old or the new one is always recoverable; see
//     [Replace].
//   - A served snapshot pins the log at its position, because the node that restores it needs all later
//     records. Nodes include the pinned position in their reports.
//
// # Concurrency
//
// All functions are safe for concurrent use, except on the same directory. Each request runs in its own
// goroutine, so the callbacks in [Options] are called concurrently. [Server.Close] waits for them.
//
// # Lock order
//
// Server.mu and checkpointStore.mu are never held together, during I/O or during callbacks.
package peers
