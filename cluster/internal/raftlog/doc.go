// Package raftlog implements the replication log on the cluster's own nodes. See ADR 10.
//
// Each of the three log members runs a [Replica]. It connects the state machine of package consensus to the disk (package
// wal), to the clock and to the other two members. Every node, with or without a replica, uses the log through a [Client].
//
// # Streams
//
// Each pair of replicas shares one stream, which the member with the lower name opens. A new stream replaces the old one.
//
// A client keeps a stream to each member. A member announces on it when it begins and ceases to lead, and the client sends
// its requests to the one that leads in the highest term. When that changes, the client sends its pending requests again,
// in order. That is safe, because each change states the condition under which it takes effect.
//
// A client reads from its own node's replica while that has a leader, and otherwise from the leader.
//
// # Queries that pose as writes
//
// The leader responds to opInfo from its own state, which is stale if it has been deposed. It refuses a change only after a
// quorum has confirmed its leadership, and the refusal holds the log's bounds. [Client.Generation] and cluster.LastSeq need
// current bounds, so each requests a change whose condition never holds. Neither stores anything.
//
// # Lock order
//
// Replica.mu and Client.mu are never held together, so a disk that blocks a replica does not block the appends of its node.
// Either may be held while a frame is queued on a stream, or while a stream is closed. Replica.mu is also held while Raft
// reads old entries from the disk, which takes at most maxReadTime.
package raftlog
