package budget

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/leasemq/broker/core/quota"
)

// Subscriptions keeps the backlogs of persistent sessions and durable subscriptions from filling the store. It is safe
// for concurrent use.
//
// Together they have one share of the Space, because a thousand shares would leave nothing. Once that share is used,
// only the largest backlogs are refused more messages, so that an abandoned subscription does not stop the others.
type Subscriptions struct {
	Space Space // set by Init

	sharedBodies func() int64
	count        atomic.Int64 // len(byName)

	mu     sync.Mutex
	byName map[string]Subscription // only those that are not empty
	usage  SpaceUsage              // the sum of byName

	// These fields cache the result of limitLocked, and the sizes for which it was computed.
	limit, limitHeld, limitFree int64
}

// Subscription is the size of the messages of one subscription.
type Subscription struct {
	Name   string
	Bytes  int64
	Shared int64 // the part of Bytes that is in shared bodies
	// Charged is like Bytes, but divides the shared bodies among the subscriptions. Only List sets it.
	Charged int64
}

// unpackedBytes is how much of each backlog is assumed not to compress. The store compresses the equal copies in many
// short backlogs together, but they regain their size when compactions merge each backlog into blocks of its own.
const unpackedBytes = 256 << 10

// Init sets the functions that measure the store (see Space.Measure) and the size of all shared bodies in it.
func (s *Subscriptions) Init(measure func() (used, free int64), sharedBodies func() int64) {
	s.sharedBodies = sharedBodies
	s.Space.Measure = func() (int64, int64) {
		used, free := measure()
		unpacked := min(s.usage.Total.Load()-s.usage.Shared.Load(), s.count.Load()*unpackedBytes)
		growth := max(unpacked-used, 0)
		return used + growth, max(free-growth, 0)
	}
}

// Set records the current backlog of a subscription.
func (s *Subscriptions) Set(b Subscription) {
	s.mu.Lock()
	defer s.mu.Unlock()
	old := s.byName[b.Name]
	s.usage.Total.Add(b.Bytes - old.Bytes)
	s.usage.Shared.Add(b.Shared - old.Shared)
	if s.byName == nil {
		s.byName = make(map[string]Subscription)
	}
	if b.Bytes == 0 {
		delete(s.byName, b.Name)
	} else {
		s.byName[b.Name] = b
	}
	s.count.Store(int64(len(s.byName)))
}

// Check returns an error that wraps quota.ErrQuota if the named subscription has no space for size more bytes.
func (s *Subscriptions) Check(name string, size int64, online bool) error {
	if !s.Space.Scarce() {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	own := s.byName[name].Bytes
	held := s.usage.Bytes(s.sharedBodies())
	charged := held
	if online {
		charged /= 2 // a subscriber that is working off a backlog must outlast the offline ones
	}
	payer := Payer{Queue: name}
	if s.Space.Check(payer, max(own, charged)+size) == nil {
		return nil
	}
	if own+max(size-minShare, 0) <= s.limitLocked(held) { // an empty subscription can always take a small message
		return nil
	}
	return fmt.Errorf("%w: subscriptions have used their share of the disk or of storage.max_size, "+
		"and %v is one of the largest", quota.ErrQuota, payer)
}

// limitLocked returns the size above which a backlog is one of the largest. If all backlogs were cut to that size, they
// would take half as much as is still free. The free space thus shrinks only slowly as more subscriptions are abandoned.
func (s *Subscriptions) limitLocked(held int64) int64 {
	_, free := s.Space.Measure()
	tolerance := max(free/64, minShare) // computing the limit visits every backlog
	drift := max(held-s.limitHeld, s.limitHeld-held, free-s.limitFree, s.limitFree-free)
	if s.limit == 0 || drift > tolerance {
		s.limit = max(cutoff(s.listLocked(), free/2), 1)
		s.limitHeld = held
		s.limitFree = free
	}
	return s.limit
}

// cutoff returns the size to which the backlogs must be cut so that they are charged at most room. It sorts them.
func cutoff(backlogs []Subscription, room int64) int64 {
	slices.SortFunc(backlogs, func(a, b Subscription) int { return cmp.Compare(a.Bytes, b.Bytes) })
	var cost float64 // the charge for one byte in each of the remaining backlogs
	for _, b := range backlogs {
		cost += float64(b.Charged) / float64(b.Bytes)
	}
	left := room
	for _, b := range backlogs {
		if cost*float64(b.Bytes) > float64(left) {
			return min(int64(float64(left)/cost), room)
		}
		left -= b.Charged
		cost -= float64(b.Charged) / float64(b.Bytes)
	}
	return room
}

// List returns the backlogs that are not empty, in no particular order.
func (s *Subscriptions) List() []Subscription {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.listLocked()
}

func (s *Subscriptions) listLocked() []Subscription {
	all := make([]Subscription, 0, len(s.byName))
	bodies := s.sharedBodies()
	for _, b := range s.byName {
		all = append(all, b)
		bodies = max(bodies, b.Shared) // after a restart, sharedBodies is only an estimate
	}
	fraction := min(float64(bodies)/float64(max(s.usage.Shared.Load(), 1)), 1)
	for i := range all {
		b := &all[i]
		b.Charged = b.Bytes - b.Shared + int64(fraction*float64(b.Shared))
	}
	return all
}

// Bytes returns the total size of the backlogs. It counts every copy of a shared body.
func (s *Subscriptions) Bytes() int64 { return s.usage.Total.Load() }

// Notable reports whether backlogs of the given total size deserve an operator's attention. That is the case long before
// Check refuses a message: they take a ninth of the space that they could get, and their share is three quarters.
func (s *Subscriptions) Notable(bytes int64) bool {
	if s.Space.Measure == nil || bytes <= minShare {
		return false
	}
	_, free := s.Space.Measure()
	return bytes > free/8
}
