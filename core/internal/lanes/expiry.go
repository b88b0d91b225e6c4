package lanes

import (
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// Times holds the times that decide when a message expires, in Unix milliseconds.
type Times struct {
	EnqueuedAt int64
	ExpiresAt  int64 // 0 if the message has no TTL
}

func timesOf(rec []byte) Times { return Times{message.EnqueuedAt(rec), message.ExpiresAt(rec)} }

// Expired reports whether the message has exceeded its TTL or the queue's retention period.
func (t Times) Expired(cfg *settings.QueueConfig, now int64) bool {
	at := cfg.ExpiryTime(t.EnqueuedAt, t.ExpiresAt)
	return at != 0 && at <= now
}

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
	head, next := ls.Due.uncached, ls.Due.Seq
	switch {
	case l == nil:
		c, f = ls.NextDue()
	case ls.Config.InOrder:
		c, f = ls.NextInWindow(l)
	default:
		c, f = ls.NextInLane(l)
	}
	if l != nil {
		head, next = l.uncached, l.Next
	}
	expired := true
	switch {
	case f == NeedPage && head.seq != 0 && head.seq == next && (l == nil || l.Spill == 0):
		t, expired = head.Times, head.Expired(ls.Config, now)
	case f == FoundOne && c.Index < 0:
		t, expired = timesOf(c.Entry.Record), ls.Expired(&c.Entry, now)
	case f == FoundOne && ls.Leases.Slab[c.Index].Described():
		t = ls.Leases.Slab[c.Index].Times
		expired = t.Expired(ls.Config, now)
	}
	if !expired {
		f = FoundNone
	}
	return c, t, f
}
