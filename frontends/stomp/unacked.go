package stomp

import (
	"sort"
	"time"

	"github.com/leasemq/broker/core"
	dest "github.com/leasemq/broker/frontends/destination"
)

// deliveryState is the acknowledgement state of a delivery.
type deliveryState uint8

const (
	deliveryOpen     deliveryState = iota // awaiting ACK or NACK
	deliveryReserved                      // acknowledged in an uncommitted transaction, or being requeued
	deliverySettled
)

// delivery is a message sent to a subscription.
type delivery struct {
	seq     uint64
	id      core.MessageID
	receipt core.Receipt
	size    int64
	at      int64  // delivery time in Unix milliseconds
	failed  uint32 // number of earlier failed deliveries
	txIndex uint32 // position in transaction.acks, if a transaction has reserved the delivery
	end     int64  // position in the connection's output stream at which the MESSAGE frame ends
	state   deliveryState
	ordered bool // no later message may overtake this one, so it gets no default backoff
}

// settlement builds the request that tells the core what to do with d, such as deleting or rejecting it.
func (d *delivery) settlement(action core.SettleAction) core.Settlement {
	s := core.Settlement{Receipt: d.receipt, Action: action}
	if action == core.SettlePoison {
		s.Fallback = dest.DeadLetterQueue
	}
	if action == core.SettleReject && !d.ordered {
		s.Delay = nackDelay(d.failed)
	}
	return s
}

// Backoff for NACKed messages, which keeps a client from spinning on a poison message. The first few redeliveries are
// immediate, and then the delay grows exponentially. A queue's own redelivery delay takes precedence.
const (
	immediateRedeliveries = 3
	minNackDelay          = time.Second
	maxNackDelay          = time.Minute
)

// nackDelay returns how long to wait before redelivering a message after a NACK. The argument is the number of earlier
// deliveries of the message that failed.
func nackDelay(failed uint32) time.Duration {
	if failed < immediateRedeliveries {
		return 0
	}
	return min(minNackDelay<<min(failed-immediateRedeliveries, 10), maxNackDelay)
}

// unackedList holds a subscription's unacknowledged deliveries, oldest first.
//
// Removal is lazy: an ACK or NACK only marks an entry as settled. The compact method drops settled entries when they
// reach the front or make up more than half of the list.
type unackedList struct {
	list    []delivery
	head    int // index of the oldest unsettled entry
	settled int // number of settled entries after head
}

// Thresholds for unackedList.compact.
const (
	minCompact      = 64   // compact rewrites the list only if at least this many entries are settled
	maxIdleCapacity = 4096 // an empty list frees its array if the array has room for more entries than this
)

func (l *unackedList) add(d delivery) { l.list = append(l.list, d) }

// len returns the number of unsettled deliveries.
func (l *unackedList) len() int { return len(l.list) - l.head - l.settled }

// oldest returns the oldest unsettled delivery, or nil. If entries were settled, call compact before calling oldest.
func (l *unackedList) oldest() *delivery {
	if l.len() == 0 {
		return nil
	}
	return &l.list[l.head]
}

// find returns the unsettled delivery with the given sequence number, or nil.
func (l *unackedList) find(seq uint64) *delivery {
	rest := l.list[l.head:]
	i := sort.Search(len(rest), func(i int) bool { return rest[i].seq >= seq })
	if i < len(rest) && rest[i].seq == seq && rest[i].state != deliverySettled {
		return &rest[i]
	}
	return nil
}

// each visits the unsettled deliveries, oldest first, until visit returns false.
func (l *unackedList) each(visit func(d *delivery) bool) {
	for i := l.head; i < len(l.list); i++ {
		if l.list[i].state != deliverySettled && !visit(&l.list[i]) {
			return
		}
	}
}

// settle marks d as settled without removing it. Pointers into the list remain valid until the compact method is
// called.
func (l *unackedList) settle(d *delivery) {
	d.state = deliverySettled
	l.settled++
}

// compact reclaims the space of settled entries.
func (l *unackedList) compact() {
	for l.head < len(l.list) && l.list[l.head].state == deliverySettled {
		l.head++
		l.settled--
	}
	rest := len(l.list) - l.head
	switch {
	case rest == 0 && cap(l.list) > maxIdleCapacity:
		l.list = nil
		l.head = 0
	case rest == 0:
		l.list = l.list[:0]
		l.head = 0
	case l.head+l.settled >= minCompact && l.head+l.settled > len(l.list)/2:
		kept := l.list[:0]
		for _, d := range l.list[l.head:] {
			if d.state != deliverySettled {
				kept = append(kept, d)
			}
		}
		l.list = kept
		l.head = 0
		l.settled = 0
	}
}
