package combinations

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"
)

// model is the reference for one queue. Its rules come from the documentation, mainly "Ordering" in guarantees.md,
// stomp.md and dead-letters.md. Do not adapt it to the broker without changing those pages.
//
// The documentation often allows several outcomes, such as which of two equal consumers gets a message. The model
// therefore predicts nothing. It checks that each delivery is allowed, and that none is overdue.
type model struct {
	features
	protocol  traits // of the consumers
	messages  []*stored
	consumers []*consumer // in the order in which they subscribed
	owners    map[groupKey]*consumer
	settling  *consumer // has just made room for a message, which the broker may notice after other effects

	runs       []run       // of schedules, in the order in which they are due
	pastRuns   int         // how many of them are in messages
	deliveries []time.Time // for the delivery rate
}

// traits are the documented differences between the protocols' consumers.
type traits struct {
	ordered bool // receives in send order, and keeps its groups
	// polls means that the consumer requests each batch, and has no subscription. To return a message, it must reject it.
	polls bool
	// pulls means that a consumer with prefetch 0 requests each message. Otherwise, 0 has the effect of 1.
	pulls bool
	// strict means that no message overtakes a poison message.
	strict bool
	// backsOff means that repeated rejections delay a message even if the queue has no redelivery delay.
	backsOff bool
	// noTemporaryRetries means that a message from a temporary queue is dead-lettered at its first rejection.
	noTemporaryRetries bool
	// rejectsInTransactions means that a rejection can be part of a transaction.
	rejectsInTransactions bool
	// keepsCredit means that the room that an acknowledgement has made in a transaction remains after a rollback.
	keepsCredit bool
	// rollbackRequeues means that a message's first rollbacks return it to the queue without a failure. Otherwise, the consumer keeps it.
	rollbackRequeues bool
	// leavesUncounted means that the deliveries that are unsettled when a consumer closes do not count.
	leavesUncounted bool
	// resends means that a durable subscription sends an unacknowledged message again even if it has expired.
	resends bool
}

// groupKey identifies a group within a partition.
type groupKey struct{ partition, group string }

// stored is a message that the broker has accepted.
type stored struct {
	message
	groupKey           groupKey
	seq                int
	delayed            bool
	due, expires       time.Time // expires is zero for never
	holder             *consumer
	changedAt          time.Time // of the latest delivery or settlement
	deliveries, failed int
	credited           bool // was settled in a transaction, which made room for another message
	acked, dead        bool
}

// consumer is a consumer's state.
type consumer struct {
	options
	name      string
	held      []*stored // unacknowledged messages, oldest delivery first
	requested int       // size of the open request, if the consumer requests its messages
}

// slack is how far the broker's timers may be from the exact time.
const slack = 20 * time.Millisecond

// A moment is a time at which the model applies a rule. Within slack of a deadline, the broker may or may not have acted
// on that deadline yet, and certain selects which of the two the rule assumes.
type moment struct {
	time.Time
	certain bool // a message counts as available only if it certainly is
}

func (at moment) opposite() moment { return moment{at.Time, !at.certain} }

func (at moment) margin() time.Duration {
	if at.certain {
		return slack
	}
	return -slack
}

func (m *stored) gone() bool { return m.acked || m.dead }

func (m *stored) expired(at moment) bool {
	return !m.expires.IsZero() && m.holder == nil && !at.Add(at.margin()).Before(m.expires)
}

func (m *stored) ready(at moment) bool {
	return !m.gone() && m.holder == nil && !m.expired(at) && (!m.delayed || !at.Before(m.due.Add(at.margin())))
}

// send checks the response to sending messages atomically through a shard, and stores them if they were accepted.
func (q *model) send(batch []message, shard int, sentAt time.Time, response error) error {
	if q.has(otherShard) {
		shard = 0
	}
	accepted, full, tooLarge := len(q.messages), false, false
	for _, m := range batch {
		partition := shard
		if q.has(partitions) && !q.hasRoom(shard, true) {
			partition = 1 - shard
		}
		// Expired messages count toward the limit until the broker gets around to removing them.
		full = full || !q.hasRoom(partition, response != nil)
		tooLarge = tooLarge || m.oversized
		if m.repeats {
			q.runs = append(q.runs, run{m, sentAt.Add(m.delay)})
		} else if !m.oversized {
			q.store(m, partition, sentAt)
		}
	}
	switch {
	case response != nil || full:
		q.messages = q.messages[:accepted]
		if response != nil && !full && !tooLarge {
			return response
		} else if response == nil && !q.has(temporary) { // a reply to a full temporary queue is dropped
			return errors.New("a full queue accepted a message")
		}
	case tooLarge && !q.has(durable): // the publish succeeds, without a copy for the subscription
		return errors.New("an oversized message was accepted")
	}
	return nil
}

func (q *model) hasRoom(partition int, countExpired bool) bool {
	room := maxMessages
	if q.has(partitions) {
		room /= 2
	}
	for _, m := range q.messages {
		if m.groupKey.partition == fmt.Sprint(partition) && !m.gone() && (countExpired || !m.expired(moment{time.Now(), true})) {
			room--
		}
	}
	return room > 0 || !q.has(sizeLimits)
}

func (q *model) store(m message, partition int, sentAt time.Time) {
	s := &stored{message: m, groupKey: groupKey{fmt.Sprint(partition), m.group}, seq: len(q.messages)}
	if q.has(fifo | partitions) {
		s.groupKey.partition = m.group // any two groups can be in different partitions
	}
	if m.ttl > 0 {
		m.ttl += m.delay // the time to live starts after the sender's delay
	}
	if q.has(queueDelay) && !m.repeats { // a schedule's delay replaces the queue's
		m.delay = cmp.Or(m.delay, defaultDelay)
	}
	if q.has(retention) {
		m.ttl = min(cmp.Or(m.ttl, retentionPeriod), retentionPeriod)
	}
	s.delayed, s.due = m.delay > 0, sentAt.Add(m.delay)
	if m.ttl > 0 {
		s.expires = sentAt.Add(m.ttl)
	}
	if !q.has(durable) || q.features.consumers()[0].color == m.color { // a subscription stores only what it selects
		q.messages = append(q.messages, s)
	}
}

// requests reports whether c gets messages only when it asks for them.
func (q *model) requests(c *consumer) bool {
	return q.protocol.polls || q.protocol.pulls && c.prefetch == 0
}

func (q *model) wantsMore(c *consumer) bool {
	if q.requests(c) {
		return c.requested > 0
	}
	room := max(c.prefetch, 1)
	for _, m := range c.held {
		if !m.credited {
			room--
		}
	}
	return room > 0
}

// active returns the exclusive consumer with the highest priority, or the oldest of those. It returns nil if there is none.
func (q *model) active() (best *consumer) {
	for _, c := range q.consumers {
		if c.exclusive && (best == nil || c.priority > best.priority) {
			best = c
		}
	}
	return best
}

// obstacle returns why c cannot take m, or "". It ignores which other messages and consumers have precedence.
func (q *model) obstacle(c *consumer, m *stored, at moment) string {
	owner, active := q.owners[m.groupKey], q.active()
	switch {
	case !m.ready(at):
		return "it is settled, in flight, delayed or expired"
	case !q.wantsMore(c):
		return "the consumer has no room"
	case c.color != "" && c.color != m.color:
		return "the selector does not match"
	case active != nil && active != c:
		return active.name + " is exclusive"
	case owner != nil && owner != c && (active == nil || slices.ContainsFunc(owner.held, func(o *stored) bool { return o.groupKey == m.groupKey })):
		return owner.name + " owns its group"
	}
	for _, earlier := range q.messages[:m.seq] {
		blocks := !earlier.gone() && !earlier.expired(at.opposite())
		if earlier.changedAt.Equal(at.Time) && (earlier.holder == c || earlier.gone()) {
			blocks = at.certain // it may be part of the same batch, or its deletion may not be durable yet
		}
		if earlier.holder == c && !q.protocol.polls {
			blocks = at.certain // a subscriber may get more of a group that it holds
		}
		if q.has(fifo) && earlier.group == m.group && blocks {
			return earlier.id + " blocks its FIFO group"
		}
	}
	return ""
}

// precedes reports whether c must get a before b, if it can take both.
func (q *model) precedes(c *consumer, a, b *stored) bool {
	sameGroup := a.group == b.group
	switch {
	case a.groupKey.partition != b.groupKey.partition:
		return false
	case q.poisoned(a) && !q.protocol.strict && !c.exclusive && !(sameGroup && q.keepsPlace(c, a)):
		return false
	case a.priority != b.priority:
		return a.priority > b.priority
	case !q.protocol.ordered && (!sameGroup || a.delayed || b.delayed): // a fair queue
		return false
	case !q.protocol.ordered && a.deliveries > 0 && q.has(deadLetters): // best effort: a new message can follow a poison message
		return false
	case q.has(fifo) && !sameGroup && len(q.consumers) > 1 && !c.exclusive: // a batch finishes one group first
		return false
	}
	return a.seq < b.seq && !a.due.After(b.due)
}

// poisoned reports whether m, or a message of its group that it waits for, is back after four or more deliveries.
func (q *model) poisoned(m *stored) bool {
	return slices.ContainsFunc(q.messages[:m.seq+1], func(p *stored) bool {
		return p.deliveries > 3 && !p.gone() && p.holder == nil && (p == m || m.group != "" && p.group == m.group)
	})
}

// keepsPlace reports whether m keeps its place however often it fails, unless the queue has a redelivery delay.
func (q *model) keepsPlace(c *consumer, m *stored) bool {
	return c.exclusive || q.protocol.ordered && m.group != "" && !q.has(fifo) // a FIFO group waits for m anyway
}

// deliver records a delivery to c, or returns why it is wrong.
func (q *model) deliver(c *consumer, d delivery) error {
	q.storeRuns(d.at.Add(slack))
	m := q.latest(d.id)
	if m == nil {
		return errors.New("the queue should not have it")
	}
	if err := q.checkRate(d.at); err != nil {
		return err
	}
	certain := moment{d.at, true}
	if why := q.obstacle(c, m, certain.opposite()); why != "" {
		return errors.New(why)
	}
	for _, other := range q.messages {
		if q.precedes(c, other, m) && q.obstacle(c, other, certain) == "" {
			return errors.New("it overtook " + other.id)
		}
	}
	for _, rival := range q.consumers {
		if rival.priority > c.priority && rival != q.settling && q.obstacle(rival, m, certain) == "" {
			return errors.New(rival.name + " has a higher priority")
		}
	}
	if d.count != 0 && d.count != m.deliveries+1 {
		return fmt.Errorf("its delivery count is %d, want %d", d.count, m.deliveries+1)
	}
	m.holder, m.changedAt, m.credited = c, d.at, false
	m.deliveries++
	q.deliveries = append(q.deliveries, d.at)
	c.held = append(c.held, m)
	c.requested--
	if m.group != "" && q.protocol.ordered && !q.has(fifo) {
		q.owners[m.groupKey] = c
	}
	return nil
}

// latest returns the newest message with the given ID, or nil. Runs and replayed copies have the ID of an earlier message.
func (q *model) latest(id string) *stored {
	for _, m := range slices.Backward(q.messages) {
		if m.id == id {
			return m
		}
	}
	return nil
}

// checkIdle returns an error if a consumer is waiting for a message that it could have.
func (q *model) checkIdle() error {
	q.storeRuns(time.Now().Add(-slack))
	if q.mayAwaitRate(time.Now()) {
		return nil
	}
	for _, c := range q.consumers {
		for _, m := range q.messages {
			if q.obstacle(c, m, moment{time.Now(), true}) == "" {
				return fmt.Errorf("%s did not get %s", c.name, m.id)
			}
		}
	}
	return nil
}

// settle records that a consumer has acknowledged or rejected m.
func (q *model) settle(m *stored, ack bool) {
	c := m.holder
	q.release(m)
	m.acked = ack
	if ack {
		return
	}
	m.failed++
	switch {
	case q.has(deadLetters) && m.failed == maxReceives, q.has(temporary) && q.protocol.noTemporaryRetries:
		m.dead = true
	case q.has(redelivery):
		m.delayed, m.due = true, time.Now().Add(redeliveryDelay<<(m.failed-1))
	case q.protocol.backsOff && m.failed > 3 && !q.keepsPlace(c, m):
		m.delayed, m.due = true, time.Now().Add(time.Second<<(m.failed-4))
	}
}

// returnLater releases and returns the messages that a subscriber loses when it returns m, which precedes them in a FIFO group.
func (q *model) returnLater(c *consumer, m *stored) (later []*stored) {
	if !q.has(fifo) || q.protocol.polls || m.gone() {
		return nil
	}
	for _, held := range slices.Clone(c.held) {
		if held.group == m.group && held.seq > m.seq {
			q.release(held)
			later = append(later, held)
		}
	}
	return later
}

// release takes m from its consumer.
func (q *model) release(m *stored) {
	c := m.holder
	c.held = slices.DeleteFunc(c.held, func(held *stored) bool { return held == m })
	m.holder, m.changedAt, q.settling = nil, time.Now(), c
}

// leave records that c has ended. Its messages return to their positions, and its groups are free.
func (q *model) leave(c *consumer) {
	q.consumers = slices.DeleteFunc(q.consumers, func(other *consumer) bool { return other == c })
	for _, m := range c.held {
		m.holder = nil
		if q.protocol.leavesUncounted {
			m.deliveries--
		}
		if q.protocol.resends && q.has(durable) {
			m.expires = time.Time{}
		}
	}
	for group, owner := range q.owners {
		if owner == c {
			delete(q.owners, group)
		}
	}
}

// busy reports whether a message is in flight or delayed, also by a schedule or the delivery rate.
func (q *model) busy() bool {
	if q.pastRuns < len(q.runs) || q.mayAwaitRate(time.Now()) {
		return true
	}
	return slices.ContainsFunc(q.messages, func(m *stored) bool {
		return m.holder != nil || m.delayed && !m.gone() && time.Since(m.due) < slack
	})
}

// deadLetters returns the sorted IDs of the messages that must have reached the dead-letter queue.
func (q *model) deadLetters() (ids []string) {
	for _, m := range q.messages {
		if m.dead || q.has(deadLetters) && !m.acked && m.expired(moment{time.Now(), false}) {
			ids = append(ids, m.id)
		}
	}
	slices.Sort(ids)
	return ids
}
