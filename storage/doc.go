// Package storage persists the core's state in Pebble. Each change is stored atomically and, by default, is
// durable before it is acknowledged. Memory mode uses the same engine on an in-memory file system, without a
// write-ahead log (WAL). FORMAT.md describes every key and value.
//
// # Pebble terms
//
// Pebble appends each batch of writes to the WAL and to a memtable, its in-memory write buffer. A flush writes
// memtables to immutable files called tables. A delete only adds a marker, or tombstone. The space is freed later, when
// a compaction merges tables. The manifest is the file that lists the tables in use.
//
// # Invariants
//
//   - [Encode] is a pure function of the change, so databases that applied the same changes are identical.
//   - A message key is written once (SET) and deleted once (SINGLEDEL). Each change must therefore be applied
//     exactly once, which is why every batch records its position.
//   - Submit callbacks run one at a time, in submission order. With SyncCommit, success implies fsync. With
//     SyncInterval, it implies that the operating system has the change.
//   - After the first failure, no change is reported as committed and nothing more is written to the WAL.
//   - A replicated database accepts changes only through [DB.Apply], which does not wait for fsync. A crash may
//     lose the latest changes, but leaves no gaps. The lost changes are recovered from the replication log.
//   - Every scan has lower and upper bounds, so it never iterates over unrelated tombstones.
//   - An idle database does no background work, apart from Pebble's scheduler and the periodic scrub.
//
// # Goroutines
//
// A commit passes through three goroutines:
//  1. The caller of Submit encodes the change as a batch.
//  2. The applier writes the batch to the WAL and memtable. A stuck write therefore cannot block Submit forever.
//  3. The syncer waits for the fsync and runs the callback. With SyncNever, the applier runs the callback instead.
//
// After a failure or Close, a temporary goroutine calls the remaining callbacks with an error.
//
// A watcher goroutine checks the free disk space and the WAL size. Writes and Pebble events wake it, and it also polls
// twice per second while the disk is full. After any write runs out of space, the disk counts as full for a short time,
// even if it reports free space. [DB.BeginShutdown] starts another goroutine, which polls for stalled commits until the
// database fails or closes.
//
// After a flush, one more goroutine moves the tables of growing backlogs to a lower level; see backlog.go.
//
// # Failures
//
// Pebble panics or exits if it cannot write its WAL or manifest. guardFS intercepts these errors, marks the
// database as failed and blocks the calling goroutine forever. The files then stay unchanged
// and the process can shut down cleanly. The directory remains locked until the process exits.
//
// Running out of disk space or file descriptors does not mark the database as failed. Pebble retries flushes and
// compactions after a delay. Writes to the WAL and manifest wait until the shortage ends. Once BeginShutdown has been
// called, they wait only for a limited time.
//
// Three rules let consumers free space on a full disk by deleting messages:
//   - Compactions leave the last free space to the WAL and flushes, so that deletes can still commit.
//   - Deletes are flushed and compacted every few seconds. Pebble would otherwise wait for more writes.
//   - No flush is requested while another is pending. That saves memtable and WAL capacity for deletes; see rotate.go.
//
// # Lock order
//
//   - DB.writing is held during each WAL write, so that a checkpoint can pause writers. Only Pebble acquires further
//     locks while it is held.
//   - pipeline.callbackMu is acquired before pipeline.mu. Neither is held during Pebble I/O.
//   - Submit callbacks run with only callbackMu held.
//   - Pebble's event listeners and guardFS may acquire pipeline.mu, but never callbackMu.
package storage
