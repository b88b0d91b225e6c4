package sqllog

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/transfer"
)

const (
	minPageRecords = 2
	maxPageRecords = 256
	pollDivisor    = 4 // without notifications, Tail polls every AckTimeout/4
	// confirmDelay is how long a reader waits for the next append to confirm a record. The delay adds to the failover
	// time, but it saves a commit for each append while the log is busy.
	confirmDelay = 5 * time.Millisecond
)

// newPageWindow returns the number of records to read at once. A page arrives as a whole, so a large one on a slow
// network would look like a silent primary.
func newPageWindow() *transfer.Window {
	return &transfer.Window{Min: minPageRecords, Max: maxPageRecords}
}

// readPage reads confirmed records. The caller knows that the records up to known are confirmed.
func readPage(ctx context.Context, conn Conn, window *transfer.Window, from, to, known uint64) (Page, error) {
	ctx, cancel := context.WithTimeout(ctx, QueryTimeout)
	defer cancel()
	began := time.Now()
	p, err := conn.Read(ctx, from, min(to, from+uint64(window.Size())-1), known)
	window.Observe(len(p.Records), time.Since(began))
	if uint64(len(p.Records)) > to-from {
		p.Records = p.Records[:to-from+1]
	}
	return p, err
}

// nextDelay returns the delay for the next call to Confirm. It grows, so that readers do not spin on a stalled append.
func (l *Log) nextDelay(delay time.Duration) time.Duration {
	return min(max(2*delay, confirmDelay), l.o.AckTimeout/pollDivisor)
}

// deliver visits the records, the first of which has the given sequence number. It
// returns the next sequence number to read.
func (p Page) deliver(from uint64, visit func(cluster.Entry) error) (uint64, error) {
	for i, data := range p.Records {
		if err := visit(cluster.Entry{Seq: from + uint64(i), Data: data}); err != nil {
			return 0, err
		}
	}
	return from + uint64(len(p.Records)), nil
}

// Read implements cluster.Log.
func (l *Log) Read(ctx context.Context, from, to uint64, visit func(cluster.Entry) error) error {
	for window := newPageWindow(); from <= to; {
		var p Page
		err := l.run(ctx, func(ctx context.Context, conn Conn) (err error) {
			var known uint64
			for delay := time.Duration(0); ; delay = l.nextDelay(delay) {
				p, err = readPage(ctx, conn, window, from, to, known)
				if err != nil || from <= p.Confirmed || from > p.Last {
					return err
				}
				if known, err = conn.Confirm(ctx, delay); err != nil {
					return err
				}
			}
		})
		if err != nil {
			return fmt.Errorf("read record %d: %w", from, err)
		}
		if len(p.Records) == 0 {
			return fmt.Errorf("read record %d: the log ends at %d", from, p.Last)
		}
		if from, err = p.deliver(from, visit); err != nil {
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
	return l.reads.Follow(ctx, func(ctx context.Context, conn Conn) error { return l.follow(ctx, conn, from, visit) })
}

func (l *Log) follow(ctx context.Context, conn Conn, from uint64, visit func(cluster.Entry) error) error {
	window := newPageWindow()
	var known uint64
	var delay time.Duration
	for {
		p, err := readPage(ctx, conn, window, from, math.MaxUint64, known)
		if err != nil {
			return fmt.Errorf("read record %d: %w", from, err)
		}
		if len(p.Records) > 0 {
			l.problem.Store("")
			delay = confirmDelay
			if l.o.Eager {
				delay = 0
			}
		}
		switch from, err = p.deliver(from, visit); {
		case err != nil:
			return err
		case from > p.Last:
			err = conn.Await(ctx, l.o.AckTimeout/pollDivisor)
		case from > p.Confirmed:
			known, err = conn.Confirm(ctx, delay)
			delay = l.nextDelay(delay)
		}
		if err != nil {
			return err
		}
	}
}
