package mqtt

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/mqtt/state"
)

// subscriptions indexes a session's subscriptions, except those to $share and $queue. It is safe for concurrent use,
// and the zero value is empty.
type subscriptions struct {
	tree    match.Tree[*state.Sub]
	changes atomic.Uint64 // incremented on every change, which invalidates each matchCache

	mu         sync.Mutex
	byFilter   map[string]*state.Sub
	removedQoS byte // highest QoS of the subscriptions that were removed
}

// put adds or replaces a subscription.
func (s *subscriptions) put(sub state.Sub) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byFilter == nil {
		s.byFilter = make(map[string]*state.Sub)
	}
	old := s.byFilter[sub.Filter]
	s.byFilter[sub.Filter] = &sub
	s.tree.Insert(sub.Filter, &sub)
	if old != nil {
		s.tree.Remove(sub.Filter, old)
	}
	s.changes.Add(1)
}

func (s *subscriptions) remove(filter string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if old := s.byFilter[filter]; old != nil {
		s.tree.Remove(filter, old)
		delete(s.byFilter, filter)
		s.removedQoS = max(s.removedQoS, old.QoS)
		s.changes.Add(1)
	}
}

// leftoverQoS returns the maximum QoS for a message that is still queued although no subscription matches it anymore.
// The result is the highest QoS among the subscriptions that were removed. If no QoS 1 or 2 subscription was removed,
// the result is 2, which leaves the message's QoS unchanged.
func (s *subscriptions) leftoverQoS() byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	return cmp.Or(s.removedQoS, 2)
}

// find returns the subscription with the given filter, or nil.
func (s *subscriptions) find(filter string) *state.Sub {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byFilter[filter]
}

func (s *subscriptions) len() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.byFilter)
}

// sorted returns the subscriptions in order of their filters.
func (s *subscriptions) sorted() []*state.Sub {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.SortedFunc(maps.Values(s.byFilter), func(a, b *state.Sub) int { return cmp.Compare(a.Filter, b.Filter) })
}

// matchCache holds the result of a consumer's last call to match, so that further messages on the same topic need no
// lookup.
type matchCache struct {
	topic   string
	changes uint64
	subs    []*state.Sub
}

// match returns the subscriptions that match a topic. The result is valid until the cache is used again.
func (s *subscriptions) match(topic []byte, cache *matchCache) []*state.Sub {
	if changes := s.changes.Load(); cache.changes != changes || cache.topic != string(topic) {
		// Lock s.mu for the lookup. While s.put replaces a subscription, the tree briefly holds both the old and the
		// new subscription, and an unlocked lookup could return both.
		s.mu.Lock()
		defer s.mu.Unlock()
		cache.topic, cache.changes = string(topic), changes
		cache.subs = s.tree.Append(cache.subs[:0], cache.topic)
	}
	return cache.subs
}
