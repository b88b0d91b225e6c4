// Package cluster replicates the broker's state. Every node applies the same replication log of changes, and a
// lease stored in that log determines which node may write.
//
// # Overview
//
// A [Log] assigns each record a sequence number. Packages raftlog and sqllog implement it, and clustertest has an
// in-memory version with fault injection. A [Store], such as storage.DB, holds a node's state. A [Member]
// connects the two:
//
//   - As a standby, it applies the log and does not run the core.
//   - If no valid record arrives for one lease duration, it starts a failover. If [Member.SuspectPrimary] has reported
//     a likely crash, it waits only 15% of that time. To take over, the member applies the remaining records and
//     appends a new epoch record. If the log has grown meanwhile, that append fails with a [WrongLastError], from which
//     the member learns the log's last sequence number. That number is always current; other ways to find the end of
//     the log may return a stale value.
//   - As the primary, it runs the core through [Options].Lead. The [Lease] passed to Lead is the core's
//     Committer for one epoch.
//
// [Record] defines the record format. [Chain] is the deterministic state machine that decides which records to apply.
// Every node passes all records through its Chain, including the records that it wrote itself.
//
// # Invariants
//
//   - A store contains only changes from the log. Each batch is stored together with its position, so it is
//     applied exactly once.
//   - A change is reported as committed once its record and all earlier ones have been acknowledged at the
//     expected sequence numbers and applied. The first record that fails ends the lease, and the outcome of
//     all records in flight is then unknown.
//   - A deposed primary cannot change the state. Suppose it has records 10 and 11 in flight when the new
//     primary's epoch record takes number 10. The log rejects the old record 10, but would accept 11. The new
//     primary therefore appends empty pad records atomically with its epoch record, one for each record that
//     could be in flight. In addition, nodes skip records from a lower epoch.
//   - The primary responds to clients at once only within its cover: 12% of the lease duration after it sent its
//     latest acknowledged record. Any other response waits for the log; see [Lease.Confirm].
//   - Load never ends a lease. The bytes in flight follow the log's progress, and only a log that acknowledges nothing
//     for [GraceLeases], a rejected record or news of a later epoch deposes the primary.
//   - No standby takes over during the primary's cover. The primary announces the length of its cover atomically with
//     its epoch record. After receiving a record, a standby waits at least 1.25 times that length before taking over.
//     If no cover was announced, it waits a full lease duration. Each node uses its own clock. Clock rates must agree
//     within 20%; clock offsets do not matter.
//   - Each record contains the hash of an earlier one. A late write from a deposed primary can cause a harmless
//     mismatch; see [Chain]. Any other mismatch means that the log lost acknowledged records or this node's state is
//     wrong. The member then stops with [ErrDiverged]. It also stops, instead of taking over, if the log holds another
//     record in the place of the last one that it applied.
//   - The trim set lists the brokers for which log records are kept. A record is trimmed only once all of
//     them have it on stable storage. The set is itself replicated ([TrimSetRecord]), and removing a broker
//     takes effect only when that change is committed.
//   - With [Checkpoints], a record is trimmed only once a complete checkpoint in the log includes it.
//   - The log never fills up. As it grows, the primary first removes from the trim set any broker that lags
//     by half the log's capacity. Next it rejects producers, and finally it makes batches wait for space.
//     Some space is reserved for the records needed to recover.
//   - If a log must be abandoned, [Reseed] starts a new one (the next generation) from one node's state. A
//     node with an empty or different state cannot follow the new log.
//   - A snapshot may overwrite a store only if [CompareHistories] proves that the snapshot contains all of the
//     store's changes.
//
// # Concurrency
//
// The goroutine of [Member.Run] follows the log, promotes the node and commits its records. It owns the Chain and all
// writes to the store, and runs the callbacks of Log.Tail and Lease.Submit. Options.Lead runs in its own goroutine, and
// may read the store until Lead returns. On the primary, a goroutine that never uses the disk renews the lease, and
// others trim the log and write checkpoints. They commit their changes through the Lease, just as the core does.
// Calls to Lease.Submit must not be concurrent.
// [Lease.Valid], [Member.LeaseValid] and [Member.HandleReport] may be called from any goroutine. [Lease.Confirm] may be
// called from any goroutine except the one that runs Member.Run.
//
// # Lock order
//
// Locks are acquired in this order: Lease.sendMu, Lease.notifyMu, Lease.mu. Member.reportsMu is never held with another
// lock. Callbacks run without locks, except for OnFull: it runs with notifyMu held, and sometimes with sendMu too.
// Log.Append, which does not block, is called with sendMu held.
package cluster
