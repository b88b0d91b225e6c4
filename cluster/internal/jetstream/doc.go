// Package jetstream implements the replication log on NATS JetStream, as one file-backed stream with three
// replicas that fsync before they acknowledge. It works over any NATS connection. The servers are either
// embedded in the brokers (package natsserver) or external.
//
// # Assumptions
//
//   - Each append states the sequence number at which it expects the log to end. If the log ends elsewhere,
//     the stream leader rejects the append with "wrong last sequence: N", where N is the end of its log.
//     It does so without a quorum, so after a partition, a deposed leader can report an old end for up to 20 s.
//   - Reads are not linearizable, because a lagging replica or deposed leader may serve them. A read is
//     retried until it returns the records that are known to exist.
//   - Records are published as plain NATS messages with this package's own reply inbox. Lost
//     records are resent in order to the current leader. That is safe, because a record can be stored only at
//     its expected sequence number. Records have no message ID, because JetStream would acknowledge a
//     duplicate without appending it.
//   - After a timeout, or any error other than a definite rejection, the record may or may not have been
//     stored. Reading the log at the record's sequence number shows which.
//   - Embedded servers start an election as soon as the leader is lost. NATS alone would take several
//     seconds; see ADR 10.
//   - The leader broadcasts each record that it stores. Tail subscribes to that broadcast, and reads any missed
//     records from the stream. It avoids JetStream consumers, which can stall for many seconds after a server fails.
//
// [Open] rejects servers and streams that do not meet these assumptions.
//
// # Concurrency
//
// A Log is safe for concurrent use. Append callbacks can run on any goroutine, including the caller's, and in
// any order.
package jetstream
