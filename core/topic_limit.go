package core

import (
	"cmp"
	"slices"

	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

const (
	// maxFanoutBytes limits the total stored size of the messages of one publish or transaction, including all copies.
	maxFanoutBytes = 64 << 20
	// editOverhead estimates the space that a message takes in a Change in addition to its record.
	editOverhead = 32
	// maxExclusionRounds is the maximum number of times that excludeSubscriptions runs for one publish or transaction.
	// Each run skips more subscriptions, to bring the total size within maxFanoutBytes.
	maxExclusionRounds = 64
)

// storedBytes returns how many bytes the message copy d adds to a Change. If d can share its body with other copies,
// the size excludes the body, and the second result is that shared body.
func (d *pendingMessage) storedBytes() (int, *sharedBody) {
	if d.share == nil || &d.rec[0] != &d.share.base[0] {
		return editOverhead + len(d.rec), nil
	}
	return editOverhead + len(d.rec) - d.share.length + message.BodyRefBytes, d.share
}

// storedBytes returns the size of the pending messages in a Change. A shared body counts only once, and messages for
// memory queues do not count.
func storedBytes(parts []queueOps) (total int) {
	copies := make(map[*sharedBody]int)
	for i := range parts {
		if parts[i].q.memory != nil {
			continue
		}
		for j := range parts[i].pending {
			n, body := parts[i].pending[j].storedBytes()
			if total += n; body != nil {
				copies[body]++
			}
		}
	}
	for body, n := range copies {
		if n >= minShareCopies {
			n = 1
		}
		total += n * body.length
	}
	return total
}

// count records that n bytes of messages were added to l, and keeps the total within maxFanoutBytes.
//
// Each subscription adds a copy of the message, so one user with many subscriptions could make other users' publishes
// too large. Instead of failing such a publish, count skips some subscriptions (see excludeSubscriptions). It returns
// ErrTooLarge only if the remaining copies still exceed the limit.
func (l *queueOpsList) count(n int) error {
	for l.bytes += n; l.bytes > maxFanoutBytes; l.bytes = storedBytes(l.parts) {
		if l.rounds++; l.rounds > maxExclusionRounds || !l.excludeSubscriptions() {
			return ErrTooLarge
		}
	}
	return nil
}

// excludeSubscriptions shrinks a publish that has too many copies by skipping some subscriptions. It reports whether it
// skipped any.
//
// The users whose copies take the most space lose copies first. If the heaviest user's copies take N bytes, every user
// is cut back to at most N/2 bytes, starting with the newest subscription. A user's oldest subscription is neither
// counted nor skipped.
func (l *queueOpsList) excludeSubscriptions() bool {
	type candidate struct {
		*queueOps
		user string
		// usage is the total size of the copies for this subscription and for the user's older subscriptions. The
		// user's oldest subscription is not counted.
		usage int
	}
	var candidates []candidate
	for i := range l.parts {
		if user, ok := l.parts[i].excludable(l.publisher); ok {
			candidates = append(candidates, candidate{queueOps: &l.parts[i], user: user})
		}
	}
	slices.SortFunc(candidates, func(a, b candidate) int { return cmp.Compare(a.q.id, b.q.id) })
	usage, largest := make(map[string]int), 0
	for i := range candidates {
		c := &candidates[i]
		if older, ok := usage[c.user]; ok {
			c.usage = older
			for j := range c.pending {
				n, _ := c.pending[j].storedBytes()
				c.usage += n
			}
		}
		usage[c.user], largest = c.usage, max(largest, c.usage)
	}
	for _, c := range candidates {
		if c.usage > largest/2 {
			c.excluded, c.pending = c.excluded+len(c.pending), nil
		}
	}
	return largest > 0
}

// excludable reports whether an oversized publish may skip p's queue, and returns the user who created that queue. The
// queue must be a stored subscription that uses settings.OverflowDropOldest and does not belong to the publisher.
func (p *queueOps) excludable(publisher *Client) (user string, ok bool) {
	rec := p.q.shared.Load()
	if rec.Creator == nil || *rec.Creator == publisher.principal.Name || rec.Config.Overflow != settings.OverflowDropOldest {
		return "", false
	}
	subscription := rec.Config.Charge == settings.ChargeSubscription || publisher.ReservedQueue(rec.Name)
	return *rec.Creator, subscription && p.q.memory == nil && len(p.pending) > 0 && p.onlyCopies()
}
