// Package quota counts the resources that each user holds and refuses requests that would exceed the user's limits.
// Anonymous clients count as one user with the empty name.
package quota

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
)

var (
	// ErrQuota is wrapped by every error that reports an exceeded quota.
	ErrQuota = errors.New("quota exceeded")
	// ErrRate is wrapped, along with ErrQuota, when a user exceeds the publish rate. The client can retry after a
	// pause.
	ErrRate = errors.New("publishing too fast")
)

// A Resource is something that a quota limits.
type Resource uint8

// The resources.
const (
	Connections Resource = iota
	Queues
	Subscriptions
	RetainedBytes
	PublishRate // messages per second
	Fanout      // work that a user's subscriptions add to one publish; see FanoutWeight
	NumResources
)

// String returns the resource's name in the configuration and in metrics.
func (r Resource) String() string {
	return [...]string{"connections", "queues", "subscriptions", "retained_size", "publish_rate", "fanout"}[r]
}

// FanoutWeight returns how much a subscription counts toward the Fanout limit. A stored subscription counts 4, and
// any other 1. Every 32 steps in the cost of its selector add 1.
func FanoutWeight(stored bool, selectorCost int) int64 {
	if stored {
		return 4 + int64(selectorCost/32)
	}
	return 1 + int64(selectorCost/32)
}

// AutoFanout is a special Fanout limit. It stands for DefaultFanout, but refuses only subscriptions with a selector or
// filter policy.
const AutoFanout = -1

// DefaultFanout limits the work for one user to about ten milliseconds.
const DefaultFanout = 10_000

// Limits holds one user's limit for each resource. Zero means unlimited.
type Limits [NumResources]int64

// Policy holds the limits of all users. It must not be modified once it is in use.
type Policy struct {
	Default Limits
	// Override, if set, returns a user's own limit, or nil if the default applies. It must be cheap. Its results may change,
	// but a user's RetainedBytes can change to or from 0 only with a new Policy, which makes the engine count them again.
	Override func(user string, r Resource) *int64
}

// Limit returns a user's limit, or 0 if there is none. A nil Policy has no limits.
func (p *Policy) Limit(user string, r Resource) int64 {
	if p == nil {
		return 0
	}
	if p.Override != nil {
		if limit := p.Override(user, r); limit != nil {
			return *limit
		}
	}
	return p.Default[r]
}

// Ledger records each user's usage. It is safe for concurrent use, and the zero value enforces no limits.
type Ledger struct {
	// Source returns the current policy and must be cheap. Set it before the first use.
	Source func() *Policy

	refused  [NumResources]atomic.Int64
	limiters sync.Map // maps the names of recent publishers to their *limiter

	mu sync.Mutex
	// used holds each user's usage of each resource. An entry is deleted when it reaches zero.
	used [NumResources]map[string]int64
}

// Policy returns the current policy, which may be nil.
func (l *Ledger) Policy() *Policy {
	if l.Source == nil {
		return nil
	}
	return l.Source()
}

// Check returns an error if adding n to a user's usage would exceed the limit. Each such error increments the counter
// that [Ledger.Refused] returns. Check always succeeds if n is zero or negative.
func (l *Ledger) Check(user string, r Resource, n int64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.checkLocked(user, r, n)
}

func (l *Ledger) checkLocked(user string, r Resource, n int64) error {
	if limit := l.Policy().Limit(user, r); n > 0 && limit > 0 && l.used[r][user]+n > limit {
		return l.Refuse(user, r, limit)
	}
	return nil
}

// Used returns a user's usage of a resource.
func (l *Ledger) Used(user string, r Resource) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.used[r][user]
}

// Take adds one to a user's usage, unless that would exceed the limit.
func (l *Ledger) Take(user string, r Resource) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	err := l.checkLocked(user, r, 1)
	if err == nil {
		l.addLocked(user, r, 1)
	}
	return err
}

// Add changes a user's usage by n without checking the limit. Use a negative n to release a resource, and a positive n
// to count a resource that the user already holds.
func (l *Ledger) Add(user string, r Resource, n int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.addLocked(user, r, n)
}

func (l *Ledger) addLocked(user string, r Resource, n int64) {
	if l.used[r] == nil {
		l.used[r] = make(map[string]int64)
	}
	l.used[r][user] += n
	if l.used[r][user] == 0 {
		delete(l.used[r], user)
	}
}

// Refuse counts a request that exceeds a limit which the caller has checked, and returns the error for it.
func (l *Ledger) Refuse(user string, r Resource, limit int64) error {
	l.refused[r].Add(1)
	return fmt.Errorf("%w: the %s limit of user %.100q is %d", ErrQuota, r, user, limit)
}

// Refused returns how many requests were refused for exceeding a quota on resource r.
func (l *Ledger) Refused(r Resource) int64 { return l.refused[r].Load() }

// Publish counts n messages toward a user's publish rate, or refuses all of them.
//
// The rate is enforced by a token bucket that holds one second's worth of messages. A batch that is larger than the
// bucket is accepted too, but only when the bucket is full. After such a batch, publishes are refused until the user's
// average rate has fallen back to the limit.
func (l *Ledger) Publish(user string, n int) error {
	limit := int(l.Policy().Limit(user, PublishRate))
	if limit == 0 || n == 0 {
		return nil
	}
	entry, ok := l.limiters.Load(user)
	if !ok {
		entry, _ = l.limiters.LoadOrStore(user, new(limiter))
	}
	if !entry.(*limiter).allow(limit, n) {
		return fmt.Errorf("%w (%w)", l.Refuse(user, PublishRate, int64(limit)), ErrRate)
	}
	return nil
}

// Sweep forgets the publish rates of idle users. Call it periodically.
func (l *Ledger) Sweep() {
	for user, entry := range l.limiters.Range {
		if entry.(*limiter).idle() {
			l.limiters.Delete(user)
		}
	}
}

// limiter is one user's token bucket.
type limiter struct {
	// Read the clock only while holding mu. Otherwise concurrent callers could pass times to the rate.Limiter out of
	// order, and it would add tokens for the same interval twice.
	mu     sync.Mutex
	limit  int
	bucket *rate.Limiter
}

func (l *limiter) allow(limit, n int) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.limit != limit {
		l.limit = limit
		l.bucket = rate.NewLimiter(rate.Limit(limit), limit)
	}
	now := time.Now()
	if !l.bucket.AllowN(now, min(n, limit)) {
		return false
	}
	for n -= limit; n > 0; n -= limit {
		l.bucket.ReserveN(now, min(n, limit))
	}
	return true
}

func (l *limiter) idle() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.bucket != nil && l.bucket.Tokens() >= float64(l.limit)
}

// Account is one user's view of a ledger. The zero Account counts nothing and has no limits.
type Account struct {
	ledger *Ledger
	user   string
}

// Account returns the account of a user.
func (l *Ledger) Account(user string) Account { return Account{l, user} }

// Limited reports whether the user has a limit for the resource.
func (a Account) Limited(r Resource) bool {
	return a.ledger != nil && a.ledger.Policy().Limit(a.user, r) > 0
}

// Add calls [Ledger.Add] for the user.
func (a Account) Add(r Resource, n int64) {
	if a.ledger != nil && n != 0 {
		a.ledger.Add(a.user, r, n)
	}
}
