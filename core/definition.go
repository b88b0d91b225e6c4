package core

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

// Definition is a queue's entry in the catalog of a sharded broker. The home shard owns the definitions. Every other
// shard keeps a copy of each as an ordinary queue, which stays empty unless the shard has a partition of it.
type Definition struct {
	Name string
	// UID is the queue's ID on the home shard. It is 0 for a dead-letter queue that another shard has created on
	// demand and that the home shard has not defined yet.
	UID       QID
	Kind      settings.QueueKind
	Placement settings.Placement
	// Encoded holds the whole definition, without the settings from policies. It is the same on every shard whose copy
	// is current.
	Encoded []byte
}

// Route holds the facts that a Router needs to direct an operation on a queue.
type Route struct {
	UID QID // see Definition.UID
	settings.Placement
	Config *settings.QueueConfig // the settings in effect; must not be modified
}

// Definitions gives a Router access to the definitions on one shard. Internal queues and memory queues have none.
// Methods that change a definition do not wait for the commit; see [Definitions.Sync].
type Definitions struct{ engine *Engine }

// Definitions returns the engine's queue definitions.
func (e *Engine) Definitions() Definitions { return Definitions{e} }

func (e *Engine) uid(rec *record.Queue) QID {
	if e.shard == HomeShard {
		return rec.ID
	}
	return rec.HomeID
}

// Route loads a queue and returns its route, or ErrNoQueue. It does not allocate.
func (d Definitions) Route(name string) (Route, error) {
	q, err := d.engine.queue(name)
	if err == nil && q.isDeleted() {
		err = ErrNoQueue
	}
	if err != nil {
		return Route{}, err
	}
	rec := q.shared.Load()
	return Route{UID: d.engine.uid(rec), Placement: d.engine.placement(rec), Config: rec.Config}, nil
}

// stored reads a queue's record and its storage ID without loading the queue.
func (d Definitions) stored(name string) (*record.Queue, QID, error) {
	qid, err := d.engine.store.QueueID(name)
	if err != nil || qid == 0 {
		return nil, 0, cmp.Or(err, ErrNoQueue)
	}
	b, err := d.engine.store.QueueRecord(qid)
	if err != nil || b == nil {
		return nil, 0, cmp.Or(err, ErrNoQueue)
	}
	rec, err := record.DecodeQueue(b)
	return rec, qid, err
}

// Describe returns a queue's description without loading the queue. It takes no queue lock, so Router.Place may call
// it. The result may describe a queue that is being deleted.
func (d Definitions) Describe(name string) (Queue, error) {
	if q := d.engine.queues.get(name); q != nil {
		return d.engine.describe(q.shared.Load()), nil
	}
	rec, _, err := d.stored(name)
	if err != nil {
		return Queue{}, err
	}
	return d.engine.describe(d.engine.resolver.resolve(rec)), nil
}

// Get returns the named definition and the number of messages that the queue has on this shard, or ErrNoQueue. It does
// not load the queue. The error wraps ErrCorrupt if the queue's record or message count is unreadable.
func (d Definitions) Get(name string) (_ Definition, messages int64, err error) {
	e := d.engine
	var rec *record.Queue
	if q := e.queues.get(name); q != nil {
		q.mu.Lock()
		if q.deleted {
			err = ErrNoQueue
		} else if !q.evicted {
			rec, messages = q.rec.WithoutPolicies(), q.journal.state.Messages
		}
		q.mu.Unlock()
	}
	if rec == nil && err == nil {
		var qid QID
		if rec, qid, err = d.stored(name); err == nil {
			var state record.QueueState
			state, err = record.ReadQueueState(e.store, qid)
			messages = state.Messages
		}
	}
	if err != nil || !e.cataloged(rec) {
		return Definition{}, 0, cmp.Or(err, ErrNoQueue)
	}
	shared := *rec
	shared.ID, shared.UsedUntil, shared.HomeID = 0, 0, e.uid(rec)
	return Definition{
		Name: name, UID: shared.HomeID, Kind: rec.Config.Kind, Placement: e.placement(rec), Encoded: record.EncodeQueue(&shared),
	}, messages, nil
}

// CheckState returns an error that wraps ErrCorrupt if the queue's stored message count is unreadable. Engine.Survey
// counts such a queue as empty. CheckState takes no queue lock, and returns nil if the queue does not exist.
func (d Definitions) CheckState(name string) error {
	qid, err := d.engine.store.QueueID(name)
	if err == nil && qid != 0 {
		_, err = record.ReadQueueState(d.engine.store, qid)
	}
	return err
}

// Names lists up to limit defined queues that sort after the given name. It includes every new queue that
// Router.Place has already been called for.
func (d Definitions) Names(ctx context.Context, after string, limit int) (names []string, err error) {
	d.engine.loadMu.Lock() // held from the placement of a new queue until its commit has begun
	created := d.engine.seq.barrier()
	d.engine.loadMu.Unlock()
	if err := cmp.Or(d.engine.life.checkServing(), wait(ctx, created)); err != nil {
		return nil, err
	}
	err = d.engine.store.Names("", after, func(name string, _ QID) bool {
		if !d.engine.reservedQueue(name) {
			names = append(names, name)
		}
		return len(names) < limit
	})
	return names, err
}

// Sync waits until every change that the engine has accepted is durable.
func (d Definitions) Sync(ctx context.Context) error { return d.engine.readBarrier(ctx) }

// Copy creates or updates this shard's copy of an encoded definition. An existing queue keeps its messages, even if it
// had another UID. Copy returns ErrQueueExists if that queue is of another kind.
func (d Definitions) Copy(encoded []byte) error {
	e := d.engine
	rec, err := record.DecodeQueue(encoded)
	if err != nil {
		return err
	}
	e.queueUsage.changing.RLock()
	defer e.queueUsage.changing.RUnlock()
	e.loadMu.Lock()
	defer e.loadMu.Unlock()
	for {
		q, err := e.loadQueue(rec.Name)
		if err == nil {
			err = q.replaceDefinition(*rec)
		}
		switch err {
		case errEvicted:
		case ErrNoQueue:
			// The home shard has enforced the creator's quota, so only count the queue.
			e.queueUsage.add(rec, 1)
			_, _, err = e.storeNew("", rec, nil)
			return err
		default:
			return err
		}
	}
}

func (q *queue) replaceDefinition(rec record.Queue) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if err := q.usableLocked(); err != nil {
		return err
	}
	if rec.Config.Kind != q.rec.Config.Kind {
		return fmt.Errorf("%w: queue %q is of another kind on this shard", ErrQueueExists, q.name)
	}
	q.engine.queueUsage.add(q.rec, -1)
	q.engine.queueUsage.add(&rec, 1)
	rec.ID = q.id
	_, err := q.storeRecordLocked(&rec)
	return err
}

// Remove deletes this shard's copy of a queue if the condition accepts the copy's UID and number of messages. It
// reports whether the queue is gone.
func (d Definitions) Remove(name string, condition func(uid QID, messages int64) bool) (bool, error) {
	e := d.engine
	_, err := e.deleteIf(e.broker, name, func(q *queue) bool { return condition(e.uid(q.rec), q.journal.state.Messages) })
	switch err {
	case nil, ErrNoQueue:
		return true, nil
	case errInUse:
		return false, nil
	}
	return false, err
}

// DeleteHomeOnly runs on the home shard. It is like Client.Delete, but if the queue has a partition on another shard, it
// changes nothing and returns false.
func (d Definitions) DeleteHomeOnly(ctx context.Context, c *Client, name string) (deleted bool, err error) {
	err = d.engine.delete(ctx, c.Local(), name, func(q *queue) bool { return d.engine.placement(q.rec).HomeOnly() })
	if err == errInUse {
		return false, nil
	}
	return err == nil, err
}

// Adopt runs on the home shard. It defines a dead-letter queue that another shard has created on demand, unless the
// name is already defined.
func (d Definitions) Adopt(encoded []byte) error {
	rec, err := record.DecodeQueue(encoded)
	if err != nil {
		return err
	}
	e := d.engine
	e.queueUsage.changing.RLock()
	defer e.queueUsage.changing.RUnlock()
	e.loadMu.Lock()
	defer e.loadMu.Unlock()
	if q, err := e.loadQueue(rec.Name); err != ErrNoQueue && (err != nil || !q.isDeleted()) {
		return err
	}
	rec.Placement = nil
	if err := e.place(rec, nil); err != nil {
		return err
	}
	e.queueUsage.add(rec, 1) // the queue already holds messages, so a quota must not refuse it
	_, _, err = e.storeNew("", rec, nil)
	return err
}

// Place runs on the home shard. It asks the router for the queue's placement again, adds a partition on each of the
// given shards, and stores the result if it has changed.
func (d Definitions) Place(name string, partitions ...int) error {
	return d.Reassign(name, func(q Queue) (settings.Placement, error) {
		p, err := d.engine.currentRouter().Place(q, &q)
		if len(partitions) > 0 {
			if err != nil {
				p = q.Placement
			}
			p.Partitions, err = slices.Compact(slices.Sorted(slices.Values(slices.Concat(p.Partitions, partitions)))), nil
		}
		return p, err
	})
}

// Reassign runs on the home shard. It stores the placement that next returns for the queue, if that placement differs.
// The function may be called twice, and is subject to the same restrictions as Router.Place.
func (d Definitions) Reassign(name string, next func(Queue) (settings.Placement, error)) error {
	e := d.engine
	// Most placements stay the same, so check before loading the queue.
	described, err := d.Describe(name)
	if err != nil {
		return err
	}
	if p, err := next(described); err != nil || p.Equal(described.Placement) {
		return err
	}
	return e.withQueue(name, func(q *queue) error {
		p, err := next(e.describe(q.rec))
		if err == nil {
			rec := *q.rec.WithoutPolicies()
			rec.SetPlacement(p)
			_, err = q.storeRecordLocked(&rec)
		}
		return err
	})
}
