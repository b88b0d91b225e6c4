package lanes

import (
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// Times holds the times that decide when a message expires, in Unix milliseconds.
type Times struct {
	EnqueuedAt int64
	ExpiresAt  int64 // 0 if the message has no TTL
	DueAt      int64 // 0 unless the message is in the delayed lane
}

// TimesOf returns the times of a valid record that is stored in the given place.
func TimesOf(rec []byte, p change.Place) Times {
	e := entry{Record: rec}
	if p.Kind == change.PlaceDelayed {
		e.Due = p.N
	}
	return e.times()
}

func (e *entry) times() Times {
	return Times{message.EnqueuedAt(e.Record), message.ExpiresAt(e.Record), int64(e.Due)}
}

// Expiry decides when the messages of a queue expire.
type Expiry struct {
	Config  *settings.QueueConfig
	Clock   *clock.Clock
	ttlOnly bool // see Set.DiscardsHeld
}

// At returns when a message exceeds its TTL or the queue's retention period, or 0 if it never does.
func (x Expiry) At(t Times) int64 { return clock.Earliest(x.ttlEnd(t), x.retentionEnd(t)) }

// Expired reports whether the time that At returns has come.
func (x Expiry) Expired(t Times, now int64) bool {
	at := x.At(t)
	return at != 0 && at <= now
}

// Reason returns the reason for discarding a message that has expired.
func (x Expiry) Reason(t Times) discard.Reason {
	if x.At(t) == x.ttlEnd(t) {
		return discard.Expired
	}
	return discard.Retention
}

func (x Expiry) ttlEnd(t Times) int64 { return x.Clock.Deadline(t.EnqueuedAt, t.ExpiresAt) }

func (x Expiry) retentionEnd(t Times) int64 {
	if x.ttlOnly {
		return 0
	}
	end := t.RetentionEnd(x.Config)
	if end == 0 || x.Config.Retention == settings.RetentionImmediate {
		return end
	}
	return x.Clock.GraceDeadline(t.EnqueuedAt, end)
}

// RetentionEnd returns the end of the message's retention period, without any grace period, or 0 if it has none. The period
// starts when the message is due.
func (t Times) RetentionEnd(cfg *settings.QueueConfig) int64 {
	keep := cfg.Retention.Milliseconds()
	if keep == 0 {
		return 0
	}
	return t.Due(cfg) + keep
}

// Due returns when the message's delay ends, or its enqueue time if it has none.
func (t Times) Due(cfg *settings.QueueConfig) int64 {
	if cfg.Kind == settings.KindFIFO {
		return t.EnqueuedAt + cfg.Delay.Milliseconds()
	}
	return max(t.EnqueuedAt, t.DueAt)
}

// Expiry returns the queue's rules for expiry.
func (ls *Set) Expiry() Expiry { return Expiry{ls.Config, ls.clock, ls.DiscardsHeld} }

// HoldDiscards sets DiscardsHeld.
func (ls *Set) HoldDiscards(hold bool) { ls.DiscardsHeld = hold }

// uncachedHead describes the message at which a lane's next page starts. It is kept after an eviction, so that an expiry scan
// need not read the message again. It is valid only while seq equals the lane's read position.
type uncachedHead struct {
	seq change.Seq
	Times
}

// forget is called when message s is taken without being read into the window.
func (h *uncachedHead) forget(s change.Seq) {
	if h.seq == s {
		*h = uncachedHead{}
	}
}

// NextExpired examines the first ready message of lane l, or of the delayed lane if l is nil. A message cannot expire
// until its delay has ended. An InOrder queue must redeliver even an expired message, so only its new messages count.
//
// The result is FoundOne if the message has expired, or if its lease lacks the times (see Lease.Described). It is NeedPage
// if the message must be read first. With FoundNone, t holds the message's times, or is zero if there is no message.
func (ls *Set) NextExpired(l *Lane, now int64) (c Candidate, t Times, f FindResult) {
	head := ls.Due.uncached
	next := ls.Due.Seq
	switch {
	case l == nil:
		c, f = ls.NextDue()
	case ls.Config.InOrder:
		c, f = ls.NextInWindow(l)
	default:
		c, f = ls.NextInLane(l)
	}
	if l != nil {
		head = l.uncached
		next = l.Next
	}
	expired := true
	switch {
	case f == NeedPage && head.seq != 0 && head.seq == next && (l == nil || l.Spill == 0):
		t = head.Times
		expired = ls.Expiry().Expired(head.Times, now)
	case f == FoundOne && c.Index < 0:
		t = c.Entry.times()
		expired = ls.Expired(&c.Entry, now)
	case f == FoundOne && ls.Leases.Slab[c.Index].Described():
		t = ls.Leases.Slab[c.Index].Times
		expired = ls.Expiry().Expired(t, now)
	}
	if !expired {
		f = FoundNone
	}
	return c, t, f
}

// GroupMayHaveExpired reports whether the first ready message of a group in memory has expired, or must be read to find out.
func (ls *Set) GroupMayHaveExpired(now int64) bool {
	for _, l := range ls.ByPlace {
		if _, _, f := ls.NextExpired(l, now); f != FoundNone {
			return true
		}
	}
	return false
}
