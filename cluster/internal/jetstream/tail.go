package jetstream

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/transfer"
	"github.com/leasemq/broker/internal/wait"
)

// reader is the state of one call to Read or Tail.
type reader struct {
	log     *Log
	next    uint64 // sequence number of the next record to visit
	visit   func(cluster.Entry) error
	window  transfer.Window // bytes per request
	timeout time.Duration   // how long to wait for each record of a response
}

func (l *Log) newReader(from uint64, visit func(cluster.Entry) error) *reader {
	return &reader{
		log:     l,
		next:    from,
		visit:   visit,
		window:  transfer.Window{Min: minReadBytes, Max: maxReadBytes},
		timeout: readWait,
	}
}

// Read implements cluster.Log. It retries against any replica until it has read all records or ctx ends.
func (l *Log) Read(ctx context.Context, from, to uint64, visit func(cluster.Entry) error) error {
	return l.newReader(from, visit).readThrough(ctx, to)
}

// readThrough visits the records up to a sequence number that is known to exist.
func (r *reader) readThrough(ctx context.Context, to uint64) error {
	for r.next <= to {
		found, err := r.get(ctx, to, nil)
		if err == nil && !found {
			err = wait.Sleep(ctx, readRetry)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// get requests the next records from one replica, visits them, and reports whether there were any. It stops waiting for
// a response that has not begun when interrupt signals. A failure that another request may overcome is not an error.
func (r *reader) get(ctx context.Context, to uint64, interrupt <-chan struct{}) (found bool, err error) {
	nc := r.log.nc
	limit := min(to-r.next, maxReadRecords-1) + 1
	replies := make(chan *nats.Msg, limit+1)
	sub, err := nc.ChanSubscribe(nc.NewInbox(), replies)
	if err == nil {
		defer func() { _ = sub.Unsubscribe() }()
		request := fmt.Appendf(nil, `{"seq":%d,"batch":%d,"max_bytes":%d}`, r.next, limit, r.window.Size())
		err = nc.PublishRequest("$JS.API.DIRECT.GET."+r.log.name, sub.Subject, request)
	}
	if err != nil {
		return false, ctx.Err()
	}
	var bytes int
	var waited time.Duration // excludes visits
	defer func() { r.window.Observe(bytes, waited) }()
	for range limit {
		began := time.Now()
		m := r.await(ctx, replies, interrupt)
		waited += time.Since(began)
		switch {
		case ctx.Err() != nil:
			return found, fmt.Errorf("read record %d: %w", r.next, ctx.Err())
		case m == nil:
			return found, nil
		}
		if status := m.Header.Get(headerStatus); status != "" && (found || status != "404") {
			return found, nil // the replica has no more records, or no more fit in this response
		}
		if sequence(m) != r.next {
			return found, r.checkTrimmed(ctx)
		}
		if err := r.deliver(m); err != nil {
			return found, err
		}
		found = true
		interrupt = nil
		bytes = bytes + len(m.Data)
	}
	return found, nil
}

// await returns the next message of a response, or nil if it has stopped waiting. The timeout follows the recent waits,
// so that a slow response is not requested again and again.
func (r *reader) await(ctx context.Context, replies <-chan *nats.Msg, interrupt <-chan struct{}) (m *nats.Msg) {
	if len(replies) > 0 {
		return <-replies
	}
	began := time.Now()
	select {
	case m = <-replies:
	case <-time.After(r.timeout):
	case <-interrupt:
	case <-ctx.Done():
	}
	r.timeout = min(max(readWait, r.timeout*7/8, 2*time.Since(began)), maxReadWait)
	return m
}

// deliver visits m, which must be the next record.
func (r *reader) deliver(m *nats.Msg) error {
	r.next++
	return r.visit(cluster.Entry{Seq: r.next - 1, Data: m.Data})
}

// sequence returns the sequence number of the record in m, or 0 if m holds none.
func sequence(m *nats.Msg) uint64 {
	seq, _ := strconv.ParseUint(m.Header.Get(headerSeq), 10, 64)
	return seq
}

// checkTrimmed returns an error wrapping ErrTrimmed if the next record is known to have been trimmed.
func (r *reader) checkTrimmed(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, readWait)
	defer cancel()
	if info, err := r.log.Info(ctx); err == nil && info.First > r.next {
		return fmt.Errorf("need record %d, but the log starts at %d: %w", r.next, info.First, cluster.ErrTrimmed)
	}
	return nil
}

// Tail implements cluster.Log. It follows the log leader's broadcast. A caller that falls behind leaves the broadcast and
// reads from the stream until it has caught up, so that the records neither pile up nor cross the network twice.
func (l *Log) Tail(ctx context.Context, from uint64, visit func(cluster.Entry) error) error {
	for r := l.newReader(from, visit); ; {
		err := r.follow(ctx)
		for found := true; found && err == nil; {
			found, err = r.get(ctx, math.MaxUint64, nil)
		}
		if err != nil {
			return err
		}
	}
}

// follow visits the records of the broadcast and those that it has missed. It returns nil after the buffer has overflowed.
func (r *reader) follow(ctx context.Context) error {
	b := &broadcast{records: make(chan *nats.Msg, tailBuffer), arrived: make(chan struct{}, 1)}
	sub, err := r.log.nc.Subscribe(r.log.tail, b.add)
	if err != nil {
		return err
	}
	defer func() { _ = sub.Unsubscribe() }()
	err = sub.SetPendingLimits(tailBuffer, tailBufferBytes)
	if err != nil && !errors.Is(err, nats.ErrBadSubscription) {
		return err
	}

	poll := time.NewTimer(0)
	defer poll.Stop()
	for {
		select {
		case m, open := <-b.records:
			if !open {
				return nil
			}
			b.bytes.Add(-int64(len(m.Data)))
			if seq := sequence(m); seq >= r.next {
				if err := r.readThrough(ctx, seq-1); err != nil {
					return err
				}
				if err := r.deliver(m); err != nil {
					return err
				}
			}
		case <-poll.C:
			// The broadcast is silent, but it may have missed the latest records.
			for b.empty() {
				found, err := r.get(ctx, math.MaxUint64, b.arrived)
				if err != nil {
					return err
				}
				if !found {
					break
				}
			}
		case <-ctx.Done():
			return ctx.Err()
		}
		poll.Reset(tailPoll)
	}
}

// broadcast buffers the records that the log leader broadcasts.
type broadcast struct {
	records    chan *nats.Msg // closed when it overflows
	bytes      atomic.Int64   // size of the buffered records
	arrived    chan struct{}  // signals a record that was added after the latest call to empty
	overflowed bool           // only add uses it
}

// add buffers a record. If there is no room, it ends the subscription.
func (b *broadcast) add(m *nats.Msg) {
	switch {
	case b.overflowed:
	case len(b.records) == cap(b.records) || b.bytes.Add(int64(len(m.Data))) > tailBufferBytes:
		b.overflowed = true
		_ = m.Sub.Unsubscribe()
		close(b.records)
	default:
		b.records <- m
		wait.Signal(b.arrived)
	}
}

// empty reports whether no record is buffered.
func (b *broadcast) empty() bool {
	select {
	case <-b.arrived:
	default:
	}
	return len(b.records) == 0
}
