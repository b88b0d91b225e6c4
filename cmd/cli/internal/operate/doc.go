// Package operate implements the commands for a node's status, reloads and clock, and for clusters, shards, backups
// and the store.
package operate
