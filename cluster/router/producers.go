package router

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/broker/cluster/internal/link"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/dedup"
)

// producers keeps deduplication working when producers move to another shard; see core.Tx.Deduplicate.
//
// A hash assigns each producer to one of a queue's shards, and only that shard accepts the producer's messages. When
// the list of shards changes, a producer may replay a message that its previous shard has stored. So before a shard
// accepts deduplicated messages under a new placement, it imports the history from the queue's other partitions. A
// partition exports its history only once it has the new placement too. From then on, it refuses the producers that
// have moved away.
//
// The home shard imports the history of a shard that retires, and afterward exports that history with its own.
type producers struct {
	router    *Router
	importing chan struct{} // capacity 1; holds a value during importHistory

	mu    sync.Mutex
	ready map[readiness]struct{} // limited to maxCached entries
}

// movedQueue identifies a placement of a queue whose producers may have used other shards before.
type movedQueue struct {
	Queue     queueRef
	ChangedAt int64 // see settings.Placement
}

// readiness states that a shard has imported the history for a placement during its current term.
type readiness struct {
	shard     link.Endpoint
	uid       core.QID
	changedAt int64
}

func (q movedQueue) on(shard link.Endpoint) readiness {
	return readiness{shard, q.Queue.UID, q.ChangedAt}
}

// exportCall asks for a page of a shard's producer history.
type exportCall struct {
	Moved movedQueue // the zero value if the shard is about to retire
	After string
}

func newProducers(r *Router) *producers {
	return &producers{router: r, importing: make(chan struct{}, 1), ready: map[readiness]struct{}{}}
}

// movedQueues returns the queues for which another shard may remember the transaction's producer.
func (r *Router) movedQueues(tx *core.StagedTx, routes map[string]core.Route) (moved []movedQueue) {
	if tx.Producer == (core.ProducerSeq{}) {
		return nil
	}
	for name, route := range routes {
		if route.ChangedAt != 0 && r.wallTime()-route.ChangedAt < dedup.Retention.Milliseconds() {
			moved = append(moved, movedQueue{queueRef{name, route.UID}, route.ChangedAt})
		}
	}
	return moved
}

func (p *producers) isReady(shard link.Endpoint, q movedQueue) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	_, ready := p.ready[q.on(shard)]
	return ready
}

func (p *producers) markReady(shard link.Endpoint, q movedQueue) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.ready) >= maxCached {
		clear(p.ready)
	}
	p.ready[q.on(shard)] = struct{}{}
}

// forget makes the next call of prepare ask the shard again.
func (p *producers) forget(shard link.Endpoint, moved []movedQueue) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, q := range moved {
		delete(p.ready, q.on(shard))
	}
}

// prepare waits until a shard has imported the history for the queues.
func (p *producers) prepare(ctx context.Context, shard int, moved []movedQueue) error {
	r := p.router
	for _, q := range moved {
		if shard == r.shard {
			if err := p.importHistory(ctx, q); err != nil {
				return err
			}
			continue
		}
		k, err := r.peers.await(ctx, shard)
		if err != nil {
			return err
		}
		if !p.isReady(k.link.Remote(), q) {
			if _, err := importProducersMethod.query(ctx, r, shard, r.broker, q); err != nil {
				return err
			}
			p.markReady(k.link.Remote(), q)
		}
	}
	return nil
}

// importHistory imports the history from every shard that may have stored the queue's messages. It does nothing if this
// shard is already ready for the placement.
func (p *producers) importHistory(ctx context.Context, q movedQueue) error {
	r := p.router
	if p.isReady(r.endpoint(), q) {
		return nil
	}
	select {
	case p.importing <- struct{}{}:
		defer func() { <-p.importing }()
	case <-time.After(r.options.Patience):
		return fmt.Errorf("%w: shard %d is still importing the history of producers", core.ErrShardUnavailable, r.shard)
	case <-ctx.Done():
		return ctx.Err()
	}
	route, err := p.route(q)
	if err != nil || p.isReady(r.endpoint(), q) {
		return err
	}
	// Read the states before asking the home shard, which has the history of every shard that has retired by now.
	states := r.shards.current()
	for shard, state := range states {
		mayHaveHistory := shard == core.HomeShard || slices.Contains(route.Partitions, shard)
		if shard != r.shard && state != Retired && mayHaveHistory {
			if err := p.importFrom(ctx, shard, q); err != nil {
				return err
			}
		}
	}
	p.markReady(r.endpoint(), q)
	return nil
}

// importRetiring runs on the home shard. It imports the history of a draining shard, and must succeed before that
// shard retires.
func (p *producers) importRetiring(ctx context.Context, shard int) error {
	return p.importFrom(ctx, shard, movedQueue{})
}

func (p *producers) importFrom(ctx context.Context, shard int, q movedQueue) error {
	r := p.router
	for in := (exportCall{Moved: q}); ; {
		out, err := exportProducersMethod.query(ctx, r, shard, r.broker, in)
		if err != nil || len(out.Entries) == 0 {
			return err
		}
		records := make([]dedup.Record, len(out.Entries))
		for i, e := range out.Entries {
			records[i] = dedup.Record(e)
			in.After = e.Name
		}
		if err := r.options.Engine.ImportProducers(ctx, records); err != nil || !out.More {
			return err
		}
	}
}

// route returns the queue's route if this shard has the same placement as the caller.
func (p *producers) route(q movedQueue) (core.Route, error) {
	r := p.router
	route, err := r.entries.Route(q.Queue.Name)
	differs := err == nil && (route.UID != q.Queue.UID || route.ChangedAt != q.ChangedAt)
	if err == core.ErrNoQueue || differs {
		err = fmt.Errorf("%w: shard %d has another placement of queue %q",
			core.ErrShardUnavailable, r.shard, q.Queue.Name)
	}
	return route, err
}

// exportEntries limits the producers in one page of a history. It is large because each page waits for a commit.
const exportEntries = 16 * pageEntries

func serveExportProducers(ctx context.Context, s *inbound, _ *core.Client, in exportCall) (out page, err error) {
	r := s.router
	// Taking the lock waits for the transactions that were planned with an earlier placement.
	r.gate.Lock()
	state := r.shards.state(r.shard)
	if in.Moved != (movedQueue{}) {
		_, err = r.producers.route(in.Moved)
	} else if state != Draining && state != Retired {
		err = fmt.Errorf("%w: shard %d has not started draining yet", core.ErrShardUnavailable, r.shard)
	}
	r.gate.Unlock()
	if err != nil {
		return out, err
	}
	err = r.broker.Records(ctx, dedup.RecordPrefix, in.After, func(name string, value []byte) bool {
		out.add(name, value)
		out.More = len(out.Entries) >= exportEntries || out.size >= pageBytes
		return !out.More
	})
	return out, err
}
