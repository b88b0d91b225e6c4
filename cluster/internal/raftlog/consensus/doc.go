// Package consensus is the deterministic state machine of one log replica. It drives etcd's Raft, and has no goroutines,
// clock or sockets, so a simulation can run it. See ADR 10.
//
// # Driving a node
//
// The caller passes time ([Node.Tick]), messages ([Node.Step]) and requests ([Node.Submit]) to a [Node], and then calls
// [Node.Flush]. One goroutine saves the results of [Node.TakeWrites] and reports that with [Node.Saved]. Once [Node.Err]
// returns an error, the node does nothing more, as after a crash. The caller replaces it when the disk works again.
//
// # Invariants
//
//   - There are always three voters, with the IDs 1, 2 and 3.
//   - The leader checks a request against the end of its own log, and proposes only those that succeed. Raft commits an
//     entry only together with the entries before it, so the check still holds when the entry is applied.
//   - The leader refuses a request only after it has confirmed its leadership, and has committed the entries that caused
//     the refusal.
//   - A replica that may have forgotten something is fenced; see survey.
//   - Raft never sees a storage error, because it would panic.
//
// A Node is not safe for concurrent use.
package consensus
