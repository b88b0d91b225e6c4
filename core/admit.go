package core

import (
	"context"
	"fmt"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/internal/lifecycle"
	"github.com/leasemq/broker/core/settings"
)

// source identifies how a message enters a queue.
type source uint8

const (
	fromPublish   source = iota
	fromCopy             // made by a topic or a forwarding rule
	fromReader           // a copy for a subscriber whose own limits must not affect the publisher
	fromWill             // a copy of a reliable message, such as an MQTT will, whose publish cannot be refused
	fromDeferred         // a deferred copy for a queue that could have refused the publish
	fromBroadcast        // a copy that was admitted when it was published
	fromMove
	fromDeadLetter
	fromUndeliverable // a copy that a publish puts in a subscription's dead-letter queue or holding queue
	fromSchedule      // a schedule that replaces its predecessor
)

// limits is a set of the limits that a queue puts on new messages.
type limits uint8

const (
	limitSize   limits = 1 << iota // the limits on each message; see messageSize
	limitLength                    // MaxMessages and MaxBytes
	limitShares                    // the payer's shares of the store and of the memory for groups, and publisherShares
)

// An admission tracks the messages that one operation adds to one queue.
type admission struct {
	from source
	// samePayer means that the messages leave another queue of the same payer, so they add nothing to its shares.
	samePayer bool

	// Totals of the messages admitted so far. Consecutive messages that start the same group count as one new group.
	messages, bytes int64
	groups          int
	lastGroup       Place
}

// exemptions returns the limits that do not apply.
func (a *admission) exemptions() limits {
	exempt := [...]limits{
		fromPublish: 0,
		fromCopy:    0,
		fromReader:  0,
		fromWill:    0,
		fromMove:    0,
		// The publish has been acknowledged, and waiting for this queue would hold up the user's other subscriptions.
		fromDeferred:  limitLength,
		fromBroadcast: limitLength | limitShares,
		// A refused dead letter would be delivered again and again, and block its FIFO group.
		fromDeadLetter:    limitSize | limitLength,
		fromUndeliverable: limitSize | limitLength,
		fromSchedule:      limitLength | limitShares,
	}[a.from]
	if a.samePayer {
		exempt |= limitShares
	}
	return exempt
}

// admissionFrom starts the admission of messages that move to q from another queue.
func (q *queue) admissionFrom(other *queue, from source) admission {
	e := q.engine
	return admission{from: from, samePayer: e.payerOf(q.shared.Load()) == e.payerOf(other.shared.Load())}
}

// admitLocked checks that d fits in q together with the messages already in a, and if so adds d to a. The error wraps
// ErrTooLarge, ErrQueueFull or ErrQuota, unless a read failed. The caller chooses the consequence: it fails, skips the copy, or
// leaves the message where it is.
func (q *queue) admitLocked(a *admission, d *pendingMessage) error {
	exempt := a.exemptions()
	next := *a
	next.messages++
	next.bytes += d.counted
	if exempt&limitSize == 0 {
		if err := d.size.check(q.rec.Config); err != nil {
			return err
		}
	}
	if exempt&limitLength == 0 && q.refusesLocked(next.messages, next.bytes) {
		return ErrQueueFull
	}
	if exempt&limitShares == 0 && q.memory == nil { // a memory queue is charged to its session instead
		charged := next.bytes
		if d.publisher != nil { // the queue feeds another server, and each publisher has a share of it
			shares := q.publishersLocked()
			user := d.publisher.Name
			if err := shares.check(q.rec, user, next.messages, next.bytes); err != nil {
				// An operator who lets a link drop messages wants publishes to succeed throughout an outage.
				linkDrops := d.via.feedsLink() && q.rec.Config.Overflow == settings.OverflowDropOldest
				d.optional = d.optional || linkDrops
				if !linkDrops {
					q.notePublisherRefusal(user, next.bytes, err)
				}
				return err
			}
			charged -= shares.exemptBytes(user) // so that other publishers' messages do not shut this one out
		}
		if err := q.admitSpaceLocked(a.from, d, charged); err != nil {
			q.noteSpaceRefusal(a.from, d, charged, err)
			d.noteUsedShare()
			return err
		}
		if d.lane != a.lastGroup && q.lanes.StartsGroup(d.lane) {
			next.groups = a.groups + 1
			next.lastGroup = d.lane
			if err := q.lanes.AdmitGroups(next.groups); err != nil {
				q.noteMemoryRefusal(a.from, err)
				d.noteUsedShare()
				return err
			}
		}
	}
	// Read a paged-out lane now, while an error can still fail the operation.
	if err := q.openLaneLocked(d.lane); err != nil {
		return err
	}
	*a = next
	return nil
}

// noteUsedShare makes a reader's copy fail the publish, because its payer has no more space or memory. Unlike a limit of
// the queue, that is nobody's choice.
func (d *pendingMessage) noteUsedShare() {
	if d.from == fromReader {
		d.optional = false
	}
}

// messageSize holds what a queue's limits on each message apply to. The zero value must pass every limit, because it
// stands for a message that needs no further check.
type messageSize struct {
	bytes int64 // see Message.SizeBytes
}

func sizeOfMessage(m *Message) messageSize {
	return messageSize{bytes: int64(m.SizeBytes())}
}

// sizeOfStored measures a message as it was sent, without the attributes that dead-lettering adds.
func sizeOfStored(s *Stored) messageSize {
	return messageSize{bytes: int64(s.SentBytes())}
}

// check returns ErrTooLarge if the message exceeds a limit of a queue with configuration cfg.
func (s messageSize) check(cfg *settings.QueueConfig) error {
	if cfg.MaxMessageBytes > 0 && s.bytes > cfg.MaxMessageBytes {
		return fmt.Errorf("%w: %d bytes exceeds the queue's limit of %d", ErrTooLarge, s.bytes, cfg.MaxMessageBytes)
	}
	return nil
}

// refusesLocked reports whether the queue is too full for n more messages of the given total size. A queue with
// settings.OverflowDropOldest always accepts them, and drops its oldest messages later.
func (q *queue) refusesLocked(n, size int64) bool {
	c := q.rec.Config
	if q.memory != nil {
		extraMessages, extraBytes := q.memory.BurstAllowance(c, &q.dispatch)
		return q.memory.Rejects(c, &q.journal.State, int(n)-extraMessages, size-extraBytes)
	}
	if !mayRefuse(c) {
		return false
	}
	const headroomParts = 8 // a queue is nearly full if less than one such part is free
	if c.InOrder && q.wouldExceedLocked(n+c.MaxMessages/headroomParts, size+c.MaxBytes/headroomParts) {
		// The queue is nearly full, so make room by removing expired messages. Receives normally remove them, but this
		// queue belongs to one session and gets no receives while that session's client is offline.
		q.startExpiryLocked()
	}
	return q.wouldExceedLocked(n, size)
}

// wouldExceedLocked reports whether adding n messages of the given total size would exceed the queue's limits.
func (q *queue) wouldExceedLocked(n, size int64) bool {
	maxMessages := q.rec.PartitionLimit(q.rec.Config.MaxMessages)
	maxBytes := q.rec.PartitionLimit(q.rec.Config.MaxBytes)
	tooMany := maxMessages > 0 && q.journal.State.Messages+n > maxMessages
	tooLarge := maxBytes > 0 && q.journal.State.Bytes+size > maxBytes
	return tooMany || tooLarge
}

// start checks the node's size limits. Call it before encoding the messages. A large operation waits for the publisher's
// turn and for the store, so that a user's connections cannot all hold encoded copies while they wait for commit.Sequencer.Admit.
func (l *queueOpsList) start() error {
	switch e := l.publisher.engine; {
	case l.body > e.sizes.bodyBytes:
		return e.sizes.bodyTooLarge(l.body)
	case l.size <= maxBytesWithoutTurn:
	case l.size > l.limits().messages:
		return fmt.Errorf("%w: one publish or transaction can store at most %d MiB",
			ErrTooLarge, l.limits().messages>>20)
	case !l.takeTurn():
		return context.Canceled
	case !l.publisher.Serial:
		e.pacer.awaitStore(l.largest)
	}
	return nil
}

// takeTurn waits for the publisher's turn, and returns false if its connection ends first. The broker and a Serial
// client work for several users, so they proceed as if they had the turn.
func (l *queueOpsList) takeTurn() bool {
	c := l.publisher
	l.endTurn = func() {} // hasTurn tests for nil
	if !c.Serial && !c.principal.Broker {
		l.endTurn = c.engine.budget.Turns.Take(c.principal.Name, c.Done)
	}
	return l.hasTurn()
}

func (l *queueOpsList) hasTurn() bool { return l.endTurn != nil }

// pacer makes costly work wait for its user's turn, and for the store.
type pacer struct {
	life       *lifecycle.State
	storeReady func(cancel <-chan struct{}, messageBytes int) // Options.AwaitStore; may be nil

	searches budget.Turns // of filtered searches
	peeks    budget.Turns // of other searches, which are too quick to wait behind those
	rewrites budget.Turns // see awaitRewrite
}

// awaitStore waits until the store is ready for messages of the given size, or the engine is shutting down.
func (p *pacer) awaitStore(largest int) {
	if p.storeReady != nil {
		p.storeReady(p.life.Draining, largest)
	}
}

// awaitRewrite takes the user's turn for moves and dead letters, and waits until the store is ready for messages of the
// given size. Call it before loading the messages, with no lock and no other turn.
//
// It returns the function that ends the turn, or nil if the engine is shutting down. Publishes have a separate turn,
// so that they do not wait behind the background work of all of the user's queues.
func (p *pacer) awaitRewrite(user string, largest int) (end func()) {
	end = p.rewrites.Take(user, p.life.Draining)
	if end != nil && largest > maxBytesWithoutTurn {
		p.awaitStore(largest)
	}
	if end != nil && p.life.IsDraining() {
		end()
		return nil
	}
	return end
}
