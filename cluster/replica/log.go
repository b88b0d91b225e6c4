package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/cluster/internal/raftlog"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/wait"
)

const (
	// generationPollInterval is how often a node checks whether a reseed has started a new log generation. Witnesses
	// check, and so do brokers that are waiting for a reseed.
	generationPollInterval = 2 * time.Second
	stepDownTimeout        = time.Second
	stepDownPollInterval   = 20 * time.Millisecond
)

// logClient owns the log's backend, and the generation of the log that is currently open.
//
// Any goroutine may call the methods replica, apart, problem, ping and status.
// Only the goroutine of [Replica.Run] calls the others.
type logClient struct {
	opts    *Options
	meta    *metadataFile
	current atomic.Pointer[openedLog] // nil until opened

	database *databaseBackend                // nil unless an SQL database stores the log
	embedded atomic.Pointer[embeddedBackend] // nil with a database, and until this node has been admitted
}

// replica returns this node's replica of the embedded log, or nil.
func (l *logClient) replica() *raftlog.Replica {
	if b := l.embedded.Load(); b != nil {
		return b.replica
	}
	return nil
}

// apart returns the two log members that cannot reach each other, or nil.
func (l *logClient) apart() []string {
	if log := l.current.Load(); log != nil && l.database == nil {
		return log.backendLog.(raftLog).Apart()
	}
	return nil
}

// problem explains why this node cannot write to the database or vote, and how to fix that. It returns "" if there is no
// problem.
func (l *logClient) problem() string {
	if l.database != nil {
		return l.database.problem()
	}
	if replica := l.replica(); replica != nil {
		return replica.Problem()
	}
	return ""
}

// newestGeneration returns the highest generation known to the backend or to this node.
func (l *logClient) newestGeneration(ctx context.Context) (uint32, error) {
	found, err := l.backend().generations(ctx)
	return slices.Max(append(found, l.meta.get().Generation)), err
}

// superseded reports whether the backend is known to have a newer generation than this node.
func (l *logClient) superseded(ctx context.Context) bool {
	return l.knownGeneration(ctx) > l.meta.get().Generation
}

// knownGeneration is like newestGeneration, but returns 0 unless the backend responds promptly.
func (l *logClient) knownGeneration(ctx context.Context) uint32 {
	ctx, cancel := context.WithTimeout(ctx, generationPollInterval)
	defer cancel()
	newest, err := l.newestGeneration(ctx)
	if err != nil {
		return 0
	}
	return newest
}

// open switches to the newest generation of the log.
//
// A reseed raises the store's generation before the matching log exists. If storeGeneration is newer than every
// existing log, open therefore creates a log with that generation.
func (l *logClient) open(ctx context.Context, storeGeneration uint32) error {
	newest, err := l.newestGeneration(ctx)
	if err != nil {
		return fmt.Errorf("open log: %w", err)
	}
	generation := max(newest, storeGeneration)
	log, err := l.backend().open(ctx, generation, storeGeneration > newest)
	if err != nil {
		return fmt.Errorf("open log: %w", err)
	}
	if generation > l.meta.get().Generation {
		if err := l.meta.update(func(md *metadata) { md.Generation = generation }); err != nil {
			return errors.Join(err, log.Close())
		}
	}
	if err := l.meta.update(func(md *metadata) { md.Backend = l.opts.backendName() }); err != nil {
		l.opts.Logger.Warn("saving the cluster metadata failed", "error", err) // a full disk must not prevent a start
	}
	previous := l.current.Swap(&openedLog{log})
	l.opts.Logger.Info("log is open", "generation", generation)
	if previous != nil {
		return previous.Close()
	}
	return nil
}

// status queries the log. It returns the zero value if the log does not respond.
func (l *logClient) status(ctx context.Context) status.Log {
	log := l.current.Load()
	if log == nil {
		return status.Log{}
	}
	info, err := log.Info(ctx)
	if err != nil {
		l.opts.Logger.Debug("log status query failed", "error", err)
		return status.Log{}
	}
	s := status.Log{First: info.First, Last: info.Last, Bytes: int64(info.Bytes), MaxBytes: int64(info.MaxBytes)}
	s.Leader, _ = log.Leader(ctx) // an election may have begun
	return s
}

// ping makes one round trip to the database.
func (l *logClient) ping(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if l.current.Load() == nil {
		return errNotJoined
	}
	_, err := l.database.latest.Load().Now(ctx)
	return err
}

// stepDown moves log leadership off this node before shutdown. Simply stopping the log leader would force an election,
// during which the primary's lease could expire.
//
// If this node leads the log, stepDown calls request() to ask the primary to move the leadership.
// stepDown then waits briefly for the move.
func (l *logClient) stepDown(request func()) {
	if l.replica() == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), stepDownTimeout)
	defer cancel()
	for first := true; ; first = false {
		leader, err := l.current.Load().Leader(ctx)
		switch {
		case err != nil:
			l.opts.Logger.Info("could not confirm log leadership transfer before stopping", "error", err)
			return
		case leader != l.opts.Node:
			return
		case first:
			request()
		}
		if !wait.For(ctx.Done(), stepDownPollInterval) {
			return
		}
	}
}

func (l *logClient) close() (err error) {
	if log := l.current.Load(); log != nil {
		err = log.Close()
	}
	if b := l.embedded.Load(); b != nil {
		b.close()
	}
	return err
}
