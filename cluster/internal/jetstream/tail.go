package jetstream

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/internal/wait"
)

// visitError wraps an error from the caller's visit function. A read that fails with it is not retried.
type visitError struct{ error }

func (e visitError) Unwrap() error { return e.error }

// Read implements cluster.Log. It retries against any replica until it has read all records or ctx ends.
func (l *Log) Read(ctx context.Context, from, to uint64, visit func(cluster.Entry) error) error {
	for from <= to {
		n, err := l.get(ctx, from, to, visit)
		from += n
		var failed visitError
		switch {
		case errors.As(err, &failed):
			return failed.error
		case errors.Is(err, cluster.ErrTrimmed):
			return err
		case ctx.Err() != nil:
			return fmt.Errorf("read record %d of %d: %w", from, to, ctx.Err())
		case n == 0:
			if err := wait.Sleep(ctx, readRetry); err != nil {
				return err
			}
		}
	}
	return nil
}

// get requests a range of records from one replica, calls visit for each consecutive record in the response,
// and returns how many it visited.
func (l *Log) get(ctx context.Context, from, to uint64, visit func(cluster.Entry) error) (n uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, readWait)
	defer cancel()
	limit := min(to-from+1, maxReadRecords)
	request, err := json.Marshal(struct {
		Seq      uint64 `json:"seq"`
		Batch    uint64 `json:"batch"`
		MaxBytes int    `json:"max_bytes"`
	}{from, limit, maxReadBytes})
	if err != nil {
		return 0, err
	}
	replies, err := l.nc.SubscribeSync(l.nc.NewInbox())
	if err != nil {
		return 0, err
	}
	defer func() { _ = replies.Unsubscribe() }()
	if err := l.nc.PublishRequest("$JS.API.DIRECT.GET."+l.name, replies.Subject, request); err != nil {
		return 0, err
	}
	for n < limit {
		m, err := replies.NextMsgWithContext(ctx)
		if err != nil {
			return n, err
		}
		if status := m.Header.Get(headerStatus); status != "" {
			if n == 0 && status == "404" {
				return 0, l.checkTrimmed(ctx, from)
			}
			return n, nil // the replica has no more records, or no more fit in this response
		}
		seq, err := strconv.ParseUint(m.Header.Get(headerSeq), 10, 64)
		if err != nil || seq != from+n {
			return n, l.checkTrimmed(ctx, from+n)
		}
		if err := visit(cluster.Entry{Seq: seq, Data: m.Data}); err != nil {
			return n, visitError{err}
		}
		n++
	}
	return n, nil
}

// checkTrimmed returns an error wrapping ErrTrimmed if seq has been trimmed.
func (l *Log) checkTrimmed(ctx context.Context, seq uint64) error {
	info, err := l.Info(ctx)
	if err == nil && info.First > seq {
		err = fmt.Errorf("need record %d, but the log starts at %d: %w", seq, info.First, cluster.ErrTrimmed)
	}
	return err
}

// Tail implements cluster.Log.
func (l *Log) Tail(ctx context.Context, from uint64, visit func(cluster.Entry) error) error {
	// This channel receives the records that the log leader broadcasts. If it is full, NATS drops records. The loop
	// below then notices the gap and fetches the missing records with l.Read.
	republished := make(chan *nats.Msg, tailBacklog)
	sub, err := l.nc.ChanSubscribe(l.tail, republished)
	if err != nil {
		return err
	}
	defer func() { _ = sub.Unsubscribe() }()
	next := from
	step := func(e cluster.Entry) error {
		if err := visit(e); err != nil {
			return err
		}
		next = e.Seq + 1
		return nil
	}
	if err := l.catchUp(ctx, &next, step); err != nil {
		return err
	}
	poll := time.NewTimer(tailPoll)
	defer poll.Stop()
	for {
		select {
		case m := <-republished:
			seq, err := strconv.ParseUint(m.Header.Get(headerSeq), 10, 64)
			if err != nil || seq < next {
				continue
			}
			if seq > next {
				if err := l.Read(ctx, next, seq-1, step); err != nil {
					return err
				}
			}
			if err := step(cluster.Entry{Seq: seq, Data: m.Data}); err != nil {
				return err
			}
		case <-poll.C:
			if err := l.catchUp(ctx, &next, step); err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
		poll.Reset(tailPoll)
	}
}

// catchUp reads records from sequence number *next onward, until a read returns none. A read that times out is not an
// error, because Tail calls catchUp again later.
func (l *Log) catchUp(ctx context.Context, next *uint64, step func(cluster.Entry) error) error {
	for {
		from := *next
		n, err := l.get(ctx, from, from+maxReadRecords-1, step)
		var failed visitError
		switch {
		case errors.As(err, &failed):
			return failed.error
		case errors.Is(err, cluster.ErrTrimmed):
			return err
		case ctx.Err() != nil:
			return ctx.Err()
		case n == 0:
			return nil
		}
	}
}
