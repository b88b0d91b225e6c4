package core_test

import (
	"context"
	"fmt"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// mQueue models a queue as a list of messages in sequence order.
type mQueue struct {
	name   string
	exists bool
	info   core.Queue
	msgs   []*mMessage
	dedup  map[string]mDedup
	bound  map[string]*mSelector // the selector of each binding, by topic filter; a nil selector matches every message
	lanes  bool                  // the queue may hold messages that have a group
	cold   bool                  // the queue may have been reloaded from storage, so a receive may return a partial batch
	// afterPoison tells for each selector whether its latest delivery may have been a poison message.
	afterPoison map[string]bool

	entries map[core.Seq]*mEntry // the history, by the sequence number of the message
	// deliveries holds the times of the deliveries that the current delivery rate must space.
	deliveries   []int64
	lastDelivery int64
}

func (q *mQueue) cfg() *settings.QueueConfig { return &q.info.Config }
func (q *mQueue) fifo() bool                 { return q.info.Config.Kind == settings.KindFIFO }

// mDedup records the first message that was sent with a particular deduplication ID.
type mDedup struct {
	id     core.MessageID
	seq    core.Seq
	sentAt int64
}

// mStatus is a message's delivery status.
type mStatus string

const (
	mReady  mStatus = "ready"
	mLeased mStatus = "leased" // in flight, until its visibility timeout or its session ends
	mHidden mStatus = "hidden" // released with a delay
)

// mMessage is the model of a message.
type mMessage struct {
	q  *mQueue
	id core.MessageID
	// seq is the message's sequence number. Dead-lettering assigns a new number, so seq is then 0 until the test sees
	// the message in the dead-letter queue.
	seq  core.Seq
	body string
	size int64

	attributes int // how many it was published with

	group    string
	dedupID  string
	priority uint8
	due      int64 // when the message's own delay ends; 0 if it has none
	sentAt   int64
	renewed  bool // dead-lettering has replaced sentAt with a time that the model has not seen yet
	expires  int64
	prior    uint32
	dead     core.DeadLetter

	status   mStatus
	until    int64
	owner    *mOwner
	leasedAt int64
	received bool // the engine has a lease or delivery record for the message
	// viewed is set once a receive had a visibility timeout of 0. Whether an older receipt then deletes the message depends on
	// state that is not stored.
	viewed bool
	// picked is set if the message was received with a selector. Such a receive may skip earlier messages.
	picked      bool
	state       core.MessageState
	storedState core.MessageState // last state known to be stored
	receipts    []core.Receipt    // all issued receipts, oldest first
}

// String describes the message for failure reports.
func (m *mMessage) String() string {
	return fmt.Sprintf("%s(seq %d %s %s until %d due %d sent %d expires %d receives %d failures %d)",
		m.body, m.seq&0xffffff, m.lane(), m.status, m.until, m.due, m.sentAt, m.expires, m.state.Receives, m.state.Failures)
}

// String describes the queue for failure reports.
func (q *mQueue) String() string {
	return fmt.Sprintf("%s exists=%v cold=%v lanes=%v %+v: %v", q.name, q.exists, q.cold, q.lanes, q.info.Config, q.msgs)
}

// mReceipt is a receipt with its queue and message.
type mReceipt struct {
	r core.Receipt
	q *mQueue
	m *mMessage // nil if the message was removed
}

// mOwner models a client session. It wraps the core.Owner that holds the session's leases.
type mOwner struct {
	o    *core.Owner
	name string
}

// mWaiter is a long-polling receive.
type mWaiter struct {
	q       *mQueue
	o       core.ReceiveOptions
	owner   *mOwner
	started int64
	cancel  context.CancelFunc
	stopped bool
	ended   chan struct{}
	at      int64
	got     []core.Delivery
	err     error
}

// lanes.LeaseTickMS is how long after its deadline a lease may still be active.
const leaseTickMS = 17

// lane returns the name of the message's lane. Each lane is delivered in order.
func (m *mMessage) lane() string {
	switch {
	case m.due != 0:
		return "due"
	case m.q.cfg().Kind == settings.KindPriority:
		return "p" + string('0'+rune(m.priority))
	case m.group != "":
		return "g" + m.group
	}
	return "tail"
}

// before reports whether m is delivered before n. It assumes that both messages are in the same lane and that neither
// has been received.
func (m *mMessage) before(n *mMessage) bool {
	if m.due != n.due {
		return m.due < n.due
	}
	return m.seq < n.seq
}

// dueAt returns when the message's delay ends, or when it was sent if it has none.
func (m *mMessage) dueAt() int64 {
	if m.q.fifo() {
		return m.sentAt + m.q.cfg().Delay.Milliseconds()
	}
	return max(m.sentAt, m.due)
}

func (m *mMessage) expired(now int64) bool {
	keep := m.q.cfg().Retention.Milliseconds()
	return m.expires != 0 && m.expires <= now || keep > 0 && m.dueAt()+keep <= now
}

// mayBeReady reports whether m might be ready for delivery. mustBeReady reports whether m is certainly ready. The two
// results differ only just after a lease's deadline, because the engine may end the lease up to lanes.LeaseTickMS late.
func (m *mMessage) mayBeReady(now int64) bool  { return m.isReady(now, 0) }
func (m *mMessage) mustBeReady(now int64) bool { return m.isReady(now, leaseTickMS) }

func (m *mMessage) isReady(now, grain int64) bool {
	switch m.status {
	case mLeased, mHidden:
		return m.owner == nil && m.until+grain <= now
	}
	if m.received {
		return true
	}
	if m.q.fifo() {
		return m.sentAt+m.q.cfg().Delay.Milliseconds() <= now
	}
	return m.due <= now
}

// unsure reports whether m could be either ready or still leased. Just after a lease's deadline, the model cannot tell
// whether the engine has ended the lease yet.
func (m *mMessage) unsure(now int64) bool { return m.mayBeReady(now) != m.mustBeReady(now) }

// exhausted reports whether the next receive would dead-letter m.
func (r *modelRun) exhausted(m *mMessage, now int64) bool {
	if m.expired(now) {
		return false
	}
	limit := m.q.cfg().Redelivery.MaxReceives
	return r.dlqOf(m.q) != nil && m.received && limit > 0 && int(m.state.Failures) >= limit
}

// dlqOf returns the dead-letter queue of q, or nil if none exists.
func (r *modelRun) dlqOf(q *mQueue) *mQueue {
	for _, d := range r.queues {
		if d.exists && d.name == q.cfg().Redelivery.DeadLetterQueue {
			return d
		}
	}
	return nil
}

// blocked reports whether m must wait for an earlier message of its FIFO group. Messages already delivered by the same
// receive do not block m.
func (m *mMessage) blocked(delivered []*mMessage, now int64) bool {
	if !m.q.fifo() {
		return false
	}
	for _, n := range m.q.msgs {
		if n.group == m.group && n.seq < m.seq && !n.expired(now) && !n.mayBeReady(now) && !slices.Contains(delivered, n) {
			return true
		}
	}
	return false
}

// overflows reports whether q is a drop-oldest queue that exceeds its limits.
func (q *mQueue) overflows() bool {
	c := q.cfg()
	if !q.exists || c.Overflow != settings.OverflowDropOldest {
		return false
	}
	var size int64
	for _, m := range q.msgs {
		size += m.size
	}
	return c.MaxMessages > 0 && int64(len(q.msgs)) > c.MaxMessages || c.MaxBytes > 0 && size > c.MaxBytes
}

// deliverable returns the messages that must be available at the given time.
func (r *modelRun) deliverable(q *mQueue, sel *mSelector, now int64) []*mMessage {
	var out []*mMessage
	if q.overflows() {
		// The queue is about to drop messages to get back within its limit, so no message is certain to be available.
		return nil
	}
	if q.mayBeOverRate(now) {
		return nil
	}
	for _, m := range q.msgs {
		if !sel.selects(m) || m.seq == 0 || !m.mustBeReady(now) || m.expired(now) || r.exhausted(m, now) {
			continue
		}
		if !q.fifo() || !r.heldBack(m, now, sel) {
			out = append(out, m)
		}
	}
	return out
}

// heldBack reports whether m may have to wait for an earlier message of its FIFO group. That is the case if the earlier
// message might not be ready, or if sel does not match the earlier message.
func (r *modelRun) heldBack(m *mMessage, now int64, sel *mSelector) bool {
	for _, n := range m.q.msgs {
		if n.group == m.group && n.seq < m.seq && (!n.mustBeReady(now) || !sel.selects(n)) {
			return true
		}
	}
	return false
}

func (q *mQueue) bySeq(s core.Seq) *mMessage {
	for _, m := range q.msgs {
		if m.seq == s {
			return m
		}
	}
	return nil
}

// remove takes m out of the model.
func (r *modelRun) remove(m *mMessage) {
	i := slices.Index(m.q.msgs, m)
	if i < 0 {
		r.failf("message %s is not in queue %s", m.body, m.q.name)
	}
	m.q.msgs = slices.Delete(m.q.msgs, i, i+1)
	r.left[m.seq] = true
	r.unindex(m)
}

func (r *modelRun) unindex(m *mMessage) {
	r.byID[m.id] = slices.DeleteFunc(r.byID[m.id], func(n *mMessage) bool { return n == m })
	if len(r.byID[m.id]) == 0 {
		delete(r.byID, m.id)
	}
}

// insert adds m in sequence order.
func (q *mQueue) insert(m *mMessage) {
	m.q = q
	if m.group != "" {
		q.lanes = true
	}
	i, _ := slices.BinarySearchFunc(q.msgs, m.seq, func(m *mMessage, s core.Seq) int {
		switch {
		case m.seq < s:
			return -1
		case m.seq > s:
			return 1
		}
		return 0
	})
	q.msgs = slices.Insert(q.msgs, i, m)
}

// clearQueue removes the messages of a purged or deleted queue from the model.
func (r *modelRun) clearQueue(q *mQueue) {
	for _, m := range q.msgs {
		r.unindex(m)
		r.left[m.seq] = true
	}
	q.msgs, q.lanes = nil, false
	q.dedup = make(map[string]mDedup)
}
