package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/leasemq/broker/core/change"
)

// Entry is an encoded record and its sequence number.
type Entry struct {
	Seq  uint64
	Data []byte
}

// LogInfo describes the contents of the log. It may be stale.
type LogInfo struct {
	First uint64 // oldest sequence number; Last+1 if the log is empty
	Last  uint64 // newest sequence number; 0 if nothing was ever appended
	Bytes uint64 // total size of the records
	// MaxBytes is the capacity, within which the primary keeps the log. Zero means unlimited.
	MaxBytes uint64

	// The remaining fields are for a log that frees the space of trimmed records later; see Checkpoints.Rotate.
	Reclaiming   bool   // the log is waiting to free some space, and cannot rotate until it has
	TrimmedBytes uint64 // size of the trimmed records whose space it can free only after the next rotation
}

// Log is the replication log. Records have consecutive sequence numbers starting at 1. They are immutable and
// are removed only by Trim. All methods are safe for concurrent use.
type Log interface {
	// Generation identifies the log. A log that replaces another has a higher generation.
	Generation() uint32
	// Info returns the log's bounds and size, which may be stale.
	Info(ctx context.Context) (LogInfo, error)
	// Append stores data at sequence number prev+1, provided that the log ends at prev. It does not block. Records from
	// one caller are sent in call order.
	//
	// The done callback receives the outcome:
	//   - A nil error means that a majority has the record on stable storage.
	//   - A *WrongLastError or an error wrapping ErrRefused means that nothing was stored.
	//   - Any other error leaves the outcome unknown. The record may still be stored later.
	//
	// Callbacks may run on any goroutine and in any order. Each runs at least once, and only its first call counts.
	Append(prev uint64, data []byte, done func(seq uint64, err error))
	// AppendAtomic appends the records after sequence number prev, storing either all of them or none. It returns the
	// sequence number of the first, and has the same errors as Append.
	AppendAtomic(ctx context.Context, prev uint64, records [][]byte) (first uint64, err error)
	// Read calls visit, in order, for each record with a sequence number in the range [from, to]. It returns any error
	// from visit. If a record in the range was trimmed, the error wraps ErrTrimmed. Shortly after a Trim, however, a
	// lagging replica may still return the trimmed records.
	Read(ctx context.Context, from, to uint64, visit func(Entry) error) error
	// Tail calls visit for all existing and future records from the given sequence number, in order, without
	// gaps and on the caller's goroutine. It returns when ctx ends, visit returns an error or reading fails.
	Tail(ctx context.Context, from uint64, visit func(Entry) error) error
	// Trim removes all records up to and including seq. It may keep those of the latest append.
	Trim(ctx context.Context, seq uint64) error
}

// LeaderMover is a Log that can move its leader to another node. The leader is the replica that orders appends.
//
// Keeping the leader off the primary's node speeds up failover. If one node had both roles and failed, a standby would
// have to wait for the log to elect a new leader before taking over.
type LeaderMover interface {
	// Leader returns the node that leads the log. It may wait for an election.
	Leader(ctx context.Context) (node string, err error)
	// Leading returns a channel that signals repeatedly for as long as this node is the log leader. An implementation
	// that has no such signal may return a nil channel.
	Leading() <-chan struct{}
	// NextLeader chooses a node that could replace the current leader and is not among those to avoid. It fails if there is none.
	NextLeader(ctx context.Context, from string, avoid []string) (node string, err error)
	// MoveLeader moves leadership from one node to another and waits for the new leader. Concurrent appends may be
	// delayed or rejected.
	MoveLeader(ctx context.Context, from, to string) error
}

// LocalLog is a Log that may have a replica in this process.
type LocalLog interface {
	// Isolated reports whether this process has a replica that is cut off from the others. An append would wait, and might be
	// stored when the partition heals. Isolated does not block.
	Isolated() bool
}

// Errors returned by a Log.
var (
	ErrRefused = errors.New("log refused the record")      // nothing was stored
	ErrUnknown = errors.New("log did not respond in time") // the record may be stored, now or later
	ErrTrimmed = errors.New("the requested log records have been trimmed")
	// ErrSuperseded means that a later generation exists, which the caller can open instead.
	ErrSuperseded = errors.New("there is a later generation of the log")
)

// WrongLastError means that Log.Append was rejected because the log does not end where the caller expected. Last is the
// log's last sequence number. Unlike Log.Info, the value is never stale.
type WrongLastError struct{ Last uint64 }

// Error implements the error interface.
func (e *WrongLastError) Error() string { return fmt.Sprintf("last sequence of the log is %d", e.Last) }

// LastSeq returns the sequence number of the log's newest record, or 0 if nothing was ever appended. Unlike Log.Info,
// it accepts an answer only from a leader of the log, so it fails during an election.
//
// It is a query that poses as a write: an append that the log always refuses. The refusal stores nothing, and its
// WrongLastError is never stale.
func LastSeq(ctx context.Context, log Log) (uint64, error) {
	const unreachableSeq = 1 << 56 // no log gets this long
	pad := Record{Kind: KindPad, Epoch: 1}
	_, err := log.AppendAtomic(ctx, unreachableSeq, [][]byte{pad.Append(nil)})
	if wrong, ok := errors.AsType[*WrongLastError](err); ok {
		return wrong.Last, nil
	}
	return 0, cmp.Or(err, ErrUnknown)
}

// Store is the local state to which a member applies the log.
type Store interface {
	// Apply atomically writes the changes and their log position, without waiting for an fsync. If the list of changes
	// is empty, Apply only advances the position. If Apply returns an error, the node stops. It must keep no
	// reference to the changes, whose memory is reused.
	Apply(at change.LogPosition, changes []*change.Change) error
	// Applied returns the log position of the most recently applied batch.
	Applied() change.LogPosition
	// SyncApplied makes all applied batches durable and returns the durable position.
	SyncApplied() (change.LogPosition, error)
	// Record returns a copy of the named metadata value, such as TrimSetRecord, or nil if it does not exist. These
	// values are entries in the store, not log records.
	Record(name string) ([]byte, error)
	// Checkpoint writes a snapshot to dir, which must not exist, and returns the snapshot's log position. A peer
	// restores such a snapshot when it needs log records that have been trimmed.
	Checkpoint(dir string) (change.LogPosition, error)
}

// ErrFormat means that a log or a node's data directory has an earlier or a newer format than this binary reads. Such
// data is not damaged and may be the only copy, so the caller must leave it untouched.
var ErrFormat = errors.New("unsupported cluster data format")

// CheckFormat returns an error that wraps ErrFormat unless found equals supported. The error refers to the data by name.
func CheckFormat(name string, found, supported int) error {
	switch {
	case found > supported:
		return fmt.Errorf("%w: a newer version of the broker wrote %s in format %d, "+
			"and this version reads only format %d; run the newer version",
			ErrFormat, name, found, supported)
	case found < supported:
		return fmt.Errorf("%w: an earlier version of the broker wrote %s, and this version reads only format %d; "+
			"run 'broker backup create' with the earlier version, "+
			"and then 'broker restore --node' with this one, for empty data directories and an empty log",
			ErrFormat, name, supported)
	}
	return nil
}
