package postgres

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/leasemq/broker/cluster"
)

const (
	maxPageRecords = 256
	pollDivisor    = 4 // without notifications, Tail polls every AckTimeout/4
	// confirmDelay is how long a reader waits for the next append to confirm a record. The delay adds to the failover
	// time, but it saves a commit for each append while the log is busy.
	confirmDelay = 5 * time.Millisecond
)

// page is the result of one read.
type page struct {
	from      uint64 // sequence number of the first record
	records   [][]byte
	confirmed uint64 // sequence number of the log's last confirmed record
	last      uint64 // last sequence number of the log
}

// readPage reads confirmed records. The caller knows that the records up to known are confirmed.
func (l *Log) readPage(ctx context.Context, conn *pgx.Conn, from, to, known uint64) (page, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	delete(conn.PgConn().CustomData(), notifiedKey)
	p := page{from: from}
	row := conn.QueryRow(ctx, "CALL "+l.prefix+"_read($1, $2, $3, $4, NULL, NULL, NULL)", l.o.Generation, from, min(to, from+maxPageRecords-1), known)
	err := row.Scan(&p.records, &p.confirmed, &p.last)
	return p, err
}

// confirm waits until the synchronous replicas have the whole log, and returns its last sequence number. It returns 0
// instead if another writer is active or a notification arrives within the delay, and the caller must then read again.
func (l *Log) confirm(ctx context.Context, conn *pgx.Conn, delay time.Duration) (last uint64, err error) {
	if notified, err := awaitNotification(ctx, conn.PgConn(), delay); notified || err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	err = conn.QueryRow(ctx, "CALL "+l.prefix+"_confirm($1, NULL)", l.o.Generation).Scan(&last)
	return last, cmp.Or(err, checkReplicated(conn))
}

// nextDelay returns the delay for the next call to confirm. It grows, so that readers do not spin on a stalled append.
func (l *Log) nextDelay(delay time.Duration) time.Duration {
	return min(max(2*delay, confirmDelay), l.o.AckTimeout/pollDivisor)
}

// deliver visits the records and returns the next sequence number to read.
func (p page) deliver(visit func(cluster.Entry) error) (uint64, error) {
	for i, data := range p.records {
		if err := visit(cluster.Entry{Seq: p.from + uint64(i), Data: data}); err != nil {
			return 0, err
		}
	}
	return p.from + uint64(len(p.records)), nil
}

// Read implements cluster.Log.
func (l *Log) Read(ctx context.Context, from, to uint64, visit func(cluster.Entry) error) error {
	for from <= to {
		var p page
		err := l.reads.run(ctx, func(ctx context.Context, conn *pgx.Conn) (err error) {
			for known, delay := uint64(0), time.Duration(0); ; delay = l.nextDelay(delay) {
				if p, err = l.readPage(ctx, conn, from, to, known); err != nil || from <= p.confirmed || from > p.last {
					return err
				}
				if known, err = l.confirm(ctx, conn, delay); err != nil {
					return err
				}
			}
		})
		if err != nil {
			return fmt.Errorf("read record %d: %w", from, err)
		}
		if len(p.records) == 0 {
			return fmt.Errorf("read record %d: the log ends at %d", from, p.last)
		}
		if from, err = p.deliver(visit); err != nil {
			return err
		}
	}
	return nil
}

// Tail implements cluster.Log. It returns an error if its connection fails.
func (l *Log) Tail(ctx context.Context, from uint64, visit func(cluster.Entry) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(l.open, cancel)()
	pooled, err := l.reads.Acquire(ctx)
	if err != nil {
		return err
	}
	// Take the connection out of the pool permanently. It is about to run LISTEN, and in the pool nobody would read its
	// notifications.
	conn := pooled.Hijack()
	defer conn.Close(ctx)
	listening, stop := context.WithTimeout(ctx, queryTimeout)
	defer stop()
	if _, err := conn.Exec(listening, "LISTEN "+l.prefix); err != nil {
		return err
	}
	for known, delay := uint64(0), time.Duration(0); ; {
		p, err := l.readPage(ctx, conn, from, math.MaxUint64, known)
		if err != nil {
			return fmt.Errorf("read record %d: %w", from, translate(err))
		}
		if len(p.records) > 0 {
			l.problem.Store("")
			if delay = confirmDelay; l.o.Eager {
				delay = 0
			}
		}
		switch from, err = p.deliver(visit); {
		case err != nil:
			return err
		case from > p.last:
			_, err = awaitNotification(ctx, conn.PgConn(), l.o.AckTimeout/pollDivisor)
		case from > p.confirmed:
			known, err = l.confirm(ctx, conn, delay)
			delay = l.nextDelay(delay)
		}
		if err != nil {
			return translate(err)
		}
	}
}

// awaitNotification reports whether a notification has arrived since the latest read began, or arrives within the delay.
func awaitNotification(ctx context.Context, conn *pgconn.PgConn, delay time.Duration) (bool, error) {
	if conn.CustomData()[notifiedKey] != nil {
		return true, nil
	}
	waiting, cancel := context.WithTimeout(ctx, delay)
	defer cancel()
	if err := conn.WaitForNotification(waiting); waiting.Err() == nil {
		return true, err
	}
	return false, ctx.Err()
}
