// Package retained stores the retained message of each topic, expires it, and charges it to its publisher.
package retained

import (
	"hash/maphash"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/due"
	"github.com/leasemq/broker/core/internal/fence"
	"github.com/leasemq/broker/core/internal/lifecycle"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/settings"
)

// Prefix and a topic form the name of the node-wide record that holds the topic's retained message.
const Prefix = "retained/"

const (
	writeSlots = 1 << 12 // length of Store.wrote
	pageSize   = 256     // messages that a background scan reads at a time
)

// Config holds the engine's components that a Store uses.
type Config struct {
	Index     change.Index
	Sequencer *commit.Sequencer
	Clock     *clock.Clock
	Life      *lifecycle.State
	Discards  *discard.Counter // counts expired messages

	Quotas      *quota.Ledger
	Space       *budget.Space
	TopicMemory *budget.Counter // is charged for each topic that counts toward a quota
	ReadMemory  *budget.Pool    // is charged for the pages that Visit reads; may be nil
}

// Store writes, lists and expires retained messages. It caches none of them. It is safe for concurrent use.
type Store struct {
	index    change.Index
	seq      *commit.Sequencer
	clock    *clock.Clock
	life     *lifecycle.State
	discards *discard.Counter

	readMemory *budget.Pool
	readTurns  budget.Turns
	fence      fence.Fence // see BeginPublish
	expiry     due.Ranges  // the ranges of topics that can hold expired messages

	mu      sync.Mutex // taken after the sequencer lock
	usage   usage
	watches map[string][]*Watch // by topic
	// wrote lets Sweep detect that a message was replaced during its scan. For each hash of a topic, it holds the
	// number of the newest batch that wrote such a topic.
	wrote [writeSlots]uint64
}

// New returns a Store. It reads nothing until it is used.
func New(c Config) *Store {
	return &Store{
		index:      c.Index,
		seq:        c.Sequencer,
		clock:      c.Clock,
		life:       c.Life,
		discards:   c.Discards,
		readMemory: c.ReadMemory,
		watches:    make(map[string][]*Watch),
		usage: usage{
			space:  c.Space,
			stored: c.TopicMemory,
			ledger: c.Quotas,
			seed:   maphash.MakeSeed(),
			topics: make(map[uint64]charge),
		},
	}
}

func slotOf(topic string) uint64 { return settings.GroupHash(topic) % writeSlots }

// Publish is a publish in progress that may update a retained message. The zero value means no publish.
type Publish struct{ entered *sync.RWMutex }

// BeginPublish makes Visit wait until p ends. It does nothing if p has already begun.
//
// A publish first looks up the topic's bindings and then calls Write. A client that subscribes between those two steps
// is too late to get a copy, and would otherwise be too early to read the new retained message.
func (s *Store) BeginPublish(p *Publish) {
	if p.entered == nil {
		p.entered = s.fence.Enter()
	}
}

// End ends the publish, if it has begun.
func (p *Publish) End() {
	if p.entered != nil {
		p.entered.RUnlock()
		p.entered = nil
	}
}

// Update sets or clears the retained message of a topic.
type Update struct {
	Topic  string
	Record []byte // the encoded message, or nil to clear it
	User   string
	Exempt bool // no quota applies
	// Optional skips the update if it exceeds a limit. It is for a message such as an MQTT will, whose publisher
	// cannot handle an error.
	Optional    bool
	Conditional bool // a Watch does not count the update as a change

	// These fields are set by usage.take.
	skipped  bool
	replaced charge
}

// Admit charges the updates to their users. If one exceeds a limit, it changes nothing and returns an error that wraps
// quota.ErrQuota. Otherwise the caller must pass the same batch and slice to Write before its operation ends.
func (s *Store) Admit(batch *commit.Batch, updates []Update) error {
	if len(updates) == 0 {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.usage.take(updates); err != nil {
		return err
	}
	for _, u := range updates {
		if u.skipped {
			continue
		}
		s.wrote[slotOf(u.Topic)] = batch.Number()
		s.usage.noteWrite(u.Topic)
		if !u.Conditional {
			for _, w := range s.watches[u.Topic] {
				w.changed.Store(true)
			}
		}
	}
	return nil
}

// Write adds the updates that Admit has accepted to the batch.
func (s *Store) Write(batch *commit.Batch, updates []Update) {
	for i := range updates {
		switch u := &updates[i]; {
		case u.skipped:
		case u.Record == nil:
			dropRecords(batch, u.Topic)
		default:
			batch.Put(change.Edit{Kind: change.EditPutRecord, Key: []byte(Prefix + u.Topic), Value: u.Record})
			s.putPublisher(batch, u)
			if at := message.ExpiresAt(u.Record); at != 0 {
				s.expiry.Schedule(u.Topic, at)
			}
		}
	}
}

// Delete deletes the retained messages of one or more topics in one commit.
func (s *Store) Delete(topics []string) (*commit.Result, error) {
	batch, err := s.seq.Begin()
	if err != nil {
		return nil, err
	}
	defer s.seq.End()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, topic := range topics {
		s.wrote[slotOf(topic)] = batch.Number()
		s.removeLocked(batch, topic)
	}
	return batch.Result(), nil
}

// removeLocked deletes a retained message and refunds its charge.
func (s *Store) removeLocked(batch *commit.Batch, topic string) {
	dropRecords(batch, topic)
	s.usage.noteWrite(topic)
	s.usage.set(s.usage.key(topic), charge{})
}

func dropRecords(batch *commit.Batch, topic string) {
	batch.Put(change.Edit{Kind: change.EditDropRecord, Key: []byte(Prefix + topic)})
	batch.Put(change.Edit{Kind: change.EditDropRecord, Key: []byte(publisherPrefix + topic)})
}

// Watch detects an Update of one topic.
type Watch struct{ changed atomic.Bool }

// Changed reports whether the topic has had an unconditional Update. The result is final under the sequencer lock.
func (w *Watch) Changed() bool { return w.changed.Load() }

// Watch opens a watch on the topic, and returns it with the function that closes it.
func (s *Store) Watch(topic string) (w *Watch, stop func()) {
	w = new(Watch)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.watches[topic] = append(s.watches[topic], w)
	return w, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.watches[topic] = slices.DeleteFunc(s.watches[topic], func(other *Watch) bool { return other == w })
		if len(s.watches[topic]) == 0 {
			delete(s.watches, topic)
		}
	}
}
