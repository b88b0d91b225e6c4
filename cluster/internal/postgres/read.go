package postgres

import (
	"context"
	"fmt"
	"math"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/leasemq/broker/cluster"
)

const (
	maxPageRecords = 256
	pollDivisor    = 4 // without notifications, Tail polls every AckTimeout/4
	// notifiedKey is a key in a pgconn.PgConn's CustomData map. The entry is set when the connection receives a
	// PostgreSQL notification.
	notifiedKey = "notified"
)

// page is the result of one read.
type page struct {
	from    uint64 // sequence number of the first record
	records [][]byte
	last    uint64 // last sequence number of the log
}

func (l *Log) readPage(ctx context.Context, conn *pgx.Conn, from, to uint64) (page, error) {
	p := page{from: from}
	row := conn.QueryRow(ctx, "CALL "+l.prefix+"_read($1, $2, $3, NULL, NULL)", l.o.Generation, from, min(to, from+maxPageRecords-1))
	err := row.Scan(&p.records, &p.last)
	return p, err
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
			p, err = l.readPage(ctx, conn, from, to)
			return err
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
	for {
		delete(conn.PgConn().CustomData(), notifiedKey)
		reading, stop := context.WithTimeout(ctx, queryTimeout)
		p, err := l.readPage(reading, conn, from, math.MaxUint64)
		stop()
		if err != nil {
			return fmt.Errorf("read record %d: %w", from, translate(err))
		}
		if len(p.records) > 0 {
			l.problem.Store("")
		}
		if from, err = p.deliver(visit); err == nil && from > p.last {
			err = l.awaitNotification(ctx, conn.PgConn())
		}
		if err != nil {
			return err
		}
	}
}

// awaitNotification returns once a notification has arrived or it is time to poll.
func (l *Log) awaitNotification(ctx context.Context, conn *pgconn.PgConn) error {
	if conn.CustomData()[notifiedKey] != nil {
		return nil
	}
	waiting, cancel := context.WithTimeout(ctx, l.o.AckTimeout/pollDivisor)
	defer cancel()
	if err := conn.WaitForNotification(waiting); waiting.Err() == nil {
		return err
	}
	return ctx.Err()
}
