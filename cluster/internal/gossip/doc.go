// Package gossip provides node discovery. It maintains a list of members and their metadata with memberlist
// (SWIM) over UDP and TCP.
//
// # Overview
//
// [Start] joins the cluster through the seeds and keeps retrying while the node runs. [Gossip.Members]
// returns this node's current view, and [Gossip.Watch] signals the next change. Each member publishes its own
// [Node] metadata, of at most [MaxNodeBytes]. [Gossip.Call] sends a request to one member.
//
// All shards of a cluster share one gossip pool. Only [Gossip.WatchAll] returns the members of other shards. IDs and names
// are unique across shards.
//
// # Invariants
//
//   - Gossip is advisory. The log determines the primary, and the log's Raft membership is fixed once the
//     cluster has formed. Views can differ between nodes, and gossiped positions are always stale.
//   - A member reported as [Dead] may only be slow, so that report must never trigger a failover.
//   - A member keeps its ID across restarts, unless its address changes ([MovedID]). [Gossip.Conflict]
//     reports duplicate IDs and names, which are never resolved silently.
//   - [Left] means that the node announced its departure. A peer that missed the announcement sees it as
//     dead.
//   - Traffic is encrypted and authenticated with the key. Without a key, only loopback is allowed. Packets
//     with another cluster's label are dropped.
//
// # Concurrency
//
// All methods are safe for concurrent use. One goroutine joins the seeds and another publishes metadata; Leave and
// Close wait for both, and for the goroutines of calls.
//
// The memberlist library holds its own lock while it calls this package's callbacks. Those
// callbacks therefore hold Gossip.mu only briefly and never call back into memberlist.
package gossip
