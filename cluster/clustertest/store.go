package clustertest

import (
	"errors"
	"hash/fnv"
	"slices"
	"sync"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/core/change"
)

// State is the contents of a Store. It holds only named metadata values, and no queues or messages.
type State struct {
	Records map[string]string
	Sum     uint64 // order-independent checksum of Records
}

func newState() State { return State{Records: map[string]string{}} }

// apply applies one Change.
func (s *State) apply(c *change.Change) {
	for i := range c.Edits {
		e := &c.Edits[i]
		key := string(e.Key)
		if old, ok := s.Records[key]; ok {
			s.Sum ^= sumOf(key, old)
			delete(s.Records, key)
		}
		if e.Kind == change.EditPutRecord {
			s.Records[key] = string(e.Value)
			s.Sum ^= sumOf(key, string(e.Value))
		}
	}
}

func sumOf(key, value string) uint64 {
	h := fnv.New64a()
	h.Write([]byte(key))
	h.Write([]byte{0})
	h.Write([]byte(value))
	return h.Sum64()
}

// Store is an in-memory cluster.Store that can lose unsynced batches in a crash.
type Store struct {
	gate    *Gate
	applied func(at change.LogPosition, sum uint64) // called after each batch

	mu      sync.Mutex
	state   State
	history []batch
	durable int // number of synced batches
}

type batch struct {
	at      change.LogPosition
	changes []*change.Change
}

var _ cluster.Store = (*Store)(nil)

// NewStore returns an empty store for the process that g controls. After each batch that the store applies, it calls
// applied with its new log position and the checksum of its data.
func NewStore(g *Gate, applied func(at change.LogPosition, sum uint64)) *Store {
	return &Store{gate: g, applied: applied, state: newState()}
}

// Crash returns the store as a restarted process would find it after a crash. Synced batches always survive. keep is
// called with the number of unsynced batches, and returns how many of them survive too.
func (s *Store) Crash(g *Gate, keep func(n int) int) *Store {
	s.mu.Lock()
	defer s.mu.Unlock()
	next := NewStore(g, s.applied)
	next.history = slices.Clone(s.history[:s.durable+keep(len(s.history)-s.durable)])
	next.durable = len(next.history)
	for _, b := range next.history {
		for _, c := range b.changes {
			next.state.apply(c)
		}
	}
	return next
}

// Apply implements cluster.Store.
func (s *Store) Apply(at change.LogPosition, changes []*change.Change) error {
	if err := s.gate.Pass(); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := len(s.history); n > 0 && at.Seq <= s.history[n-1].at.Seq {
		return errors.New("a record is applied twice")
	}
	var kept []*change.Change // copies, because the caller reuses the memory
	for _, c := range changes {
		clone := *c
		clone.Edits = slices.Clone(c.Edits)
		for i, e := range c.Edits {
			clone.Edits[i].Key = slices.Clone(e.Key)
			clone.Edits[i].Value = slices.Clone(e.Value)
		}
		s.state.apply(&clone)
		kept = append(kept, &clone)
	}
	s.history = append(s.history, batch{at, kept})
	s.applied(at, s.state.Sum)
	return nil
}

// Applied implements cluster.Store.
func (s *Store) Applied() change.LogPosition {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := len(s.history); n > 0 {
		return s.history[n-1].at
	}
	return change.LogPosition{}
}

// SyncApplied implements cluster.Store.
func (s *Store) SyncApplied() (change.LogPosition, error) {
	if err := s.gate.Pass(); err != nil {
		return change.LogPosition{}, err
	}
	at := s.Applied()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.durable = len(s.history)
	return at, nil
}

// Record implements cluster.Store.
func (s *Store) Record(name string) ([]byte, error) {
	value, ok, _ := s.Read(name)
	if !ok {
		return nil, nil
	}
	return []byte(value), nil
}

// Durable returns the position of the last synced batch.
func (s *Store) Durable() change.LogPosition {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.durable == 0 {
		return change.LogPosition{}
	}
	return s.history[s.durable-1].at
}

// Replace copies another store's state, like restoring a snapshot, and returns its position.
func (s *Store) Replace(from *Store) change.LogPosition {
	from.mu.Lock()
	history := slices.Clone(from.history)
	from.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.history = history
	s.durable = len(history)
	s.state = newState()
	for _, b := range history {
		for _, c := range b.changes {
			s.state.apply(c)
		}
	}
	if len(history) == 0 {
		return change.LogPosition{}
	}
	return history[len(history)-1].at
}

// lineage returns the store's history: its current log position and the positions at which the epoch changed.
// storage.DB reports its history in the same form. The map passed contains the hash of every log position that the
// store has ever reached.
func (s *Store) lineage() (h change.History, passed map[cluster.Hash]bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	passed = map[cluster.Hash]bool{{}: true}
	for _, b := range s.history {
		if b.at.Epoch != h.At.Epoch {
			h.Transitions = append(h.Transitions, change.Transition{From: h.At, To: b.at})
		}
		h.At = b.at
		passed[b.at.Hash] = true
	}
	return h, passed
}

// Checkpoint implements cluster.Store.
func (s *Store) Checkpoint(string) (change.LogPosition, error) {
	return change.LogPosition{}, errors.ErrUnsupported
}

// Read returns the value stored under key, whether the key exists, and the store's current log position.
func (s *Store) Read(key string) (value string, ok bool, at change.LogPosition) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := len(s.history); n > 0 {
		at = s.history[n-1].at
	}
	value, ok = s.state.Records[key]
	return value, ok, at
}
