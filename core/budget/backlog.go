package budget

import (
	"math"
	"slices"
	"time"
)

// backlogPollInterval is how often the pool checks backlogs that have had to give way. In between, they keep to
// Account.BacklogLimit by themselves.
const backlogPollInterval = 50 * time.Millisecond

// A Backlog is the messages of a memory queue, which give way when they cause a shortage.
type Backlog interface {
	// Account returns the account that holds the messages.
	Account() *Account
	// Size returns the memory of all messages but the newest, in bytes: one message is not a backlog. It must not block.
	Size() int64
	// Shrink applies the queue's overflow policy, and reports whether Size is then within the limit. It may disconnect
	// the subscriber only if mayClose is set.
	Shrink(limit int64, mayClose bool) bool
}

// SetBacklogs tells the pool how to list the backlogs, until stop is called. The list may omit those of at most
// SmallBytes. It replaces any earlier function. The pool may be nil.
func (p *Pool) SetBacklogs(list func() []Backlog) (stop func()) {
	if p == nil {
		return func() {}
	}
	p.backlogs.Store(&list)
	return func() { p.backlogs.CompareAndSwap(&list, nil) }
}

// backlogLimit is the size to which backlogs have last been shrunk.
type backlogLimit struct {
	bytes     int64
	heavyOnly bool // it spares the users who hold little memory
}

func (l *backlogLimit) appliesTo(a *Account) bool { return !l.heavyOnly || a.heavyUser() }

// BacklogLimit returns the Size beyond which the account's backlogs must not grow now, or math.MaxInt64. A backlog that
// cannot shrink has to stop sooner, because deliveries will not be able to take its memory.
func (a *Account) BacklogLimit(canShrink bool) int64 {
	limit := int64(math.MaxInt64)
	if a == nil {
		return limit
	}
	p := a.pool
	if l := p.backlogLimit.Load(); l != nil && p.backlogsFill() && l.appliesTo(a) {
		limit = l.bytes
	}
	if !canShrink && p.queued.Load() > p.level(prefetchLevel) {
		limit = min(limit, p.level(backlogLevel))
		p.signal() // Run logs the warning
	}
	return limit
}

// backlogsFill reports whether the pool is nearly full, and backlogs hold more than the eighth that deliveries leave them.
func (p *Pool) backlogsFill() bool {
	return p.queued.Load() > p.level(backlogLevel) && p.used.Load() > p.level(nearLevel)
}

// shrinkBacklogs makes backlogs give way if they fill the pool, or if the pool is about to evict connections.
//
// It lowers a common limit in steps of an eighth. Shrinking only the largest backlog would free nothing, because the
// subscribers of a topic share their messages.
func (p *Pool) shrinkBacklogs(evicting bool) {
	overCapacity := func() bool { return p.used.Load() > p.capacity() }
	needed := func() bool { return p.backlogsFill() || (evicting && overCapacity()) }
	list := p.backlogs.Load()
	if list == nil || !needed() {
		p.backlogLimit.Store(nil)
		return
	}

	// Users who hold little are spared, unless backlogs fill the pool and no single user is to blame.
	heavyOnly := !p.backlogsFill() || p.hasHeavyBacklog()
	limit := backlogLimit{bytes: math.MaxInt64, heavyOnly: heavyOnly}
	backlogs := slices.DeleteFunc((*list)(), func(b Backlog) bool { return !limit.appliesTo(b.Account()) })
	for floor := int64(SmallBytes); limit.bytes > floor && needed(); {
		largest := int64(0)
		for _, b := range backlogs {
			largest = max(largest, b.Size())
		}
		limit.bytes = max(min(largest, limit.bytes)/8*7, floor)
		p.backlogLimit.Store(new(limit)) // keeps the backlogs from growing back; see Account.BacklogLimit

		for _, b := range backlogs {
			lastResort := overCapacity()
			mayClose := lastResort && p.backlogsFill()
			withinLimit := b.Size() <= limit.bytes || b.Shrink(limit.bytes, mayClose)
			// If b cannot shrink, a lower limit would hit only smaller backlogs, such as a fast subscriber's burst.
			switch {
			case withinLimit:
			case lastResort: // lower it anyway, but leave each an eighth of the pool
				floor = max(floor, min(limit.bytes, p.level(backlogLevel)))
			default:
				floor = limit.bytes // stop after this step
			}
		}
	}
}

// hasHeavyBacklog reports whether backlogs alone make any user a heavy one; see Account.heavyUser.
func (p *Pool) hasHeavyBacklog() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, u := range p.users {
		if u.deliveries.bytes[Queued].Load() > p.heavyBytes() {
			return true
		}
	}
	return false
}
