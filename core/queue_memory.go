package core

import (
	"context"
	"fmt"
	"reflect"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

// Memory queue limits.
const (
	DefaultMemoryMessages = lanes.DefaultMemoryMessages // default settings.QueueConfig.MaxMessages
	DefaultMemoryBytes    = 16 << 20                    // default settings.QueueConfig.MaxBytes
)

// configCache lets memory queues share one settings.QueueConfig. A frontend declares thousands of memory queues with the same
// settings.
type configCache struct {
	recent [8]*settings.QueueConfig // newest first
	wanted settings.QueueConfig     // copy of the argument of share; passing the argument itself to reflect would allocate
}

// share returns a copy of cfg that other queues may also use. The copy must not be modified.
func (c *configCache) share(cfg settings.QueueConfig) *settings.QueueConfig {
	c.wanted = cfg
	for _, cached := range c.recent {
		if reflect.DeepEqual(cached, &c.wanted) {
			return cached
		}
	}
	copy(c.recent[1:], c.recent[:])
	c.recent[0] = new(cfg.Clone())
	return c.recent[0]
}

// DeclareMemory creates a memory queue, which is bounded, never stored, and deleted when its owner o is released. It
// returns ErrQueueExists if the name is taken.
//
// The queue delivers in publish order and ignores delays, priorities and groups. If cfg.Overflow is settings.OverflowClose, the
// first overflow calls closed() in a new goroutine.
func (c *Client) DeclareMemory(name string, cfg settings.QueueConfig, o *Owner, closed func()) (Queue, error) {
	if err := c.checkOwner(access.Manage|access.Write, name); err != nil {
		return Queue{}, c.auditDenial(err)
	}
	if r := c.homeRouter(); r != nil {
		return r.DeclareMemory(c, name, cfg, o, closed)
	}
	return c.engine.declareMemory(name, cfg, o, closed)
}

// declareMemory implements Client.DeclareMemory on this shard.
func (e *Engine) declareMemory(name string, cfg settings.QueueConfig, o *Owner, closed func()) (Queue, error) {
	if !settings.ValidQueueName(name) {
		return Queue{}, ErrInvalidName
	}
	if cfg.MaxMessages == 0 {
		cfg.MaxMessages = DefaultMemoryMessages
	}
	if cfg.MaxBytes == 0 {
		cfg.MaxBytes = DefaultMemoryBytes
	}
	if cfg.Kind != settings.KindMemory {
		return Queue{}, fmt.Errorf("%w: kind %v is not a memory queue", ErrInvalidConfig, cfg.Kind)
	}
	if err := cfg.Validate(name); err != nil {
		return Queue{}, err
	}
	e.loadMu.Lock()
	defer e.loadMu.Unlock()
	if _, err := e.loadQueue(name); err != ErrNoQueue {
		if err == nil {
			err = ErrQueueExists
		}
		return Queue{}, err
	}
	if _, err := e.seq.begin(); err != nil {
		return Queue{}, err
	}
	qid := QID(e.seq.takeSeq())
	e.seq.end()
	now := e.clock.Now()
	rec := &record.Queue{Name: name, ID: qid, CreatedAt: now, ModifiedAt: now, Config: e.memoryConfigs.share(cfg)}
	q := e.newQueue(rec, qid, record.QueueState{}, true)
	notify := func() {
		if closed != nil {
			e.life.background(closed)
		}
	}
	q.owner, q.memory = o, lanes.NewMemoryBuffer(e.budget.Pool, o.Account, &o.queued, notify)
	info := q.infoLocked()
	o.Account.Add(memoryQueueBytes)
	e.queues.add(q)
	if !o.lock() {
		q.deleteMemory()
		return Queue{}, context.Canceled // the session has ended
	}
	o.queues = append(o.queues, q)
	o.mu.Unlock()
	return info, nil
}

// deleteMemory deletes a memory queue with its messages and bindings.
func (q *queue) deleteMemory() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.deleted {
		return
	}
	q.engine.bindings.removeQueue(nil, q.id)
	q.clearMemoryLocked(discard.SubscriptionEnded)
	q.deleted, q.lanes.Closed = true, true
	q.wakeAllLocked()
	q.engine.meters.remove(q.name, q.meter)
	q.engine.queues.remove(q)
	q.owner.Account.Add(-memoryQueueBytes)
}

// clearMemoryLocked discards all messages.
func (q *queue) clearMemoryLocked(reason discard.Reason) {
	q.engine.discards.Add(reason, q.name, q.journal.state.Messages)
	q.memory.Clear(q.lanes.Tail)
	q.journal.state = record.QueueState{Ordinal: q.journal.state.Ordinal}
	q.resetLocked()
}

// purgeMemoryLocked purges a memory queue. It gives the queue a new QID, which invalidates earlier receipts.
func (q *queue) purgeMemoryLocked() error {
	e := q.engine
	if _, err := e.seq.begin(); err != nil {
		return err
	}
	q.journal.qid = QID(e.seq.takeSeq())
	e.seq.end()
	q.journal.deltaBatch = 0
	q.clearMemoryLocked(discard.Purged)
	q.lanes.DurableTail = Seq(q.journal.qid)
	return q.loadLocked()
}
