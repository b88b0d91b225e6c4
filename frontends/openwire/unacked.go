package openwire

import (
	"cmp"
	"slices"
	"unsafe"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
)

// delivery is a message that was dispatched to a consumer and has not been settled.
type delivery struct {
	sequence int64 // the broker sequence ID in the dispatched message's ID
	key      messageKey
	receipt  core.Receipt
	priority uint8        // the JMS priority, at most core.MaxPriority
	tx       *transaction // the open transaction in which the client acknowledged the message, or nil
}

const deliveryBytes = int(unsafe.Sizeof(delivery{}))

// unackedList holds a consumer's deliveries in dispatch order. The connection's lock guards it.
type unackedList struct {
	all []delivery
	// credited is the number of leading deliveries that the application has received. They no longer count toward the
	// prefetch limit, because they have left the client's prefetch buffer.
	credited int
	// reordered is true once the client has acknowledged messages in another order than they were dispatched.
	reordered bool
	// lastSeen holds, for each priority, the highest sequence that is known to have reached the application.
	lastSeen [core.MaxPriority + 1]int64
	account  *budget.Account
}

// prefetched returns the number of deliveries that count toward the prefetch limit.
func (l *unackedList) prefetched() int { return len(l.all) - l.credited }

func (l *unackedList) add(d delivery) {
	l.all = append(l.all, d)
	l.account.Add(deliveryBytes)
}

// credit stops counting the first n deliveries toward the prefetch limit.
func (l *unackedList) credit(n int) { l.credited = max(l.credited, n) }

// markSeen records that d has reached the application.
func (l *unackedList) markSeen(d *delivery) {
	l.lastSeen[d.priority] = max(l.lastSeen[d.priority], d.sequence)
}

// seen reports whether d has reached the application, because it was marked or precedes a delivery that was.
// If the client consumes by priority, a later delivery of a higher priority may have overtaken d, and proves nothing.
func (l *unackedList) seen(d *delivery) bool {
	if l.reordered {
		return d.sequence <= slices.Max(l.lastSeen[:d.priority+1])
	}
	return d.sequence <= slices.Max(l.lastSeen[:])
}

// search returns the index of the delivery with the given sequence, and reports whether the list has it.
func (l *unackedList) search(sequence int64) (int, bool) {
	return slices.BinarySearchFunc(l.all, sequence, func(d delivery, s int64) int { return cmp.Compare(d.sequence, s) })
}

// find returns the index of a message's delivery, or -1. The sequence only speeds up the search. After a failover, a
// client can acknowledge a redelivered message with the sequence of its earlier delivery.
func (l *unackedList) find(key messageKey, sequence int64) int {
	i, ok := l.search(sequence)
	if ok && l.all[i].key == key {
		return i
	}
	for i := range l.all {
		if l.all[i].key == key {
			return i
		}
	}
	return -1
}

// remove removes the deliveries l.all[from:to].
func (l *unackedList) remove(from, to int) {
	l.credited -= max(min(to, l.credited)-from, 0)
	l.account.Add((from - to) * deliveryBytes)
	switch {
	case to-from == len(l.all) && cap(l.all) > 64:
		l.all = nil // free the memory of a burst
	case from == 0 && to < len(l.all):
		l.all = l.all[to:]
	default:
		l.all = slices.Delete(l.all, from, to)
	}
}

// removeIf removes the deliveries for which selected returns true.
func (l *unackedList) removeIf(selected func(*delivery) bool) {
	kept := 0
	credited := 0
	for i := range l.all {
		if selected(&l.all[i]) {
			continue
		}
		if i < l.credited {
			credited++
		}
		l.all[kept] = l.all[i]
		kept++
	}
	l.credited = credited
	l.remove(kept, len(l.all))
}

// receiptsOf returns the receipts of the deliveries that were acknowledged in t.
func (l *unackedList) receiptsOf(t *transaction) (receipts []core.Receipt) {
	for i := range l.all[:l.credited] {
		if l.all[i].tx == t {
			receipts = append(receipts, l.all[i].receipt)
		}
	}
	return receipts
}

// reopen undoes the acknowledgements of t.
func (l *unackedList) reopen(t *transaction) {
	for i := range l.all[:l.credited] {
		if l.all[i].tx == t {
			l.all[i].tx = nil
		}
	}
}
