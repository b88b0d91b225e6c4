// Package definitions holds the users, access keys, permissions, roles, quotas and policies of a broker or cluster.
//
// Every node has a [Store] with all entries in memory. The primary of shard 0, or a standalone broker, is the only
// writer. The other nodes follow it. Entries come from the API ([Store.Apply]) and from edits
// of each node's files. ADR 41 gives the rule for files and its reasons.
package definitions
