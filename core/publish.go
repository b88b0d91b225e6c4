package core

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"time"

	"github.com/dchest/siphash"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
)

// pendingMessage is a message on its way into a queue, encoded before any lock is taken.
type pendingMessage struct {
	rec          []byte
	id           MessageID
	counted      int64
	at           int64 // enqueue time
	due          int64 // 0: at once
	lane         Place
	dedup        dedupKey
	hasID        bool // has a deduplication id
	copy         bool // of a message that was published to a topic, or by a route
	skip         skipReason
	allOrNothing bool  // of a copy: none is made if this one finds its queue full
	op           int32 // sourceOp which operation of a transaction it is; below 0: of none that is told
	sourceOp     int32 // a copy by a route: op of the message, plus 1
	size         int64 // of a copy: what QueueConfig.MaxMessageBytes bounds
	seq          Seq
	share        *sharedBody     // of a copy whose body may be stored once
	shared       bool            // it is
	original     *dedupEntry     // a duplicate: what the first send was answered with
	sameAs       *pendingMessage // a duplicate of an earlier one in the batch
}

// skipReason says why a copy does not come into its queue.
type skipReason uint8

const (
	skipNone      skipReason = iota
	skipFull                 // the queue is full and refuses more
	skipTooLarge             // for QueueConfig.MaxMessageBytes
	skipGone                 // the queue has been deleted
	skipDuplicate            // the message is a duplicate
)

// tooLarge tells whether a queue of cfg does not take a message of that size.
func (d *pendingMessage) tooLarge(cfg *QueueConfig) bool {
	return cfg.MaxMessageBytes > 0 && d.size > cfg.MaxMessageBytes
}

// Publish appends messages to a queue, all or none, and answers when they are
// durable. What became of each is appended to out. Messages go on to where the
// queue's Routes lead; of one that is kept nowhere Published has no sequence.
func (c *Client) Publish(ctx context.Context, name string, msgs []Message, out []Published) ([]Published, error) {
	if err := c.authorize(access.Write, name); err != nil {
		return out, err
	}
	msgs, tx, err := c.interceptBatch(ctx, name, TopicPublish{}, msgs)
	if err != nil {
		return out, err
	}
	if tx != nil {
		published, err := tx.Commit(ctx)
		return append(out, published...), err
	}
	pending, done, err := c.engine.publish(c.principal.Name, name, msgs, nil)
	if err != nil {
		return out, err
	}
	if done != nil {
		if err := c.engine.awaitAck(ctx, done); err != nil {
			return out, err
		}
	}
	return appendPublished(out, pending), nil
}

// PublishAsync is Publish without the wait: done is called once, in the order of
// commits, when the messages are durable or the node has failed. It must not
// block. When an error is returned, done is not called.
func (c *Client) PublishAsync(name string, msgs []Message, done func([]Published, error)) error {
	if err := c.authorize(access.Write, name); err != nil {
		return err
	}
	msgs, tx, err := c.interceptBatch(context.Background(), name, TopicPublish{}, msgs)
	if err != nil {
		return err
	}
	if tx != nil {
		return tx.CommitAsync(done)
	}
	_, _, err = c.engine.publish(c.principal.Name, name, msgs, done)
	return err
}

func appendPublished(out []Published, pending []pendingMessage) []Published {
	for i := range pending {
		out = append(out, pending[i].published())
	}
	return out
}

func (d *pendingMessage) published() Published {
	switch {
	case d.sameAs != nil:
		return Published{ID: d.sameAs.id, Seq: d.sameAs.seq, Duplicate: true}
	case d.original != nil:
		return Published{ID: d.original.id, Seq: d.original.seq, Duplicate: true}
	}
	return Published{ID: d.id, Seq: d.seq}
}

// publish decides a send. It returns the commit to wait for, nil if all were
// duplicates of what is durable. async, if set, is called with the commit.
func (e *Engine) publish(user, name string, msgs []Message, async func([]Published, error)) ([]pendingMessage, *commit, error) {
	if err := e.producersBlocked(); err != nil {
		return nil, nil, err
	}
	size := bytesOf(msgs)
	e.seq.admit(size)
	defer e.seq.releaseAdmission(size)
	for {
		q, err := e.queue(name)
		if err != nil {
			return nil, nil, err
		}
		if !q.config().Routes.Empty() {
			pending, done, err := e.publishRouted(user, q, msgs, async)
			if err != errEvicted {
				return pending, done, err
			}
			continue
		}
		pending, err := e.prepare(q, msgs)
		if err != nil {
			return nil, nil, err
		}
		q.mu.Lock()
		if err = q.usableLocked(); err == nil {
			var done *commit
			if done, err = q.publishLocked(user, pending, async); err == nil {
				q.mu.Unlock()
				return pending, done, nil
			}
		}
		q.mu.Unlock()
		if err != errEvicted {
			return nil, nil, err
		}
	}
}

// drafts encodes msgs for q. The records of a batch share one allocation.
func (e *Engine) prepare(q *queue, msgs []Message) ([]pendingMessage, error) {
	cfg := q.config()
	now := e.clock.Now()
	pending := make([]pendingMessage, len(msgs))
	total := 0
	for i := range msgs {
		m := &msgs[i]
		if err := checkMessage(m, cfg); err != nil {
			return nil, err
		}
		pending[i].counted = int64(m.CountedBytes())
		total += m.MaxRecordBytes(int(pending[i].counted))
		if cfg.Kind == KindFIFO && m.DedupID == "" && cfg.ContentDedup {
			total += 2 * sha256.Size
		}
	}
	mem := make([]byte, 0, total)
	for i := range msgs {
		mem = pending[i].init(&msgs[i], cfg, now, mem)
	}
	return pending, nil
}

// draft encodes m, whose size d has, behind mem.
func (d *pendingMessage) init(m *Message, cfg *QueueConfig, now int64, mem []byte) []byte {
	d.id, d.at = m.ID, now
	if d.id == (MessageID{}) {
		d.id = NewMessageID()
	}
	var named Message
	if cfg.Kind == KindFIFO && m.DedupID == "" && cfg.ContentDedup {
		sum := sha256.Sum256(m.Body)
		named = *m
		named.DedupID = hex.EncodeToString(sum[:])
		m = &named
	}
	d.assignLane(m, cfg)
	return d.encode(m, mem)
}

// assignLane chooses where in a queue of cfg the message will lie.
func (d *pendingMessage) assignLane(m *Message, cfg *QueueConfig) {
	delay := m.Delay
	if delay < 0 {
		delay = cfg.Delay
	}
	switch {
	case cfg.Kind == KindMemory:
		return
	case cfg.Kind == KindFIFO:
		d.lane = Place{Kind: PlaceGroup, N: groupHash(m.Group)}
		d.hasID = m.DedupID != ""
		if d.hasID {
			d.dedup = dedupHash(cfg, m)
		}
	case cfg.Kind == KindPriority:
		d.lane = Place{Kind: PlacePriority, N: uint64(MaxPriority - m.Priority)}
	case m.Group != "":
		d.lane = Place{Kind: PlaceGroup, N: groupHash(m.Group)}
	}
	if delay > 0 && cfg.Kind != KindFIFO {
		d.due = d.at + ceilMS(delay)
		d.lane = Place{Kind: PlaceDelayed, N: uint64(d.due)}
	}
}

// encode makes the record of m, behind mem.
func (d *pendingMessage) encode(m *Message, mem []byte) []byte {
	expires := int64(0)
	if m.TTL > 0 {
		expires = d.at + ceilMS(m.TTL)
	}
	from := len(mem)
	mem = message.AppendRecord(mem, m, d.id, int(d.counted), d.at, expires)
	d.rec = mem[from:len(mem):len(mem)]
	return mem
}

func ceilMS(d time.Duration) int64 { return int64((d + time.Millisecond - 1) / time.Millisecond) }

// groupHash names a group's lane. The key is fixed, since the hash is stored;
// a collision merges two groups, which keeps the order of both.
func groupHash(group string) uint64 {
	return siphash.Hash(0x6c656173656d7121, 0x67726f75702d6b31, []byte(group))
}

// checkMessage refuses what no queue of cfg takes.
func checkMessage(m *Message, cfg *QueueConfig) error {
	size := 0
	for i := range m.Attributes {
		a := &m.Attributes[i]
		size += len(a.Name) + len(a.Type) + len(a.Value)
	}
	switch {
	case len(m.Body) > MaxBodyBytes || size > MaxAttributeBytes || len(m.Attributes) > MaxAttributes:
		return ErrTooLarge
	case len(m.Group) > MaxGroupBytes || len(m.DedupID) > MaxGroupBytes || len(m.ContentType) > MaxGroupBytes || len(m.TraceParent) > MaxGroupBytes:
		return ErrInvalidArgument
	case m.Priority > MaxPriority || m.Delay > MaxDelay || m.TTL < 0:
		return ErrInvalidArgument
	case m.Topic != "" && match.CheckTopic(m.Topic) != nil:
		return ErrInvalidTopic
	case cfg.Kind == KindFIFO && m.Group == "":
		return ErrMissingGroup
	case cfg.Kind == KindFIFO && m.DedupID == "" && !cfg.ContentDedup:
		return ErrMissingDedupID
	}
	return nil
}

// publishLocked appends drafts to the open Change. q.mu is held.
func (q *queue) publishLocked(user string, pending []pendingMessage, async func([]Published, error)) (*commit, error) {
	e := q.engine
	fresh, size := len(pending), int64(0)
	waitFor := uint64(0)
	for i := range pending {
		size += pending[i].counted
	}
	if q.lanes.fifo() {
		var err error
		if fresh, size, waitFor, err = q.dedup.findDuplicates(q.engine.dedup, q.journal.qid, pending); err != nil {
			return nil, err
		}
	}
	if err := q.checkCapacityLocked(fresh, size); err != nil {
		return nil, err
	}
	if fresh == 0 && async == nil {
		return e.seq.commitOf(waitFor), nil
	}
	g, err := e.seq.beginAs(user)
	if err != nil {
		return nil, err
	}
	if fresh > 0 {
		q.putLocked(g, pending)
	}
	if async != nil {
		g.onPublished(async, func() []Published { return appendPublished(nil, pending) })
	}
	done := g.done
	e.seq.end()
	return done, nil
}

// checkCapacityLocked refuses a send of n messages for which there is no room. Messages that
// make room are dropped when it is durable.
func (q *queue) checkCapacityLocked(n int, size int64) error {
	if n == 0 {
		return nil
	}
	if q.memory != nil {
		if q.memory.rejects(&q.rec.Config, &q.journal.state, n, size) {
			return ErrQueueFull
		}
		return nil
	}
	c := &q.rec.Config
	if c.Overflow != OverflowReject {
		return nil
	}
	if c.InOrder && q.wouldExceedLocked(int64(n)+c.MaxMessages/8, size+c.MaxBytes/8) {
		q.startExpiryLocked() // a session may be away for long, and nothing else looks at it
	}
	if q.wouldExceedLocked(int64(n), size) {
		return ErrQueueFull
	}
	return nil
}

// putLocked appends the edits of a send. q.mu and the sequencer are held.
func (q *queue) putLocked(batch *commitBatch, pending []pendingMessage) {
	if len(pending) == 0 {
		return
	}
	delta := q.journal.delta(batch)
	if q.journal.state.Messages == 0 {
		q.journal.state.OldestAt = pending[0].at
	}
	keep := q.lanes.budget.hasCapacity()
	for i := range pending {
		d := &pending[i]
		if d.original != nil || d.sameAs != nil || d.skip != skipNone {
			continue
		}
		if q.memory != nil && !q.memory.makeRoom(&q.rec.Config, &q.journal.state, q.lanes.tail, d.counted) {
			d.skip = skipFull
			continue
		}
		if d.lane.Kind == PlaceDelayed {
			// It was drafted before the lock was had: the delayed space may have
			// been read beyond that time.
			d.lane.N = max(d.lane.N, uint64(q.engine.clock.Now()))
		}
		d.seq = q.engine.seq.takeSeq()
		q.journal.putMessage(batch, d)
		delta.published++
		q.engine.recordEvent(batch, EventPublished, q.name, d.rec)
		delta.tail = d.seq
		if d.hasID {
			q.dedup.add(q.engine.dedup, batch, q.journal.qid, d)
			delta.dedup = append(delta.dedup, d.dedup)
		}
		delta.firstExpiry = earliest(delta.firstExpiry, q.rec.Config.deadLetterAt(d.rec))
		if d.lane.Kind == PlaceDelayed {
			q.lanes.due.add(batch.n, d.lane.N)
			delta.hasDelayed = true
		} else {
			l := q.dispatch.add(d.lane, d.seq, d.rec, keep)
			q.journal.touchLane(batch, l)
			if q.lanes.multiLane() && (len(delta.lanes) == 0 || delta.lanes[len(delta.lanes)-1] != l) {
				delta.lanes = append(delta.lanes, l)
			}
		}
		if delay := q.rec.Config.Delay.Milliseconds(); delay != 0 && q.lanes.fifo() {
			q.ages.track(d.seq, d.at, delay, q.engine.clock.Now)
		}
	}
	q.journal.snapshot(batch)
}
