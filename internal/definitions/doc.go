// Package definitions holds the users, access keys, permissions, roles, quotas and policies of a broker or cluster.
//
// Every node has a [Store] with all entries in memory. The primary of shard 0, or a standalone broker, is the only
// writer. The other nodes follow it.
//
// The access rules in the files of a standalone broker apply at once, and its policies and quotas through
// [Store.ApplyPending]. In a cluster, files seed the entries, which then change only through
// [Store.Apply] and [Store.ApplyFiles]. ADR 41 gives the reasons.
package definitions
