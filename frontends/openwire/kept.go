package openwire

import (
	"cmp"
	"math"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

// keptList holds the dispatched messages of a non-durable topic subscription until the client consumes them, so that a
// poison acknowledgement can dead-letter them. The connection's lock guards it.
//
// Kept messages count toward the subscription's buffer limits, and a topic consumer may delay its acknowledgement for
// thousands of messages. The list therefore gives up its oldest messages before they can crowd out new ones.
type keptList struct {
	all         []keptMessage // in dispatch order
	maxMessages int
	maxBytes    int64 // compared with the total of all the connection's consumers
}

type keptMessage struct {
	delivery
	bytes int64
}

// keptBytes estimates the memory of a keptMessage.
const keptBytes = deliveryBytes + 8

// newKeptList returns a list that uses at most half of each buffer limit that counts messages in flight.
func newKeptList(buffer *settings.QueueConfig) keptList {
	l := keptList{maxMessages: max(int(min(buffer.MaxMessages/2, math.MaxInt32)), 1), maxBytes: buffer.MaxBytes / 2}
	if buffer.LimitExcludesPrefetch() {
		l.maxMessages = core.MaxInFlight / 2
	}
	return l
}

// keepLocked adds a dispatched message of the given size.
func (k *consumer) keepLocked(d delivery, bytes int64) {
	k.kept.all = append(k.kept.all, keptMessage{d, bytes})
	k.conn.keptBytes += bytes
	k.conn.Account.Add(keptBytes)
}

// takeKeptLocked removes k.kept.all[from:to], and appends a copy of s to batch for each of these messages.
func (k *consumer) takeKeptLocked(batch []core.Settlement, from, to int, s core.Settlement) []core.Settlement {
	l := &k.kept
	for i := from; i < to; i++ {
		s.Receipt = l.all[i].receipt
		batch = append(batch, s)
		k.conn.keptBytes -= l.all[i].bytes
	}
	k.conn.Account.Add((from - to) * keptBytes)
	switch {
	case to-from == len(l.all):
		l.all = nil
	case from == 0:
		l.all = l.all[to:]
	default:
		l.all = slices.Delete(l.all, from, to)
	}
	return batch
}

// trimKeptLocked gives up the oldest messages that exceed the list's limits, and appends their deletions to batch.
func (k *consumer) trimKeptLocked(batch []core.Settlement) []core.Settlement {
	l := &k.kept
	n := 0
	for bytes := k.conn.keptBytes; n < len(l.all) && (len(l.all)-n > l.maxMessages || bytes > l.maxBytes); n++ {
		bytes -= l.all[n].bytes
	}
	return k.takeKeptLocked(batch, 0, n, core.Settlement{Action: core.SettleDelete})
}

// find returns the index of a message, or -1. The sequence in the ID only speeds up the search.
func (l *keptList) find(s *server, id wire.MessageID) int {
	key := s.keyOf(id)
	i, ok := slices.BinarySearchFunc(l.all, id.BrokerSequenceID, func(m keptMessage, n int64) int {
		return cmp.Compare(m.sequence, n)
	})
	if ok && l.all[i].key == key {
		return i
	}
	return slices.IndexFunc(l.all, func(m keptMessage) bool { return m.key == key })
}

// covered returns the range of l.all that ack refers to.
func (l *keptList) covered(s *server, ack *wire.MessageAck) (from, to int) {
	last := l.find(s, ack.LastMessageID)
	if last < 0 || ack.AckType == wire.AckIndividual || ack.MessageCount <= 1 {
		return max(last, 0), last + 1
	}
	return max(last+1-int(ack.MessageCount), min(l.find(s, ack.FirstMessageID), last), 0), last + 1
}

// settleKept applies an acknowledgement outside a transaction to a non-durable topic subscription, and responds to it.
func (k *consumer) settleKept(ack *wire.MessageAck) {
	c := k.conn
	h := ack.Header
	s := core.Settlement{Action: core.SettleDelete}
	var batch []core.Settlement
	c.Lock()
	prefetched := len(k.takeLocked(ack))
	k.source.WakeLocked()
	if ack.AckType == wire.AckPoison {
		s = k.poisonSettlement(ack)
	}
	if ack.AckType != wire.AckDelivered && ack.AckType != wire.AckRedelivered {
		from, to := k.kept.covered(c.server, ack)
		batch = k.takeKeptLocked(nil, from, to, s)
	}
	c.Unlock()
	c.countSettled(ack, max(prefetched, len(batch))) // either list may have dropped the messages already
	lost := min(max(int(ack.MessageCount), 1), core.MaxInFlight) - len(batch)
	if ack.AckType == wire.AckPoison && lost > 0 {
		c.Client.Discards().Add(discard.Rejected, k.destination.Name, int64(lost))
	}
	if len(batch) == 0 {
		c.respond(h, nil)
		return
	}
	c.beginCommit(0)
	done := func(errs []error, err error) { c.endSettle(h, errs, err) }
	if err := c.SettleAsync(k.subscription.Queue, batch, !h.ResponseRequired, done); err != nil {
		done(nil, err)
	}
}

// ackKeptInTxLocked marks the kept messages that ack refers to. They stay until t commits, because the client can still
// give up on them after a rollback.
func (k *consumer) ackKeptInTxLocked(t *transaction, ack *wire.MessageAck) {
	from, to := k.kept.covered(k.conn.server, ack)
	for i := from; i < to; i++ {
		k.kept.all[i].tx = t
	}
	if from < to {
		t.addConsumer(k)
	}
}

// deleteKept deletes the kept messages that were acknowledged in t. If t is nil, it deletes all kept messages.
func (k *consumer) deleteKept(t *transaction) {
	var batch []core.Settlement
	k.conn.Lock()
	k.kept.all = slices.DeleteFunc(k.kept.all, func(m keptMessage) bool {
		if t != nil && m.tx != t {
			return false
		}
		batch = append(batch, core.Settlement{Receipt: m.receipt, Action: core.SettleDelete})
		k.conn.keptBytes -= m.bytes
		return true
	})
	k.conn.Unlock()
	if t != nil {
		k.conn.Traffic().Add(traffic.Acknowledged, len(batch))
	}
	if len(batch) > 0 {
		k.conn.Account.Add(-len(batch) * keptBytes)
		k.conn.Settle(k.subscription.Queue, batch)
	}
}
