package budget

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
)

// Subscriptions keeps the backlogs of persistent sessions and durable subscriptions from filling the store. It is safe
// for concurrent use.
//
// Together they have one share of the Space, because a thousand shares would leave nothing. Once that share is used,
// only the largest backlogs are refused more messages, so that an abandoned subscription does not stop the others.
type Subscriptions struct {
	Space Space // set by Init
	// OfflineBytes, unless it is 0, is a second share. It protects a database, whose free space Space cannot measure.
	// Beyond it, the largest backlogs are refused while their subscribers are offline.
	OfflineBytes int64

	sharedBodies func() int64
	count        atomic.Int64 // len(byName)

	mu     sync.Mutex
	byName map[string]Subscription // only those that are not empty
	usage  SpaceUsage              // the sum of byName

	ranking, offlineRanking ranking // for the share of Space, and for OfflineBytes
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

// Scarce reports whether Check may refuse a message.
func (s *Subscriptions) Scarce() bool {
	return s.Space.Scarce() || s.OfflineBytes > 0 && s.Bytes() > s.OfflineBytes
}

// Check returns an error that wraps ErrSpaceShare if the named subscription has no space for size more bytes.
func (s *Subscriptions) Check(name string, size int64, online bool) error {
	if !s.Scarce() {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	own := s.byName[name].Bytes
	wanted := own + max(size-minShare, 0) // an empty subscription can always take a small message
	held := s.usage.Bytes(s.sharedBodies())
	payer := Payer{Queue: name}

	if !online && s.OfflineBytes > 0 && held > s.OfflineBytes {
		s.rankLocked(&s.offlineRanking, held, s.OfflineBytes)
		if wanted > s.offlineRanking.cutoff {
			return fmt.Errorf("%w: subscriptions have used their share of the database, and %v is one of the largest; "+
				"storage.max_size can allow more", ErrSpaceShare, payer)
		}
	}

	charged := held
	if online {
		charged /= 2 // a subscriber that is working off a backlog must outlast the offline ones
	}
	if s.Space.Check(payer, max(own, charged)+size) == nil {
		return nil
	}
	// If all backlogs were at the cutoff, they would take half as much as is still free. The free space thus shrinks only
	// slowly as more subscriptions are abandoned.
	_, free := s.Space.Measure()
	s.rankLocked(&s.ranking, held, free/2)
	if wanted <= s.ranking.cutoff {
		return nil
	}
	if own+size <= min(s.ranking.largest/4*3, free/8) && !s.Space.NearlyFull() {
		return nil // the share was used by much larger backlogs
	}
	return fmt.Errorf("%w: subscriptions have used their share of the disk or of storage.max_size, "+
		"and %v is one of the largest", ErrSpaceShare, payer)
}

// A ranking tells the largest backlogs from the others.
type ranking struct {
	cutoff, largest int64
	held, room      int64 // the sizes for which it was computed
}

// rankLocked updates r, unless little has changed. Its cutoff is the size at which all backlogs would fit in room.
func (s *Subscriptions) rankLocked(r *ranking, held, room int64) {
	tolerance := max(room/32, minShare) // a new ranking visits every backlog
	drift := max(held-r.held, r.held-held, room-r.room, r.room-room)
	if r.cutoff > 0 && drift <= tolerance {
		return
	}
	backlogs := s.listLocked()
	*r = ranking{cutoff: max(cutoff(backlogs, room), 1), held: held, room: room}
	for _, b := range backlogs {
		r.largest = max(r.largest, b.Bytes)
	}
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
	return bytes > free/8 || s.OfflineBytes > 0 && bytes > s.OfflineBytes/8
}
