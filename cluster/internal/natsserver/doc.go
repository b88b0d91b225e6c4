// Package natsserver embeds the NATS server. It holds everything that depends on one NATS release: the unexported
// functions in linkname.go, the file formats in check.go and offline.go, and the Raft subjects in fence.go. No other
// product package imports nats-server. TestNATSVersionIsTheTestedOne lists what to review for another release.
//
// [Start] runs a node's server, which stores one replica of the log and carries messages between nodes. Package
// jetstream implements the log on a connection to that server. [StartLocal] runs a server for the links between shards.
//
// # Elections
//
// NATS takes several seconds to notice the loss of a Raft leader. [Server.Elect] starts an election at once; see
// ADR 10.
//
// # Commits
//
// The Raft leader writes an entry while its followers do, and commits only after its own fsync. See overlap.go and ADR 7.
//
// # Damage
//
// [Start] checks the files before NATS reads them, and moves a damaged log aside. A replica that may have lost entries
// is fenced: it stays out of elections until it has caught up. See ADR 14.
//
// # Full disks
//
// The log is suspended before the disk is full, and resumed when there is room. If a write fails nevertheless, NATS is
// stopped before it can delete anything. See ADR 24.
package natsserver
