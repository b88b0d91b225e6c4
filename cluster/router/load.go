package router

import (
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
)

// The local partition counts as overloaded if at least minOverloadSends sends are waiting for it, and the next one is
// expected to take longer than overloadWait. Below these limits, forwarding a send costs more than it saves.
const (
	minOverloadSends = 4
	overloadWait     = 50 * time.Millisecond
)

// loadSampleLife is how long the speed of an unused shard is remembered. After that, one send measures it again.
const loadSampleLife = time.Second

// sendLoad estimates how long a shard takes to commit this node's sends to partitioned standard queues.
type sendLoad struct {
	pending atomic.Int64
	sample  atomic.Pointer[loadSample] // nil until a send has completed
}

type loadSample struct {
	at      time.Time
	perSend time.Duration // duration of the latest send, divided by the number of sends that were pending when it began
}

// track runs start, which begins one send, and measures the time until that send completes.
func (l *sendLoad) track(done func([]core.Published, error), start func(done func([]core.Published, error)) error) error {
	began, queued := time.Now(), l.pending.Add(1)
	err := start(func(out []core.Published, err error) {
		now := time.Now()
		l.sample.Store(&loadSample{now, now.Sub(began) / time.Duration(queued)})
		l.pending.Add(-1)
		done(out, err)
	})
	if err != nil {
		l.pending.Add(-1)
	}
	return err
}

// wait returns how long the next send is expected to take. It returns false while the first send is pending.
func (l *sendLoad) wait() (_ time.Duration, known bool) {
	pending, s := l.pending.Load(), l.sample.Load()
	switch {
	case pending == 0 && (s == nil || time.Since(s.at) > loadSampleLife):
		return 0, true
	case s == nil:
		return 0, false
	}
	return s.perSend * time.Duration(pending+1), true
}

// fasterShard returns a link to one of the shards if the local partition is overloaded, and that shard is expected to
// take less than half as long. The margin keeps sends local while all shards are equally busy.
func (r *Router) fasterShard(shards []int) (best *conn) {
	if r.load.pending.Load() < minOverloadSends {
		return nil
	}
	local, _ := r.load.wait()
	if local < overloadWait {
		return nil
	}
	limit := local / 2
	for _, shard := range shards {
		if k := r.peers.leastBusy(shard); k != nil {
			if wait, known := k.peer.load.wait(); known && wait < limit {
				best, limit = k, wait
			}
		}
	}
	return best
}
