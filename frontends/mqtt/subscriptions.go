package mqtt

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/mqtt/state"
)

// subscriptions indexes a session's subscriptions, except those to $share and $queue. It is safe for concurrent use,
// and the zero value is empty.
type subscriptions struct {
	changes atomic.Uint64 // incremented on every change, which invalidates each matchCache

	mu       sync.Mutex
	byFilter []*state.Sub // sorted by filter
	// tree indexes the subscriptions by topic. To save memory, it is nil until the session has a second subscription.
	tree       *match.Tree[*state.Sub]
	removedQoS byte // highest QoS of the subscriptions that were removed
}

// put adds or replaces a subscription.
func (s *subscriptions) put(sub state.Sub) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i, old := s.searchLocked(sub.Filter)
	if s.tree == nil && old == nil && len(s.byFilter) == 1 {
		s.tree = new(match.Tree[*state.Sub])
		s.tree.Insert(s.byFilter[0].Filter, s.byFilter[0])
	}
	if s.tree != nil {
		s.tree.Insert(sub.Filter, &sub)
		if old != nil {
			s.tree.Remove(sub.Filter, old)
		}
	}
	if old != nil {
		s.byFilter[i] = &sub
	} else {
		s.byFilter = slices.Insert(s.byFilter, i, &sub)
	}
	s.changes.Add(1)
}

// searchLocked returns the position of a filter in s.byFilter and the filter's subscription. If there is no such
// subscription, it returns the position at which to insert one, and nil.
func (s *subscriptions) searchLocked(filter string) (int, *state.Sub) {
	i, ok := slices.BinarySearchFunc(s.byFilter, filter, func(sub *state.Sub, f string) int {
		return cmp.Compare(sub.Filter, f)
	})
	if !ok {
		return i, nil
	}
	return i, s.byFilter[i]
}

func (s *subscriptions) remove(filter string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i, old := s.searchLocked(filter); old != nil {
		if s.tree != nil {
			s.tree.Remove(filter, old)
		}
		s.byFilter = slices.Delete(s.byFilter, i, i+1)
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
	_, sub := s.searchLocked(filter)
	return sub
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
	return slices.Clone(s.byFilter)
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
		s.mu.Lock()
		defer s.mu.Unlock()
		cache.topic = string(topic)
		cache.changes = changes
		cache.subs = cache.subs[:0]
		if s.tree != nil {
			cache.subs = s.tree.Append(cache.subs, cache.topic)
		} else if len(s.byFilter) == 1 && match.Matches(s.byFilter[0].Filter, cache.topic) {
			cache.subs = append(cache.subs, s.byFilter[0])
		}
	}
	return cache.subs
}
