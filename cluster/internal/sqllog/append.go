package sqllog

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/internal/wait"
)

const (
	maxQueued        = 1024 // limit on queued appends; far more than a cluster.Member ever has in flight
	maxGroupRequests = 32
	// keepAliveInterval is well below the time after which a driver or a server closes an idle connection.
	keepAliveInterval = 10 * time.Second
)

// request asks the writer goroutine to append records atomically, starting at sequence number prev+1.
type request struct {
	prev     uint64
	records  [][]byte
	queuedAt time.Time
	deadline time.Time // zero if the request waits for as long as the log makes progress
	done     func(first uint64, err error)
}

// Append implements cluster.Log. If the connection fails, the record is resent. The append fails once the log has made
// no progress for [Options.Grace].
func (l *Log) Append(prev uint64, data []byte, done func(seq uint64, err error)) {
	l.enqueue(request{prev: prev, records: [][]byte{data}, done: done})
}

// AppendAtomic implements cluster.Log.
func (l *Log) AppendAtomic(ctx context.Context, prev uint64, records [][]byte) (uint64, error) {
	result := make(chan error, 1)
	deadline := time.Now().Add(l.o.AckTimeout)
	if limit, ok := ctx.Deadline(); ok && limit.Before(deadline) {
		deadline = limit
	}
	l.enqueue(request{
		prev:     prev,
		records:  records,
		deadline: deadline,
		done:     func(_ uint64, err error) { result <- err },
	})
	select {
	case err := <-result:
		if err != nil {
			return 0, err
		}
		return prev + 1, nil
	case <-ctx.Done():
		return 0, fmt.Errorf("%w: %w", cluster.ErrUnknown, ctx.Err())
	}
}

func (l *Log) enqueue(r request) {
	r.queuedAt = time.Now()
	var err error
	l.queueMu.Lock()
	switch {
	case l.open.Err() != nil:
		err = errClosed
	case len(l.queue) == cap(l.queue):
		err = errors.New("too many pending appends")
	default:
		l.queue <- r
	}
	l.queueMu.Unlock()
	if err != nil {
		r.done(0, fmt.Errorf("%w: %w", cluster.ErrRefused, err))
	}
}

// writeLoop writes the queued requests in order until the log is closed.
func (l *Log) writeLoop() {
	var wrote time.Time
	for tick := time.Tick(keepAliveInterval); ; {
		var pending []request
		select {
		case first, open := <-l.queue:
			if !open {
				return
			}
			pending = append(pending, first)
		case <-tick:
			if time.Since(wrote) >= keepAliveInterval/2 {
				l.keepAlive()
			}
			continue
		}
		wrote = time.Now()
		for len(l.queue) > 0 && len(pending) < maxGroupRequests {
			pending = append(pending, <-l.queue)
		}
		for len(pending) > 0 {
			pending = pending[l.writeGroup(pending):]
		}
	}
}

// keepAlive uses the idle write connection. A standby must be able to take over even if the server accepts no new
// connections by then, for example because it has too many or because the password has changed.
func (l *Log) keepAlive() {
	err := try(l.open, l.writes, l.o.AckTimeout/2, func(ctx context.Context, conn Conn) error {
		_, err := conn.Generations(ctx)
		return err
	})
	if err != nil && l.open.Err() == nil {
		l.o.Logger.Warn("cannot write to the database", "error", err)
	}
}

// writeGroup commits the first few pending requests in one transaction, and returns how many requests it completed. The
// group ends before the first request whose records do not directly follow those of the previous request.
func (l *Log) writeGroup(pending []request) (n int) {
	first := pending[0]
	var records [][]byte
	for ; n < len(pending) && pending[n].prev == first.prev+uint64(len(records)); n++ {
		records = append(records, pending[n].records...)
	}
	ctx, cancel := context.WithCancel(l.open)
	defer cancel()
	left := l.o.Grace() - min(time.Since(first.queuedAt), time.Since(l.respondedAt))
	if !first.deadline.IsZero() {
		left = time.Until(first.deadline)
	}
	if left <= 0 {
		cancel()
	}
	expiry := time.AfterFunc(left, cancel)
	defer expiry.Stop()
	err := l.write(ctx, first.prev, records, func() {
		if first.deadline.IsZero() {
			expiry.Reset(l.o.Grace())
		}
	})
	if _, wrong := errors.AsType[*cluster.WrongLastError](err); wrong {
		// The log does not end where the first request expected. Fail only that request, because a later request in the
		// group may expect the right sequence number.
		n = 1
	}
	for _, r := range pending[:n] {
		if err != nil {
			r.done(0, err)
		} else {
			r.done(r.prev+1, nil)
		}
	}
	return n
}

// write stores the records after prev, and returns the errors that cluster.Log.Append describes. It calls moved
// while the first copy of the records is crossing the network.
func (l *Log) write(ctx context.Context, prev uint64, records [][]byte, moved func()) error {
	silence := l.o.AckTimeout / 2 // leaves time to retry on a new connection before the lease ends
	uncertain := false            // true if an earlier attempt may have committed, or may commit later
	for delay := time.Duration(0); ; delay = retryInterval {
		var last uint64
		err := l.writes.Try(ctx, func(ctx context.Context, conn Conn) (err error) {
			ctx, stop := l.watch(ctx, conn, silence, moved)
			defer stop()
			moved = func() {}
			last, err = conn.Append(ctx, prev, records, l.confirmed)
			if err != nil && !l.o.Driver.Permanent(err) {
				uncertain = true
			}
			if err == nil && uncertain && last >= prev+uint64(len(records)) {
				// The log may have grown because an earlier attempt stored these records, which counts as success.
				var stored bool
				stored, err = contains(ctx, conn, prev+1, records)
				if stored {
					last = prev
				}
			}
			if ctx.Err() != nil {
				silence *= 2 // a proxy can hide the progress of a slow write
			}
			return err
		})
		if errors.Is(err, context.Canceled) && l.open.Err() == nil {
			err = errNoResponse
		}

		if err == nil {
			l.confirmed = last
			l.respondedAt = time.Now()
			if last == prev {
				l.confirmed += uint64(len(records))
			}
			l.problem.Store("")
			switch {
			case last == prev:
				return nil
			case last < prev && uncertain:
				return fmt.Errorf("%w: the log ends at record %d, want %d", cluster.ErrUnknown, last, prev)
			default:
				return &cluster.WrongLastError{Last: last}
			}
		}

		l.confirmed = 0 // the next connection may lead to another server
		l.problem.Store(err.Error())
		if errors.Is(err, ErrMissing) && prev > 0 && !uncertain {
			return &cluster.WrongLastError{Last: last}
		}
		if !l.o.Driver.Permanent(err) && wait.For(ctx.Done(), delay) {
			continue
		}
		if uncertain {
			// Format err with %s, so that it is not wrapped. The error may be ErrTrimmed, from reading the log to see
			// whether an earlier attempt had committed. If it were wrapped, the caller would wrongly conclude that
			// records it still needs had been trimmed.
			return fmt.Errorf("%w: %s", cluster.ErrUnknown, err.Error())
		}
		return fmt.Errorf("%w: %w", cluster.ErrRefused, err)
	}
}

// contains reports whether the log has exactly these records, starting at the given sequence number. The caller
// must have confirmed those sequence numbers.
func contains(ctx context.Context, conn Conn, from uint64, records [][]byte) (bool, error) {
	for window := newPageWindow(); len(records) > 0; {
		to := from + uint64(len(records)) - 1
		p, err := readPage(ctx, conn, window, from, to, to)
		n := len(p.Records)
		if err != nil || n == 0 || !slices.EqualFunc(p.Records, records[:n], bytes.Equal) {
			return false, err
		}
		from = from + uint64(n)
		records = records[n:]
	}
	return true, nil
}
