package definitions

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"
)

// offerLifetime is how long the writer keeps the offer of a shard that has stopped calling.
const offerLifetime = 5 * foreignRetryInterval

// offer is the complete copy of a shard whose origin differs from the writer's. The writer may have lost these records.
type offer struct {
	shard   int
	records []*record
	digest  uint64
	renewed time.Time // used only for its monotonic reading
}

// offerSet holds the offers that wait for an operator, at most one per shard. It is empty on all nodes but the writer.
type offerSet struct {
	mu      sync.Mutex
	byShard map[int]offer
}

func (s *offerSet) put(from copyState, records []*record) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byShard == nil {
		s.byShard = map[int]offer{}
	}
	s.byShard[from.Shard] = offer{from.Shard, records, from.Digest, time.Now()}
}

// renew extends the life of a shard's offer. It returns false if there is none, or the shard's records have changed.
func (s *offerSet) renew(from copyState) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	o, ok := s.byShard[from.Shard]
	if !ok || o.digest != from.Digest {
		return false
	}
	o.renewed = time.Now()
	s.byShard[from.Shard] = o
	return true
}

func (s *offerSet) remove(shard int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.byShard, shard)
}

func (s *offerSet) clear() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.byShard = nil
}

// current drops the expired offers, and returns the others in the order of their shards.
func (s *offerSet) current() []offer {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.byShard, func(_ int, o offer) bool { return time.Since(o.renewed) > offerLifetime })
	return slices.SortedFunc(maps.Values(s.byShard), func(a, b offer) int { return cmp.Compare(a.shard, b.shard) })
}
