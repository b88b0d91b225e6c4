package mqtt

import (
	"math"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/push"
)

// sendOrder decides in which order the messages of a session's two queues are sent. It applies two rules:
//
//  1. The queues are merged by sequence number, which is the order of publishing. QoS 0 messages overtake only while
//     the send window is full; see mayOvertakeLocked.
//  2. After a SUBSCRIBE, the retained messages come first. They are copied to the queues bit by bit, so the live messages
//     between them are set aside until the last copy has been sent. See liveHold.
//
// The connection's lock guards it.
type sendOrder struct {
	conn   *push.Conn
	queues [2]orderedQueue // indexed by sourceReliable and sourceQoS0
	hold   *liveHold       // nil unless retained messages are being sent
	retry  *push.Timer     // wakes the source of QoS 0 messages; nil unless that is pending
}

// maxQoS0Wait is how long a QoS 0 message waits for an adaptive window that is full but moving. That is enough for a fast
// client to get a burst in order, while one with a long backlog gets the message ahead of it.
const maxQoS0Wait = time.Second

// orderedQueue is the progress of one of a session's queues.
type orderedQueue struct {
	source  *source  // nil until the queue is first used
	next    core.Seq // the source has sent or set aside all earlier messages
	waiting bool     // the source has refused a message, because the other queue may have an earlier one
}

// liveHold keeps live messages back while a replay is in progress.
//
// A slow client or a flood of messages can fill the room for them. The hold then yields: to lose no message, the rest
// of the retained messages are sent among the live ones.
type liveHold struct {
	after   core.Seq       // messages up to this one were published before the SUBSCRIBE, and are not held
	room    [2]push.Volume // for the messages that each source sets aside
	copiers int            // SUBSCRIBE packets and replays that may still copy retained messages
	unsent  [2]int         // copies in each queue; too high if some have expired or been dropped
	yielded bool
	// packetIDs has those of the messages that a persistent session has set aside. See sendOrder.postponeLocked.
	packetIDs map[uint16]bool
}

// unknownCopies is the value of liveHold.unsent for a queue that has copies from an earlier connection.
const unknownCopies = math.MaxInt / 2

// other returns the kind of the session's other queue.
func (k sourceKind) other() sourceKind { return sourceReliable + sourceQoS0 - k }

// addLocked registers the source of one of the session's queues.
func (o *sendOrder) addLocked(s *source) {
	o.queues[s.kind].source = s
	if other := o.queues[s.kind.other()].source; other != nil {
		s.other.Store(other.consumer)
		other.other.Store(s.consumer)
	}
}

// takeLocked passes the messages at the start of a batch to send, as far as the order allows. It returns how many were
// sent or set aside. The send function returns false if a message must wait.
func (o *sendOrder) takeLocked(s *source, batch []core.Delivery, now int64, send func(*core.Delivery) bool) (taken int) {
	q := &o.queues[s.kind]
	limit, otherBlocked := o.limitLocked(s.kind)
	for ; taken < len(batch); taken++ {
		d := &batch[taken]
		q.next = d.Seq
		isNew := o.hold != nil && d.Seq > o.hold.after
		isCopy := isNew && findProperty(&d.Stored, propRetained) != nil
		if isNew && !isCopy && o.setAsideLocked(s, d) {
			q.next++
			continue
		}
		overtakes := otherBlocked && s.mayOvertakeLocked(d, now)
		if d.Seq >= limit && !overtakes {
			q.waiting = true
			if s.kind == sourceQoS0 && o.retry == nil {
				o.retry = push.AfterFunc(maxQueueDelay*time.Millisecond, o.retryQoS0)
			}
			break
		}
		if !send(d) {
			break
		}
		if isCopy {
			o.hold.unsent[s.kind]--
		}
		q.next++
	}
	if o.hold != nil && o.overflowsLocked(s) {
		o.hold.yielded = true
		o.recallLocked()
	}
	o.wakeLocked(s.kind.other())
	o.endHoldLocked()
	return taken
}

// mayOvertakeLocked reports whether a QoS 0 message may pass the messages that wait for a full window. Any burst fills an
// adaptive window for a moment, so that alone does not justify changing the order.
func (s *source) mayOvertakeLocked(d *core.Delivery, now int64) bool {
	w := &s.conn.outbound
	return w.fixed || w.adaptive.stalled(now) || now-d.EnqueuedAt >= maxQoS0Wait.Milliseconds()
}

// limitLocked returns the sequence number from which the messages of a queue must wait for the other queue, and whether
// that queue is blocked by a full window.
func (o *sendOrder) limitLocked(kind sourceKind) (limit core.Seq, blocked bool) {
	other := &o.queues[kind.other()]
	if other.source == nil || other.source.consumer.IdleLocked() {
		return math.MaxUint64, false
	}
	credit, _ := other.source.CreditLocked()
	return other.next, credit <= 0
}

func (o *sendOrder) retryQoS0() {
	o.conn.Lock()
	defer o.conn.Unlock()
	o.retry = nil
	o.wakeLocked(sourceQoS0)
}

// wakeLocked resumes a source that has been waiting for the other queue.
func (o *sendOrder) wakeLocked(kind sourceKind) {
	if q := &o.queues[kind]; q.waiting {
		q.waiting = false
		q.source.consumer.WakeLocked()
	}
}

// idleLocked is called when one of the queues is found to be empty.
func (o *sendOrder) idleLocked(kind sourceKind) {
	o.wakeLocked(kind.other())
	if h := o.hold; h != nil && h.copiers == 0 {
		h.unsent[kind] = 0
		o.endHoldLocked()
	}
}

// holdingLocked reports whether live messages are being kept back.
func (o *sendOrder) holdingLocked() bool { return o.hold != nil && !o.hold.yielded }

// setAsideLocked reports whether it has set a live message aside.
func (o *sendOrder) setAsideLocked(s *source, d *core.Delivery) bool {
	h := o.hold
	aside, _ := s.consumer.AsideLocked()
	resend := d.Redelivered && aside.Messages == 0
	if h.yielded || resend {
		return false // unacknowledged messages are resent first
	}
	s.consumer.SetAsideLocked(d)
	if s.isPersistent() {
		if h.packetIDs == nil {
			h.packetIDs = make(map[uint16]bool)
		}
		h.packetIDs[packetID(d.Seq)] = true
	}
	return true
}

// overflowsLocked reports whether a source has set aside more than it has room for. One message always fits.
func (o *sendOrder) overflowsLocked(s *source) bool {
	aside, _ := s.consumer.AsideLocked()
	room := o.hold.room[s.kind]
	return aside.Messages > 1 &&
		(aside.Messages > room.Messages || aside.Bytes > room.Bytes || o.conn.Account.OverShare())
}

// postponeLocked reports whether a QoS 2 copy needs a new sequence number, which the caller must then give it.
//
// It does if it has the same packet ID as a message that it would overtake. After a reconnect, that message could come
// first, and the client would drop it as a duplicate of the copy.
func (o *sendOrder) postponeLocked(d *core.Delivery) bool {
	if !o.holdingLocked() || !o.hold.packetIDs[packetID(d.Seq)] {
		return false
	}
	o.hold.unsent[sourceReliable]++
	return true
}

func (o *sendOrder) recallLocked() {
	for i := range o.queues {
		if q := &o.queues[i]; q.source != nil && q.source.consumer.RecallLocked() {
			q.next = 0
		}
	}
	o.conn.WakeLocked() // shared subscriptions have credit again
}

// endHoldLocked releases the live messages if the last retained message has been sent.
func (o *sendOrder) endHoldLocked() {
	if h := o.hold; h != nil && h.copiers == 0 && h.unsent[sourceReliable] <= 0 && h.unsent[sourceQoS0] <= 0 {
		o.hold = nil
		o.recallLocked()
	}
}

// beginCopying keeps the messages that are published from now on back, until endCopying has been called and all copies
// have been sent. The calls may overlap.
func (o *sendOrder) beginCopying(after core.Seq, room [2]push.Volume) {
	o.conn.Lock()
	defer o.conn.Unlock()
	if o.hold == nil {
		o.hold = &liveHold{after: after}
	}
	o.hold.room = room // a new subscription can bring the queues under another policy
	o.hold.copiers++
}

// expectCopies announces n copies for a queue. Call it between beginCopying and endCopying, before publishing them.
func (o *sendOrder) expectCopies(kind sourceKind, n int) {
	o.conn.Lock()
	defer o.conn.Unlock()
	o.hold.unsent[kind] += n
}

// endCopying ends a call of beginCopying. The copies must be ready to be received.
func (o *sendOrder) endCopying() {
	o.conn.Lock()
	defer o.conn.Unlock()
	o.hold.copiers--
	for kind, q := range o.queues {
		if q.source != nil && o.hold.unsent[kind] > 0 {
			q.source.consumer.PollLocked() // if the copies are gone, idleLocked must find out
		}
	}
	o.endHoldLocked()
}

// replaying reports whether retained messages may have yet to be sent.
func (o *sendOrder) replaying() bool {
	o.conn.Lock()
	defer o.conn.Unlock()
	return o.hold != nil
}

// leasedAside returns the volume of the messages that are set aside, but still count toward the limits of their queue.
func (o *sendOrder) leasedAside(kind sourceKind) (leased push.Volume) {
	o.conn.Lock()
	defer o.conn.Unlock()
	if s := o.queues[kind].source; s != nil {
		_, leased = s.consumer.AsideLocked()
	}
	return leased
}

// heldAfter returns a sequence number after which no live message has been sent, and none will be before the queued
// copies.
func (o *sendOrder) heldAfter() core.Seq {
	o.conn.Lock()
	defer o.conn.Unlock()
	if !o.holdingLocked() {
		return math.MaxUint64
	}
	return o.hold.after
}
