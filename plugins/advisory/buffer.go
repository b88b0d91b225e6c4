package advisory

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/internal/fairshare"
	"github.com/leasemq/broker/internal/wait"
)

const (
	maxPending = 16 << 10 // capacity of each of the buffer's two queues
	maxPrompt  = 64       // events that one user may have in the queue that is served first
)

var (
	errRate       = errors.New("advisory.max_rate exceeded")
	errBufferFull = errors.New("too many of this user's events are waiting")
)

// eventBuffer holds the events that wait to be published. It keeps one user's events from suppressing or delaying those of
// other users. Each user's events stay in order. The events that have no user, such as expiries, count as one user's.
type eventBuffer struct {
	maxRate      int
	prompt, bulk chan *event.Event
	added        chan struct{} // wakes next; capacity 1

	mu       sync.Mutex
	waiting  map[owner]counts
	limits   map[rateKey]*rate.Limiter
	prunedAt time.Time
}

// owner identifies a user. The client field distinguishes the anonymous user from the broker.
type owner struct {
	user   string
	client bool
}

func ownerOf(e *event.Event) owner { return owner{e.User, e.User != "" || e.Peer != nil} }

type counts struct{ prompt, bulk int }

// rateKey identifies the events that share a rate limit. The destination is set only if the event has no user.
type rateKey struct {
	owner
	kind, destination string
}

func newEventBuffer(maxRate int) *eventBuffer {
	return &eventBuffer{
		maxRate: maxRate, prompt: make(chan *event.Event, maxPending), bulk: make(chan *event.Event, maxPending),
		added: make(chan struct{}, 1), waiting: map[owner]counts{}, limits: map[rateKey]*rate.Limiter{},
	}
}

// add queues an event, or returns the reason for dropping it.
func (b *eventBuffer) add(e *event.Event) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	who := ownerOf(e)
	switch n := b.waiting[who]; {
	case !b.limitLocked(e).Allow():
		return errRate
	case n.bulk == 0 && n.prompt < maxPrompt && len(b.prompt) < maxPending:
		b.waiting[who] = counts{n.prompt + 1, 0}
		b.prompt <- e
	case int64(n.bulk) < fairshare.OfRemainder(maxPending-len(b.bulk)):
		b.waiting[who] = counts{n.prompt, n.bulk + 1}
		b.bulk <- e
	default:
		return errBufferFull
	}
	wait.Signal(b.added)
	return nil
}

func (b *eventBuffer) limitLocked(e *event.Event) *rate.Limiter {
	if time.Since(b.prunedAt) > time.Second {
		b.prunedAt = time.Now()
		maps.DeleteFunc(b.limits, func(_ rateKey, l *rate.Limiter) bool { return l.Tokens() >= float64(l.Burst()) })
	}
	key := rateKey{owner: ownerOf(e), kind: e.Kind}
	if !key.client && len(b.limits) < maxPending {
		key.destination = cmp.Or(e.Queue, e.Topic)
	}
	if b.limits[key] == nil {
		b.limits[key] = rate.NewLimiter(rate.Limit(b.maxRate), burstSeconds*b.maxRate)
	}
	return b.limits[key]
}

// next waits for an event. It returns nil when ctx ends. Only one goroutine may call it.
func (b *eventBuffer) next(ctx context.Context) (e *event.Event) {
	for e == nil && ctx.Err() == nil {
		if e = b.take(); e == nil {
			select {
			case <-b.added:
			case <-ctx.Done():
			}
		}
	}
	return e
}

func (b *eventBuffer) take() (e *event.Event) {
	b.mu.Lock()
	defer b.mu.Unlock()
	var taken counts
	switch {
	case len(b.prompt) > 0:
		e = <-b.prompt
		taken.prompt = 1
	case len(b.bulk) > 0:
		e = <-b.bulk
		taken.bulk = 1
	default:
		return nil
	}
	who := ownerOf(e)
	n := b.waiting[who]
	b.waiting[who] = (counts{n.prompt - taken.prompt, n.bulk - taken.bulk})
	if n == taken {
		delete(b.waiting, who)
	}
	return e
}
