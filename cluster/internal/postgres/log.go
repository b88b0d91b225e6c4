package postgres

import (
	"cmp"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/time/rate"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/internal/wait"
)

//go:embed schema.sql
var schema string

const (
	readConnections   = 2
	openRetryInterval = 250 * time.Millisecond
	warnInterval      = time.Minute
)

// Log is a cluster.Log in a PostgreSQL database.
type Log struct {
	o             Options
	prefix        string
	reads, writes pool

	open   context.Context // canceled by Close
	cancel context.CancelFunc
	writer sync.WaitGroup

	queueMu sync.Mutex // keeps Close from closing queue during a send
	queue   chan request

	confirmed uint64 // where the log ended after the latest append, or 0 if that failed; only writeLoop uses it

	problem     atomic.Value // the string that Problem returns
	trimWarning rate.Sometimes
}

var _ cluster.Log = (*Log)(nil)

// Open opens a cluster's log and creates its tables if necessary. It waits for a writable server until ctx ends. It
// fails at once if the credentials, privileges or server settings are unsuitable.
func Open(ctx context.Context, o Options) (_ *Log, err error) {
	o = o.withDefaults()
	l := &Log{o: o, prefix: objectPrefix(o.Name), queue: make(chan request, maxQueued)}
	l.trimWarning.Interval = warnInterval
	if l.writes, err = newPool(o.URL, 1); err != nil {
		return nil, err
	}
	err = await(ctx, l.writes, o.Logger, func(ctx context.Context, conn *pgx.Conn) error {
		if _, err := conn.Exec(ctx, strings.ReplaceAll(schema, "PREFIX", l.prefix)); err != nil {
			return fmt.Errorf("create the log tables: %w", err)
		}
		_, err := conn.Exec(ctx, "CALL "+l.prefix+"_open($1, $2)", o.Generation, o.ReplaceEarlier)
		return cmp.Or(err, checkReplicated(conn))
	})
	if err == nil {
		l.reads, err = newPool(o.URL, readConnections)
	}
	if err != nil {
		l.writes.Close()
		return nil, err
	}
	l.open, l.cancel = context.WithCancel(context.Background())
	l.writer.Go(l.writeLoop)
	return l, nil
}

// Generations lists the generations of a cluster's log that the database holds. The list has at most one entry. Like
// Open, Generations waits for the server, but it creates nothing. It uses only the URL, Name and Logger options.
func Generations(ctx context.Context, o Options) (found []uint32, err error) {
	p, err := newPool(o.URL, 1)
	if err != nil {
		return nil, err
	}
	defer p.Close()
	err = await(ctx, p, o.withDefaults().Logger, func(ctx context.Context, conn *pgx.Conn) error {
		return conn.QueryRow(ctx, "SELECT array_agg(generation) FROM "+objectPrefix(o.Name)+"_head").Scan(&found)
	})
	if errors.Is(err, errMissing) {
		return nil, nil
	}
	return found, err
}

// await repeats op until it succeeds, fails permanently or ctx ends.
func await(ctx context.Context, p pool, logger *slog.Logger, op operation) error {
	warning := rate.Sometimes{Interval: warnInterval}
	for {
		err := p.try(ctx, queryTimeout, op)
		if err == nil || permanent(err) {
			return err
		}
		if !wait.For(ctx.Done(), openRetryInterval) {
			return errors.Join(err, ctx.Err())
		}
		warning.Do(func() { logger.Warn("waiting for a writable PostgreSQL server", "error", err) })
	}
}

// Close fails the pending appends and closes the connections.
func (l *Log) Close() error {
	l.queueMu.Lock()
	if l.open.Err() == nil {
		l.cancel()
		close(l.queue)
	}
	l.queueMu.Unlock()
	l.writer.Wait()
	l.writes.Close()
	l.reads.Close()
	return nil
}

// Generation implements cluster.Log.
func (l *Log) Generation() uint32 { return l.o.Generation }

// Problem explains why the latest append failed, or returns "" if there is no known problem. The problem is cleared as
// soon as this node appends a record successfully or receives a new one from the log.
func (l *Log) Problem() string {
	problem, _ := l.problem.Load().(string)
	return problem
}

// Info implements cluster.Log.
func (l *Log) Info(ctx context.Context) (cluster.LogInfo, error) {
	info := cluster.LogInfo{MaxBytes: uint64(l.o.MaxBytes)}
	err := l.reads.run(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		row := conn.QueryRow(ctx, "CALL "+l.prefix+"_info($1, NULL, NULL, NULL)", l.o.Generation)
		return row.Scan(&info.First, &info.Last, &info.Bytes)
	})
	return info, err
}

// Trim implements cluster.Log. The disk space of the removed records may not be reclaimed until a later call.
func (l *Log) Trim(ctx context.Context, seq uint64) error {
	var blocked bool
	err := l.reads.run(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		return conn.QueryRow(ctx, "CALL "+l.prefix+"_trim($1, $2, NULL)", l.o.Generation, seq).Scan(&blocked)
	})
	if blocked {
		l.trimWarning.Do(func() {
			l.o.Logger.Warn("cannot reclaim log space while another database session, such as pg_dump, locks the tables",
				"tables", l.prefix+"_log_*")
		})
	}
	return err
}
