// Package cluster replicates the broker's state. Every node applies the same replicated log of changes, and a
// lease stored in that log determines which node may write.
//
// # Overview
//
// A [Log] assigns each record a sequence number. Package jetstream implements it, and clustertest has an
// in-memory version with fault injection. A [Store], such as storage.DB, holds a node's state. A [Member]
// connects the two:
//
//   - As a standby, it applies the log and does not run the core.
//   - If no valid record arrives for one lease duration, it starts a failover. It applies the remaining
//     records and appends a new epoch record, on the condition that the log has not grown. If it has, a
//     [WrongLastError] says where it now ends. Any other way of asking may give a stale answer.
//   - As the primary, it runs the core through [Options].Lead. The [Lease] passed to Lead is the core's
//     Committer for one epoch.
//
// [Record] defines the record format. [Chain] is the deterministic state machine that every node uses to
// interpret records, including its own.
//
// # Invariants
//
//   - A store contains only changes from the log. Each batch is stored together with its position, so it is
//     applied exactly once.
//   - A change is reported as committed once its record and all earlier ones have been acknowledged at the
//     expected sequence numbers and applied. The first record that fails ends the lease, and the outcome of
//     all records in flight is then unknown.
//   - A deposed primary cannot change the state. Conditional appends alone do not ensure that, because its
//     second record in flight can succeed although its first failed. An epoch record is therefore appended
//     atomically with as many pad records as a primary may have in flight. In addition, records from a lower
//     epoch are skipped.
//   - The primary responds to clients only until 80% of the lease duration has passed since it sent its
//     latest acknowledged record. A standby waits the full duration after receiving that record. Each uses
//     its own clock. Clock rates must agree within 20%; clock offsets do not matter.
//   - A record that is not stale and does not continue the chain means that the log lost acknowledged records
//     or that this node's state is wrong. The member stops with [ErrDiverged].
//   - The log is trimmed only up to the position that all brokers in the trim set have on stable storage. The
//     set is replicated state ([TrimSetRecord]), and the records a broker needs are kept until its removal
//     from the set is committed.
//   - The log never fills up. First a broker that lags by half the capacity is removed from the trim set,
//     then producers are rejected, then batches block. Space is reserved for the records needed to recover.
//   - An abandoned log is replaced by one of the next generation, which continues from one node's state
//     ([Reseed]). A node with an empty or different state cannot follow it.
//   - A snapshot may overwrite a store only if [CompareHistories] proves that it contains the store's changes.
//
// # Concurrency
//
// The goroutine of [Member.Run] follows the log, promotes the node and maintains the lease. It owns the chain
// and all writes to the store, and runs the callbacks of Log.Tail and Lease.Submit. Lead runs in its own
// goroutine and may read the store until it returns. Calls to Submit must not be concurrent. [Lease.Valid],
// [Member.LeaseValid] and [Member.HandleReport] may be called from any goroutine; the lease must be checked
// immediately before each response is written. On the primary, another goroutine trims the log and commits
// its changes the same way as the core.
//
// # Lock order
//
// Lease.sendMu, Lease.notifyMu, Lease.mu. Member.reportsMu is never held with another lock. No lock is held
// during callbacks, except that OnFull runs under notifyMu and may run under sendMu. Log.Append, which does
// not block, is called under sendMu.
package cluster
