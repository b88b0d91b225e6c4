package core

import (
	"fmt"
	"slices"

	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/settings"
)

// maxForwardingQueues limits how many queues one message may pass through. Routes to further queues are skipped.
const maxForwardingQueues = 64

// forwarder follows the routes for one message.
type forwarder struct {
	engine  *Engine
	parts   *queueOpsList
	fan     *fanout // creates the copies of this one message
	op      int32
	visited []*queue
}

// forward follows the routes for a message sent to q, adds the resulting operations to the list, and returns
// the message ID.
func (e *Engine) forward(l *queueOpsList, q *queue, m *Message, op int32) (MessageID, error) {
	if err := checkMessage(m, q.config()); err != nil {
		return MessageID{}, fmt.Errorf("queue %q: %w", q.name, err)
	}
	f := e.newFanout([]Message{*m}, q.name)
	r := &forwarder{engine: e, parts: l, fan: f, op: op}
	return f.msgs[0].ID, r.follow(q, true)
}

// follow applies the routes of q to the message. The main argument is true if the original message is being routed, and
// false if it is a copy made by a CopyTo route.
func (r *forwarder) follow(q *queue, main bool) error {
	r.visited = append(r.visited, q)
	cfg := q.config()
	// A message that q only forwards still counts as a publish to q, so it restarts q's idle period.
	if cfg.IdleExpiry > 0 || q.shared.Load().UsedUntil != 0 {
		q.mu.Lock()
		q.use.published(q, nil)
		q.mu.Unlock()
	}
	for _, name := range cfg.Routes.CopyTo {
		to, err := r.next(name, true)
		if err == nil && to != nil {
			err = r.follow(to, false)
		}
		if err != nil {
			return err
		}
	}
	if cfg.Routes.PublishTopic != "" {
		if shard := r.engine.shard; shard != HomeShard {
			return wrongShard(q, shard, HomeShard) // this shard has no bindings, so the message would be lost
		}
		return r.publish(&cfg.Routes)
	}
	if cfg.Routes.MoveTo != "" {
		if to, err := r.next(cfg.Routes.MoveTo, false); err != nil || to != nil {
			if err == nil {
				err = r.follow(to, main)
			}
			return err
		}
	}
	return r.put(q, cfg, main)
}

// next returns the named queue, which is the destination of a route. It returns nil if the route must be skipped; see
// Routes for the reasons.
func (r *forwarder) next(name string, isCopy bool) (*queue, error) {
	q, err := r.engine.queue(name)
	switch {
	case err != nil && err != ErrNoQueue:
		return nil, err
	case err == nil && slices.Contains(r.visited, q):
		return nil, nil
	case err == nil && len(r.visited) < maxForwardingQueues:
		if !q.isDeleted() && q.memory == nil {
			return q, nil
		}
	}
	r.engine.refused[refusedNoQueue].Add(1)
	if isCopy {
		r.engine.discards.Add(discard.NoQueue, name, 1)
	}
	return nil, nil
}

// publish adds a copy of the message for each queue that is bound to the topic in settings.Routes.PublishTopic.
func (r *forwarder) publish(routes *settings.Routes) error {
	to, err := routes.ToTopic(&r.fan.msgs[0])
	if err != nil {
		return err
	}
	p := TopicPublish{Topic: to.Topic, Messages: []Message{to.Message}, Retain: to.Retain, Unreliable: to.Unreliable}
	if r.engine.reservedTopic(p.Topic) {
		return fmt.Errorf("%w: the topic %.100q is reserved", ErrRoute, p.Topic)
	}
	f, err := r.engine.addCopies(r.parts, &p, noOp)
	if err == nil && f.retainsNow() {
		r.parts.retain = append(r.parts.retain, f)
	}
	return err
}

// noOp is a value of pendingMessage.op, which is normally an index into the results returned to the publisher. It marks
// a copy made by a route. Such a copy has no result of its own.
const noOp = -1 << 20

// put adds the message to q.
func (r *forwarder) put(q *queue, cfg *settings.QueueConfig, main bool) error {
	d := r.fan.copyFor(0, cfg)
	if err := r.engine.checkGroupShard(q, cfg, d.lane); err != nil {
		return err
	}
	if main {
		if q != r.visited[0] && d.tooLarge(cfg) {
			return fmt.Errorf("queue %q: %w", q.name, ErrTooLarge)
		}
		d.copy, d.op = false, r.op
	} else {
		d.op, d.sourceOp = noOp, r.op+1
	}
	p := r.parts.of(q)
	p.pending = append(p.pending, d)
	p.forwarded = true
	return r.parts.count(len(d.rec))
}

// publishForwarded follows the routes of q and adds msgs to the open commit batch, once for each destination. It returns
// the commit to wait for. The optional async callback runs when that commit completes.
func (e *Engine) publishForwarded(c *Client, q *queue, msgs []Message, async func([]Published, error)) ([]pendingMessage, *commit, error) {
	if q.isDeleted() {
		return nil, nil, ErrNoQueue
	}
	defer e.retained.fence.enter().RUnlock()
	l := newQueueOpsList(c)
	out := make([]pendingMessage, len(msgs))
	for i := range msgs {
		var err error
		if out[i].id, err = e.forward(&l, q, &msgs[i], int32(i)); err != nil {
			return nil, nil, err
		}
	}
	done, err := e.commitOps(c, l.parts, l.retain, func(batch *commitBatch) {
		for i := range l.parts {
			for j := range l.parts[i].pending {
				if d := &l.parts[i].pending[j]; !d.copy {
					out[d.op] = *d
				}
			}
		}
		if async != nil {
			batch.onPublished(async, func() []Published { return appendPublished(nil, out) })
		}
	})
	if err == ErrNoQueue && len(l.parts) > 0 {
		// A destination queue is being deleted. Return errEvicted, so that the caller retries and follows the routes
		// again.
		err = errEvicted
	}
	return out, done, err
}

// skipDuplicateCopies extends deduplication to CopyTo routes. If a FIFO queue discarded a message as a duplicate, the
// copies of that message are discarded too.
func skipDuplicateCopies(parts []queueOps) {
	repeated := make(map[int32]bool)
	each := func(visit func(d *pendingMessage)) {
		for i := range parts {
			for j := range parts[i].pending {
				visit(&parts[i].pending[j])
			}
		}
	}
	each(func(d *pendingMessage) {
		if !d.copy && (d.original != nil || d.sameAs != nil) {
			repeated[d.op+1] = true
		}
	})
	each(func(d *pendingMessage) {
		if d.sourceOp != 0 && repeated[d.sourceOp] {
			d.skip = skipDuplicate
		}
	})
}
