package openwire

import (
	"iter"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

// coverage identifies the deliveries of an unackedList that an acknowledgement refers to.
type coverage struct {
	from, to int
	chosen   []bool // indexed like the list; nil means every delivery in the range
	// held is false if the client has counted messages that may no longer be delivered to the consumer.
	held bool
}

// covered iterates over the deliveries in c.
func (l *unackedList) covered(c coverage) iter.Seq[*delivery] {
	return func(yield func(*delivery) bool) {
		for i := c.from; i < c.to; i++ {
			if (c.chosen == nil || c.chosen[i]) && !yield(&l.all[i]) {
				return
			}
		}
	}
}

// removeCovered removes the deliveries in c.
func (l *unackedList) removeCovered(c coverage) {
	if c.chosen == nil {
		l.remove(c.from, c.to)
		return
	}
	i := -1
	l.removeIf(func(*delivery) bool { i++; return c.chosen[i] })
}

// coveredLocked returns the deliveries that ack refers to. The result is empty if the acknowledged message is unknown,
// and never holds more messages than the client has counted.
//
// An acknowledgement names only the first and last message that the application consumed, and their count. A client
// consumes either in dispatch order or by priority, and does not tell the broker which. Dispatch order is assumed until
// an acknowledgement contradicts that order.
func (k *consumer) coveredLocked(ack *wire.MessageAck) coverage {
	server := k.conn.server
	list := &k.unacked
	last := list.find(server.keyOf(ack.LastMessageID), ack.LastMessageID.BrokerSequenceID)
	if last < 0 {
		return coverage{}
	}

	count := int(ack.MessageCount)
	first := last
	// A stale acknowledgement names an earlier delivery of a message that has since been delivered again.
	stale := list.all[last].sequence != ack.LastMessageID.BrokerSequenceID
	if ack.AckType == wire.AckIndividual || count <= 1 {
		count = 1
	} else {
		first = list.find(server.keyOf(ack.FirstMessageID), ack.FirstMessageID.BrokerSequenceID)
		if first >= 0 && list.all[first].sequence != ack.FirstMessageID.BrokerSequenceID {
			stale = true
		}
	}
	firstFound := first >= 0
	contiguous := last+1-first == count

	// Learn whether the client consumes by priority.
	if ack.AckType == wire.AckStandard && !stale && firstFound {
		overtook := first > 0 && list.all[first-1].priority < list.all[first].priority && list.all[first-1].tx == nil
		list.reordered = list.reordered || overtook || !contiguous
	}

	onlyLast := coverage{from: last, to: last + 1}
	firstNamed := ack.FirstMessageID != wire.MessageID{}
	miscounted := firstFound && !contiguous
	switch {
	case count == 1:
		onlyLast.held = true
		return onlyLast
	case stale && (ack.TransactionID.IsZero() || miscounted):
		// The client counted the deliveries of an earlier connection. It may not have seen the messages that now precede
		// the last one. In a transaction, the client itself checks that the same messages were delivered again.
		return onlyLast
	case !firstFound && firstNamed && k.leased && list.reordered:
		return onlyLast
	case !firstFound:
		from := max(last+1-count, 0)
		return coverage{from: from, to: last + 1, held: !firstNamed && last+1-from == count}
	case contiguous && (stale || !list.reordered):
		return coverage{from: first, to: last + 1, held: true}
	default:
		return list.coveredByPriority(first, last, count)
	}
}

// coveredByPriority returns the deliveries that the application has certainly seen, if it consumed count messages that
// began with l.all[first] and ended with l.all[last].
//
// The deduction rests on one rule: a message never overtakes an earlier message of the same or a higher priority.
func (l *unackedList) coveredByPriority(first, last, count int) coverage {
	precedes := func(i, j int) bool { return i < j && l.all[i].priority >= l.all[j].priority }
	chosen := make([]bool, len(l.all))
	missing := count
	var candidates []int // deliveries that may or may not be among the counted ones
	for i := range l.all {
		switch {
		case i == first, i == last, precedes(i, last) && !precedes(i, first):
			chosen[i] = true
			missing--
		case !precedes(i, first) && !precedes(last, i):
			candidates = append(candidates, i)
		}
	}
	if missing < 0 { // the client broke the rule, for example by delaying a redelivery
		return coverage{from: last, to: last + 1, held: true}
	}
	held := missing <= len(candidates)
	// A candidate was consumed if too few others could have been consumed without overtaking that candidate.
	var later [core.MaxPriority + 1]int // number of candidates from the current one onward, by priority
	for _, i := range slices.Backward(candidates) {
		priority := l.all[i].priority
		others := len(candidates)
		later[priority]++
		for _, n := range later[:priority+1] {
			others -= n
		}
		chosen[i] = held && others < missing
	}
	to := len(chosen)
	for !chosen[to-1] {
		to--
	}
	return coverage{to: to, chosen: chosen, held: held}
}
