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
//
// # Upgrading Raft
//
// The package relies on behaviors of etcd's Raft that its API does not promise. The tests in library_test.go fail if one
// of them changes.
//
//   - storage.placeholderEntry: Raft takes an empty entry in place of an unreadable one, and passes it on only in a Ready.
//   - Node.forgeHeartbeat: a heartbeat that the leader never sent keeps it in office, but commits and confirms nothing.
//   - Node.shortenProbe: entries that are removed from a probe follow as soon as the follower has accepted it.
//   - Node.forgeAppendResponse: a response with a higher term moves a node to that term, without a vote or a leader.
//   - Node.reportThirdLink: Raft ignores the Reject field of a heartbeat's response.
package consensus
