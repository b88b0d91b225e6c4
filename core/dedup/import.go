package dedup

import (
	"cmp"
	"container/list"
	"slices"
)

// Import adds records from another engine's Store to this one's history, so that a producer can move between engines.
// The Store's bounds apply to the combined history. Import does not wait for its writes to be durable.
func (s *Store) Import(records []Record) error {
	imported, err := decodeRecords(records)
	for i := 0; i < len(imported) && err == nil; i++ {
		err = s.merge(imported[i])
	}
	s.mu.Lock()
	for _, recent := range s.users {
		sortByActivity(recent)
	}
	s.mu.Unlock()
	for range len(records) {
		s.mu.Lock()
		victims := s.chooseVictimsLocked(s.currentMinute())
		s.mu.Unlock()
		if len(victims) == 0 {
			break
		}
		s.forget(victims)
	}
	return err
}

// merge adds the sequence numbers of other to the producer with the same key.
func (s *Store) merge(other *producer) (err error) {
	s.mu.Lock()
	p := s.pinLocked(other.key)
	p.minute = max(p.minute, other.minute)
	minute := p.minute
	s.mu.Unlock()

	p.mu.Lock()
	if merged := p.accepted.union(other.accepted); !slices.Equal(merged, p.accepted) {
		if err = s.write([]Record{{p.record, merged.encode(minute)}}); err == nil {
			p.accepted = merged
		}
	}
	p.mu.Unlock()

	s.mu.Lock()
	s.unpinLocked(p)
	s.mu.Unlock()
	return err
}

// sortByActivity sorts a list of producers, least recently active first.
func sortByActivity(recent *list.List) {
	sorted := make([]*producer, 0, recent.Len())
	for e := recent.Front(); e != nil; e = e.Next() {
		sorted = append(sorted, e.Value.(*producer))
	}
	slices.SortStableFunc(sorted, func(a, b *producer) int { return cmp.Compare(a.minute, b.minute) })
	for _, p := range sorted {
		recent.MoveToBack(p.element)
	}
}
