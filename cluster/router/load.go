package router

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
)

// The local partition counts as overloaded if at least minOverloadSends sends are waiting for it, and the next one is
// expected to take longer than overloadWait. Below these limits, offloading a send costs more than it saves.
const (
	minOverloadSends = 4
	overloadWait     = 50 * time.Millisecond
)

// loadSampleLife is how long the speed of an unused shard is remembered. After that, one send measures it again.
const loadSampleLife = time.Second

// sendLoad estimates how long a shard takes to commit this node's sends to partitioned standard queues. Its fields are
// not updated together, which can only make one estimate less exact.
type sendLoad struct {
	pending atomic.Int64
	// perSend is the duration of the latest send, divided by the number of sends that were pending when it began. It is 0
	// if no send has completed, or if the latest one failed.
	perSend   atomic.Int64
	sampledAt atomic.Int64 // when perSend was set, in Unix nanoseconds
}

// track runs start, which begins one send, and measures the time until that send completes.
func (l *sendLoad) track(
	done func([]core.Published, error), start func(done func([]core.Published, error)) error,
) error {
	began := time.Now()
	queued := l.pending.Add(1)
	err := start(func(out []core.Published, err error) {
		if now := time.Now(); err == nil {
			l.perSend.Store(max(1, int64(now.Sub(began))/queued))
			l.sampledAt.Store(now.UnixNano())
		} else {
			l.refused()
		}
		l.pending.Add(-1)
		done(out, err)
	})
	if err != nil {
		l.pending.Add(-1)
	}
	return err
}

// refused discards the estimate, so that the shard gets no offloaded sends for loadSampleLife. A refusal is quick, and
// would otherwise make a full shard look fast.
func (l *sendLoad) refused() {
	l.perSend.Store(0)
	l.sampledAt.Store(time.Now().UnixNano())
}

// wait returns how long the next send is expected to take. It returns false while the first send is pending, and after
// a refusal.
func (l *sendLoad) wait() (_ time.Duration, known bool) {
	pending := l.pending.Load()
	perSend := l.perSend.Load()
	if pending == 0 && time.Since(time.Unix(0, l.sampledAt.Load())).Abs() > loadSampleLife {
		return 0, true
	}
	return time.Duration(perSend * (pending + 1)), perSend > 0
}

// fasterShard returns a link to one of the shards if the local partition is overloaded, and that shard is expected to
// take less than half as long. The margin keeps sends local while all shards are equally busy.
func (r *Router) fasterShard(shards []int) (best *conn) {
	if r.load.pending.Load() < minOverloadSends || !slices.Contains(shards, r.shard) {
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
				best = k
				limit = wait
			}
		}
	}
	return best
}
