package core

import (
	"context"
	"fmt"

	"github.com/leasemq/broker/core/access"
)

// MaxTxOps limits the number of operations in a transaction.
const MaxTxOps = 10_000

// Tx commits publishes, settlements and record writes atomically. It is single-use and not safe for
// concurrent use.
//
// On a sharded broker, a transaction runs on one shard. Its commit fails with ErrCrossShard if the operations could
// need different shards, even if their messages happen to be on the same shard.
type Tx struct {
	client   *Client
	ops      []txOp
	records  []txRecord
	trace    publishTrace
	size     int // number of operations
	sends    int // messages published to queues
	copies   int // messages published to topics
	done     bool
	rerouted bool // an interceptor changed the target of an operation
	topics   []TopicResult
	// alreadyStored is set when the transaction publishes delayed topic messages that have become due. These messages
	// are exempt from the store's size limit. They already take up space, and rejecting them would keep consumers from
	// ever freeing that space.
	alreadyStored bool
	producer      ProducerSeq // see Deduplicate
	duplicate     bool
	// routed receives the result if a router commits the transaction. It is separate so that a Tx can stay on the stack.
	routed *TxResult
}

// txOp is a queue publish (msg is set), a topic publish (topic is set) or a settlement.
type txOp struct {
	queue  string
	msg    *Message
	settle Settlement
	topic  *TopicPublish
	// converted is set if an interceptor rerouted the message from a queue to a topic or the reverse.
	converted bool
}

// Begin starts a transaction.
func (c *Client) Begin() *Tx { return &Tx{client: c} }

// add appends op to the transaction, and counts op as n operations toward the MaxTxOps limit.
func (t *Tx) add(op txOp, n int) error {
	if t.done || t.size+n > MaxTxOps {
		return ErrInvalidArgument
	}
	t.size += n
	t.ops = append(t.ops, op)
	return nil
}

// Publish makes the transaction publish m to the named queue. The message must not be modified before Commit.
func (t *Tx) Publish(queue string, m Message) (err error) {
	if len(t.client.engine.tracers) > 0 {
		msgs, trace := t.client.tracePublish(Target{Queue: queue}, []Message{m})
		m = msgs[0]
		defer func() { t.staged(trace, err) }()
	}
	if err := t.client.authorize(access.Write, queue); err != nil {
		return err
	}
	msgs, ops, err := t.client.intercept(context.Background(), queue, TopicPublish{}, []Message{m})
	if err != nil {
		return err
	}
	if ops != nil {
		return t.addRerouted(ops)
	}
	if err := t.add(txOp{queue: queue, msg: &msgs[0]}, 1); err != nil {
		return err
	}
	t.sends++
	return nil
}

// PublishTopic adds a topic publish to the transaction. The destination queues are chosen when Commit is called. Do not
// modify the messages until then.
func (t *Tx) PublishTopic(p TopicPublish) error { return t.PublishTopicAs(t.client, p) }

// PublishTopicAs adds a topic publish to the transaction. The ACL and the interceptors see c as the publisher. This
// lets a frontend publish on behalf of a disconnected client. After an error, the transaction is unchanged.
func (t *Tx) PublishTopicAs(c *Client, p TopicPublish) (err error) {
	if len(c.engine.tracers) > 0 {
		var trace publishTrace
		p.Messages, trace = c.tracePublish(Target{Topic: p.Topic, Retain: p.Retain}, p.Messages)
		defer func() { t.staged(trace, err) }()
	}
	if err := c.authorizePublish(&p); err != nil {
		return err
	}
	p.by = c
	msgs, ops, err := c.intercept(context.Background(), "", p, p.Messages)
	if err != nil {
		return err
	}
	if ops != nil {
		return t.addRerouted(ops)
	}
	p.Messages = msgs
	if err := t.add(txOp{topic: &p}, len(p.Messages)); err != nil {
		return err
	}
	t.copies += len(p.Messages)
	return nil
}

// Settle adds a settlement to the transaction. An invalid settlement normally fails the whole transaction, but these
// two kinds are ignored:
//   - any action except SettleExtend for a message that was deleted before the transaction
//   - any settlement for a queue that has been deleted
func (t *Tx) Settle(queue string, s Settlement) error {
	if s.Action >= numSettleActions {
		return ErrInvalidArgument
	}
	if err := t.client.authorize(access.Read, queue); err != nil {
		return err
	}
	return t.add(txOp{queue: queue, settle: s}, 1)
}

// SettleHeld is like Settle, but Commit fails with ErrNotHeld unless the delivery is still in flight. A delivery is no
// longer in flight once it has been settled, requeued or purged, or its queue has been deleted.
//
// Use SettleHeld when the transaction's other operations must not take effect if another consumer may also process
// the message.
func (t *Tx) SettleHeld(queue string, s Settlement) error {
	s.mustHold = true
	return t.Settle(queue, s)
}

// Topics returns one result per message published to a topic, in order. It is valid after Commit.
func (t *Tx) Topics() []TopicResult {
	if t.routed != nil {
		return t.routed.Topics
	}
	return t.topics
}

// Rollback discards the transaction.
func (t *Tx) Rollback() {
	t.done, t.ops, t.records = true, nil, nil
	t.takeTrace().end(errRolledBack)
}

// Commit applies the transaction and waits until it is durable. It returns one result per call to Publish.
//
// After ErrStopped, ErrOutcomeUnknown or a context error, the outcome is unknown. After any other error, nothing was
// applied.
func (t *Tx) Commit(ctx context.Context) ([]Published, error) {
	if r := t.router(); r != nil {
		out, err := Await(ctx, func(done func([]Published, error)) error { return t.commitVia(ctx, r, done) })
		t.takeTrace().end(err)
		return out, err
	}
	out, done, err := t.commit(nil)
	if err == nil && done != nil {
		err = t.client.engine.awaitAck(ctx, done)
	}
	t.takeTrace().end(err)
	if err != nil {
		return nil, err
	}
	return out, nil
}

// CommitAsync commits the transaction without waiting for the commit to become durable. The done callback runs as for
// [Client.PublishAsync], or immediately if the transaction is empty. If CommitAsync returns an error, nothing was
// applied.
//
// CommitAsync waits until the transaction's shard has accepted it, so the callback gets an error only if the outcome is
// unknown. The exception is a transaction that uses Deduplicate: another shard refuses it through the callback.
func (t *Tx) CommitAsync(done func([]Published, error)) error {
	trace := t.takeTrace()
	done = endBefore(trace, done)
	if r := t.router(); r != nil {
		err := t.commitVia(context.Background(), r, done)
		if err != nil {
			trace.end(err)
		}
		return err
	}
	_, pending, err := t.commit(done)
	if err != nil {
		trace.end(err)
	} else if pending == nil {
		done(nil, nil)
	}
	return err
}

// commit adds the transaction to the open batch and returns the commit to wait for, or nil. The async
// callback runs when that commit completes.
func (t *Tx) commit(async func([]Published, error)) ([]Published, *commit, error) {
	if t.done {
		return nil, nil, ErrInvalidArgument
	}
	t.done = true
	if t.size == 0 {
		// The transaction is empty. Return no commit to wait for, because an empty batch is never committed.
		return nil, nil, nil
	}
	if t.producer != (ProducerSeq{}) {
		return t.applyOnce(async)
	}
	return t.apply(async)
}

// apply implements commit for a transaction that is not empty.
func (t *Tx) apply(async func([]Published, error)) ([]Published, *commit, error) {
	e := t.client.engine
	publishes := t.sends+t.copies > 0 && !t.duplicate
	if publishes {
		if err := e.producersBlocked(); err != nil && (err != ErrStoreFull || !t.alreadyStored) {
			return nil, nil, err
		}
		if err := t.client.limitRate(t.countExternal()); err != nil {
			return nil, nil, err
		}
	}
	size := t.bytes()
	e.seq.admit(size)
	defer e.seq.releaseAdmission(size)
	if publishes {
		defer e.retained.fence.enter().RUnlock()
	}
	for {
		out := make([]Published, t.sends)
		parts, retain, err := t.parts(out)
		if err != nil {
			return nil, nil, err
		}
		t.topics = make([]TopicResult, t.copies)
		done, err := e.commitOps(t.client, parts, retain, func(batch *commitBatch) {
			countCopies(parts, t.topics)
			for i := range t.records {
				t.records[i].write(batch)
			}
			for i := range parts {
				for j := range parts[i].pending {
					if d := &parts[i].pending[j]; !d.copy {
						out[d.op] = d.published()
					}
				}
			}
			if t.rerouted {
				out, t.topics = callerResults(t.ops, out, t.topics)
			}
			if async != nil {
				// Capturing the outer variable in the callback would move it to the heap on every commit. Capture a
				// copy, so that synchronous commits avoid the allocation.
				out := out
				batch.onPublished(async, func() []Published { return out })
			}
		})
		if err != errEvicted {
			return out, done, err
		}
	}
}

// bytes returns the total size of the transaction's messages. The sequencer uses this size to decide whether the
// transaction must wait before it joins a commit batch (see sequencer.admit).
func (t *Tx) bytes() (n int) {
	for i := range t.ops {
		switch op := &t.ops[i]; {
		case op.msg != nil:
			n += op.msg.CountedBytes()
		case op.topic != nil:
			n += bytesOf(op.topic.Messages)
		}
	}
	return n
}

// queueOpsList groups operations by queue.
type queueOpsList struct {
	publisher *Client
	parts     []queueOps
	index     map[*queue]int
	retain    []*fanout // topic publishes with Retain set
	bytes     int       // total size of all messages
	rounds    int       // number of times that excludeSubscriptions has run
}

func newQueueOpsList(publisher *Client) queueOpsList {
	return queueOpsList{publisher: publisher, index: make(map[*queue]int)}
}

// of returns the operations for q, adding an empty entry to the list if q has none. The next call may reallocate the
// list, which invalidates the returned pointer.
func (l *queueOpsList) of(q *queue) *queueOps {
	i, ok := l.index[q]
	if !ok {
		i = len(l.parts)
		l.index[q] = i
		l.parts = append(l.parts, queueOps{q: q})
	}
	return &l.parts[i]
}

// parts groups the transaction's operations by queue. Its second result lists the topic publishes that have Retain set.
//
// If a message is sent to a queue that has routes, parts also writes the message's ID to the out slice.
func (t *Tx) parts(out []Published) ([]queueOps, []*fanout, error) {
	e := t.client.engine
	l := newQueueOpsList(t.client)
	byName := make(map[string]*queue)
	sends, copies := int32(0), int32(0)
	now := e.clock.Now()
	for i := range t.ops {
		op := &t.ops[i]
		if op.topic != nil {
			f, err := e.addCopies(&l, op.topic, copies)
			if err != nil {
				return nil, nil, fmt.Errorf("topic %q: %w", op.topic.Topic, err)
			}
			if f.retainsNow() {
				l.retain = append(l.retain, f)
			}
			copies += int32(len(op.topic.Messages))
			continue
		}
		q := byName[op.queue]
		if q == nil {
			var err error
			if q, err = e.queue(op.queue); err == ErrNoQueue && op.msg == nil {
				if op.settle.mustHold {
					return nil, nil, fmt.Errorf("queue %q: %w", op.queue, ErrNotHeld)
				}
				continue // skip this settlement: the queue was deleted, and the message with it
			}
			if err != nil {
				return nil, nil, err
			}
			byName[op.queue] = q
		}
		cfg := q.config()
		if op.msg != nil && !cfg.Routes.Empty() {
			var err error
			if out[sends].ID, err = e.forward(&l, q, op.msg, sends); err != nil {
				return nil, nil, err
			}
			sends++
			continue
		}
		p := l.of(q)
		if op.msg == nil {
			p.settle = append(p.settle, op.settle)
			if p.dlq == nil {
				if p.dlq = (deadLetterTarget{q}).resolveFor(&op.settle); p.dlq != nil {
					// Add the dead-letter queue to the list, so that the commit locks it too. The call may reallocate
					// the list, so p must not be used afterward.
					l.of(p.dlq)
				}
			}
			continue
		}
		if err := checkMessage(op.msg, cfg); err != nil {
			return nil, nil, fmt.Errorf("queue %q: %w", q.name, err)
		}
		d := pendingMessage{counted: int64(op.msg.CountedBytes()), op: sends}
		d.init(op.msg, cfg, now, nil)
		p.pending = append(p.pending, d)
		if err := l.count(len(d.rec)); err != nil {
			return nil, nil, fmt.Errorf("queue %q: %w", q.name, err)
		}
		sends++
	}
	return l.parts, l.retain, nil
}

// addCopies copies the messages of p for each queue bound to the topic, and adds the copies to l. The outcome of
// message i is reported at index first+i of the caller's results.
func (e *Engine) addCopies(l *queueOpsList, p *TopicPublish, first int32) (*fanout, error) {
	f, err := e.topicFanout(l.publisher, p)
	if err != nil {
		return nil, err
	}
	parts, err := f.parts()
	if err != nil {
		return nil, err
	}
	for i := range parts {
		to := l.of(parts[i].q)
		if to.excluded > 0 {
			to.excluded += len(parts[i].pending)
			parts[i].pending = nil
		}
		for _, d := range parts[i].pending {
			d.op += first
			to.pending = append(to.pending, d)
		}
	}
	return f, l.count(storedBytes(parts))
}
