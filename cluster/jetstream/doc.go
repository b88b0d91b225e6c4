// Package jetstream implements the replicated log on NATS JetStream, as one file-backed stream with three
// replicas that fsync before they acknowledge. The NATS servers are either embedded in the brokers
// ([StartServer]) or external.
//
// # Assumptions
//
//   - The stream leader compares each record's expected last sequence number with the end of the log, and its
//     "wrong last sequence: N" error reveals that end. Reads are not linearizable: a lagging replica or
//     deposed leader may serve them. They are retried until they return the records known to exist.
//   - Records are published as plain NATS messages with this package's own reply inbox. Unacknowledged
//     records are resent in order to the current leader. Each names its predecessor's sequence number, so it
//     is stored there or not at all. Records have no message ID, because JetStream would acknowledge a
//     duplicate without appending it.
//   - After a timeout, or any error other than a definite rejection, the outcome is unknown. Reading the
//     record at that sequence number resolves it.
//   - Embedded servers start an election as soon as the leader is lost. NATS alone would take several
//     seconds; see ADR 10.
//   - The leader broadcasts each record that it stores. Tail subscribes to that broadcast, and reads any missed
//     records from the stream. It avoids JetStream consumers, which can stall for many seconds after a server fails.
//
// [Open] rejects servers and streams that do not meet these assumptions.
//
// # Damage
//
// [StartServer] checks the files before NATS reads them, and moves a damaged log aside. A replica that may have
// lost entries is fenced: it stays out of elections until it has caught up. See ADR 14.
//
// # Concurrency
//
// A Log is safe for concurrent use. Append callbacks can run on any goroutine, including the caller's, and in
// any order.
package jetstream
