package raftlog

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/raftlog/consensus"
	"github.com/leasemq/broker/cluster/internal/raftlog/wal"
	"github.com/leasemq/broker/cluster/internal/transfer"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/wait"
)

const (
	// maxAppendBytes leaves room in a frame for the other entries of a Raft message. A record holds 256 KiB of changes.
	maxAppendBytes = 1 << 20
	// replicaExpiry is how long the leader's report on the replicas stays valid.
	replicaExpiry = 5 * time.Second
)

// ErrOlder means that the log is at an earlier generation than the caller's data, and is in use.
var ErrOlder = errors.New("the log is older than this node's data")

// Log is one generation of the log. It implements cluster.Log, and needs no closing.
type Log struct {
	c          *Client
	generation uint32
	maxBytes   int64
	replicas   atomic.Pointer[replicaReport]
}

var (
	_ cluster.LeaderMover = (*Log)(nil)
	_ cluster.LocalLog    = (*Log)(nil)
)

type replicaReport struct {
	states [consensus.Voters]consensus.ReplicaState
	at     time.Time
}

// Open returns the given generation of the log. It waits for a quorum until ctx ends.
//
// If the log is at an earlier generation, Open empties it and moves it to this one. Unless replaceEarlier is set, it does so
// only if the earlier one has never had a record, as after the loss of all replicas. Otherwise, the error wraps ErrOlder. If
// the log is at a later generation, the error wraps cluster.ErrSuperseded.
//
// The log only reports maxBytes as its capacity. The primary keeps within it.
func (c *Client) Open(ctx context.Context, generation uint32, replaceEarlier bool, maxBytes int64) (*Log, error) {
	op := consensus.OpReseedEmpty
	if replaceEarlier {
		op = consensus.OpReseed
	}
	r, err := c.reseed(ctx, op, generation)
	switch {
	case err != nil:
		return nil, err
	case r.Bounds.Generation > generation:
		return nil, cluster.ErrSuperseded
	case r.Bounds.Generation < generation:
		return nil, fmt.Errorf("%w: it is at generation %d, not %d", ErrOlder, r.Bounds.Generation, generation)
	}
	return &Log{c: c, generation: generation, maxBytes: maxBytes}, nil
}

// Generation implements cluster.Log.
func (l *Log) Generation() uint32 { return l.generation }

// checkGeneration returns an error that wraps cluster.ErrRefused if the leader has reported another generation.
func (l *Log) checkGeneration(b wal.Bounds) error {
	switch {
	case b.Generation > l.generation:
		return fmt.Errorf("%w: %w", cluster.ErrRefused, cluster.ErrSuperseded)
	case b.Generation < l.generation:
		return fmt.Errorf("%w: %w", cluster.ErrRefused, ErrOlder)
	}
	return nil
}

// Append implements cluster.Log. It fails once the log has made no progress for cluster.GraceLeases.
func (l *Log) Append(prev uint64, data []byte, done func(seq uint64, err error)) {
	records := [][]byte{data}
	if err := checkSize(records); err != nil {
		done(0, err)
		return
	}
	l.c.start(&call{
		request: request{Op: consensus.OpAppend, Generation: l.generation, Seq: prev},
		records: records,
		done:    func(r *response, _ [][]byte, err error) { done(l.appendResult(prev, r, err)) },
	})
}

// AppendAtomic implements cluster.Log.
func (l *Log) AppendAtomic(ctx context.Context, prev uint64, records [][]byte) (first uint64, err error) {
	if err := checkSize(records); err != nil {
		return 0, err
	}
	r, _, err := l.c.do(ctx, request{Op: consensus.OpAppend, Generation: l.generation, Seq: prev}, records)
	return l.appendResult(prev, r, err)
}

func checkSize(records [][]byte) error {
	if size := wal.RecordsBytes(records); size > maxAppendBytes {
		return fmt.Errorf("%w: an append of %d bytes exceeds the limit of %d", cluster.ErrRefused, size, maxAppendBytes)
	}
	return nil
}

func (l *Log) appendResult(prev uint64, r *response, err error) (first uint64, _ error) {
	switch {
	case err != nil:
		return 0, err
	case r.Outcome == consensus.Accepted:
		return prev + 1, nil
	case r.Outcome == consensus.Unknown:
		return 0, fmt.Errorf("%w: the record may have been stored and trimmed", cluster.ErrUnknown)
	case r.Bounds.Generation != l.generation:
		return 0, l.checkGeneration(r.Bounds)
	}
	return 0, &cluster.WrongLastError{Last: r.Bounds.Last}
}

// Trim implements cluster.Log.
func (l *Log) Trim(ctx context.Context, seq uint64) error {
	r, _, err := l.c.do(ctx, request{Op: consensus.OpTrim, Generation: l.generation, Seq: seq}, nil)
	if err != nil {
		return err
	}
	return l.checkGeneration(r.Bounds)
}

// Info implements cluster.Log. It asks the leader, and also refreshes the result of Replicas. Call it regularly, so that
// a replica that has stopped on a full disk can free the space of trimmed records.
func (l *Log) Info(ctx context.Context) (cluster.LogInfo, error) {
	r, _, err := l.c.do(ctx, request{Op: opInfo}, nil)
	if err != nil {
		return cluster.LogInfo{}, err
	}
	l.replicas.Store(&replicaReport{r.Replicas, time.Now()})
	if local := l.c.local; local != nil {
		local.committed.Store(&r.Bounds)
	}
	if err := l.checkGeneration(r.Bounds); err != nil {
		return cluster.LogInfo{}, err
	}
	return cluster.LogInfo{
		First: r.Bounds.Trimmed + 1, Last: r.Bounds.Last, Bytes: uint64(r.Bytes), MaxBytes: uint64(l.maxBytes),
	}, nil
}

// Replicas returns each replica's state by name, or nil if no leader has responded to Info recently. It does not block.
func (l *Log) Replicas() map[string]string {
	report := l.replicas.Load()
	if report == nil || time.Since(report.at) > replicaExpiry {
		return nil
	}
	states := map[string]string{}
	for i, name := range l.c.o.Members {
		switch report.states[i] {
		case consensus.Offline:
			states[name] = status.ReplicaOffline
		case consensus.Behind:
			states[name] = status.ReplicaBehind
		default:
			states[name] = status.ReplicaCurrent
		}
	}
	return states
}

// Apart returns the two members that reach the leader but not each other, or nil. Its source is that of Replicas.
func (l *Log) Apart() (members []string) {
	report := l.replicas.Load()
	if report == nil || time.Since(report.at) > replicaExpiry {
		return nil
	}
	for i, name := range l.c.o.Members {
		if report.states[i] == consensus.Apart {
			members = append(members, name)
		}
	}
	return members
}

// Tail implements cluster.Log.
func (l *Log) Tail(ctx context.Context, from uint64, visit func(cluster.Entry) error) error {
	return l.Read(ctx, from, math.MaxUint64, visit)
}

// Read implements cluster.Log. After a reseed, the error wraps both cluster.ErrTrimmed and cluster.ErrSuperseded.
func (l *Log) Read(ctx context.Context, from, to uint64, visit func(cluster.Entry) error) error {
	window := transfer.Window{Min: minReadBytes, Max: maxReadBytes}
	for from <= to {
		records, err := l.next(ctx, from, &window)
		if err != nil {
			return fmt.Errorf("read record %d: %w", from, err)
		}
		for _, data := range records {
			if from > to {
				break
			}
			if err := visit(cluster.Entry{Seq: from, Data: data}); err != nil {
				return err
			}
			from++
		}
	}
	return nil
}

// next waits for one or more records, starting at the given one.
func (l *Log) next(ctx context.Context, from uint64, window *transfer.Window) ([][]byte, error) {
	for ctx.Err() == nil {
		if local := l.c.local; local != nil {
			v := local.view.Load()
			if err := readable(v.applied, l.generation, from); err != nil {
				return nil, err
			}
			if records := local.read(v, l.generation, from, minReadBytes); records != nil {
				return records, nil
			}
			if v.hasLeader {
				select {
				case <-v.changed:
				case <-ctx.Done():
				}
				continue
			}
		}
		if records, err := l.fetch(ctx, from, window); records != nil || err != nil {
			return records, err
		}
	}
	return nil, ctx.Err()
}

// fetch asks the leader for records. It returns neither records nor an error if the caller should try again.
func (l *Log) fetch(ctx context.Context, from uint64, window *transfer.Window) ([][]byte, error) {
	began := time.Now()
	req := request{Op: opRead, Generation: l.generation, Seq: from, MaxBytes: uint32(window.Size())}
	r, records, err := l.c.do(ctx, req, nil)
	switch {
	case errors.Is(err, errExpired):
		return nil, nil
	case err != nil:
		return nil, err
	case r.Outcome == consensus.Refused:
		return nil, wait.Sleep(ctx, tickInterval)
	case records == nil:
		return nil, readable(r.Bounds, l.generation, from)
	}
	// A short response may have spent its time waiting for a record.
	if size := wal.RecordsBytes(records); size >= window.Size() {
		window.Observe(size, time.Since(began))
	}
	return records, nil
}

// readable returns an error that wraps cluster.ErrTrimmed if a log with the given bounds will never have the record.
func readable(b wal.Bounds, generation uint32, seq uint64) error {
	switch {
	case b.Generation > generation:
		return fmt.Errorf("%w: %w", cluster.ErrTrimmed, cluster.ErrSuperseded)
	case b.Generation == generation && seq <= b.Trimmed:
		return fmt.Errorf("the log starts at record %d: %w", b.Trimmed+1, cluster.ErrTrimmed)
	}
	return nil
}

// Leader implements cluster.LeaderMover. During an election, it waits for the result.
func (l *Log) Leader(ctx context.Context) (string, error) { return l.c.awaitLeader(ctx, "") }

// Leading implements cluster.LeaderMover.
func (l *Log) Leading() <-chan struct{} {
	if l.c.local == nil {
		return nil
	}
	return l.c.local.leading
}

// NextLeader implements cluster.LeaderMover. Its first choice is Options.Preferred, and its last is this node.
func (l *Log) NextLeader(ctx context.Context, from string, avoid []string) (to string, err error) {
	r, _, err := l.c.do(ctx, request{Op: opInfo}, nil)
	if err != nil {
		return "", err
	}
	if leader, _ := l.c.currentLeader(); leader != from {
		return "", fmt.Errorf("%s no longer leads the log", from)
	}
	o := &l.c.o
	for i, name := range o.Members {
		eligible := r.Replicas[i] == consensus.Candidate && name != from && !slices.Contains(avoid, name)
		better := to == "" || to == o.Node || name == o.Preferred
		if eligible && better {
			to = name
		}
	}
	if to == "" {
		return "", errors.New("no other replica is healthy, up to date and connected to the third")
	}
	return to, nil
}

// MoveLeader implements cluster.LeaderMover.
func (l *Log) MoveLeader(ctx context.Context, from, to string) error {
	if leader, _ := l.c.currentLeader(); leader != from {
		return fmt.Errorf("%s no longer leads the log", from)
	}
	_, _, err := l.c.do(ctx, request{Op: opTransfer, To: uint8(l.c.o.id(to))}, nil)
	if err == nil {
		_, err = l.c.awaitLeader(ctx, from)
	}
	if err != nil {
		return fmt.Errorf("move leader to %s: %w", to, err)
	}
	return nil
}

// Isolated implements cluster.LocalLog.
func (l *Log) Isolated() bool { return l.c.local != nil && l.c.local.isolated.Load() }
