// Package tap lets an operator watch the messages that are published to topics.
//
// A tap is not a subscription. It has no queue and no binding, so a publish has the same result with or without it: it
// does not count as routed, and no limit on copies applies. A tap that falls behind misses messages and counts them.
package tap

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/internal/wait"
)

const (
	maxBufferBytes = 4 << 20 // a tap misses messages while its buffer holds at least this much
	recordOverhead = 64      // memory of a buffered message in addition to its record
)

// Set holds the open taps of an engine. Set its exported fields before the first call to Open.
type Set struct {
	// Draining is closed when the engine begins to stop.
	Draining <-chan struct{}
	// AwaitDurable waits until the publishes that have been offered so far are durable.
	AwaitDurable func(context.Context) error

	mu   sync.Mutex             // serializes changes to taps
	taps atomic.Pointer[[]*Tap] // nil if there are none
}

// Active reports whether any tap is open.
func (s *Set) Active() bool { return s.taps.Load() != nil }

// Open returns a tap for a valid topic filter. Its buffer is charged to the account, which may be nil. The caller must
// limit the number of taps, and close each one.
func (s *Set) Open(filter string, account *budget.Account) *Tap {
	t := &Tap{set: s, filter: filter, account: account, ready: make(chan struct{}, 1)}
	s.edit(func(taps []*Tap) []*Tap { return append(taps, t) })
	return t
}

func (s *Set) edit(change func([]*Tap) []*Tap) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var taps []*Tap
	if old := s.taps.Load(); old != nil {
		taps = slices.Clone(*old)
	}
	if taps = change(taps); len(taps) == 0 {
		s.taps.Store(nil)
	} else {
		s.taps.Store(&taps)
	}
}

// Message is a message that a topic has accepted.
type Message struct {
	Topic    string
	Record   []byte // the encoded message, which must not change
	Routing  Routing
	Reserved bool // a plugin has reserved the topic, so a filter that starts with a wildcard does not match it
}

// Watches reports whether the filter of an open tap matches a topic. See Message.Reserved for the second argument.
func (s *Set) Watches(topic string, reserved bool) bool {
	taps := s.taps.Load()
	return taps != nil && slices.ContainsFunc(*taps, func(t *Tap) bool { return t.matches(topic, reserved) })
}

// Offer gives m to the taps whose filters match its topic. It never waits for their readers.
func (s *Set) Offer(m Message) {
	if taps := s.taps.Load(); taps != nil {
		for _, t := range *taps {
			if t.matches(m.Topic, m.Reserved) {
				t.add(&m)
			}
		}
	}
}

// Tap buffers the messages of one topic filter for one reader.
type Tap struct {
	set     *Set
	filter  string
	account *budget.Account
	ready   chan struct{}

	mu       sync.Mutex // only the account's locks are taken while mu is held
	messages []Message
	bytes    int // memory of messages
	taken    int // memory of the latest result of Take, which the reader may still hold
	missed   int64
	closed   bool
}

func (t *Tap) matches(topic string, reserved bool) bool {
	if wild := t.filter[0] == '#' || t.filter[0] == '+'; wild && reserved {
		return false
	}
	return match.Matches(t.filter, topic)
}

func (t *Tap) add(m *Message) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.closed:
	case t.missed > 0 || t.bytes >= maxBufferBytes || t.account.OverShare():
		t.missed++ // after the first, all are missed until the next Take, so that the gap has one position
	default:
		size := len(m.Record) + recordOverhead + m.Routing.memoryBytes()
		t.messages = append(t.messages, *m)
		t.bytes += size
		t.account.Add(size)
	}
	wait.Signal(t.ready)
}

// Ready returns a channel that receives a value when Take may have something new.
func (t *Tap) Ready() <-chan struct{} { return t.ready }

// Draining returns a channel that is closed when the engine begins to stop. The reader must then close the tap.
func (t *Tap) Draining() <-chan struct{} { return t.set.Draining }

// Take empties the buffer. It returns the messages once they are durable, and the number of messages that were
// missed after them.
func (t *Tap) Take(ctx context.Context) (messages []Message, missed int64, err error) {
	t.mu.Lock()
	messages = t.messages
	missed = t.missed
	t.account.Add(-t.taken)
	t.taken = t.bytes
	t.messages = nil
	t.missed = 0
	t.bytes = 0
	t.mu.Unlock()
	if err := t.set.AwaitDurable(ctx); err != nil {
		return nil, 0, err
	}
	return messages, missed, nil
}

// Close removes the tap and frees its buffer.
func (t *Tap) Close() {
	t.set.edit(func(taps []*Tap) []*Tap { return slices.DeleteFunc(taps, func(o *Tap) bool { return o == t }) })
	t.mu.Lock()
	defer t.mu.Unlock()
	t.account.Add(-t.bytes - t.taken)
	t.messages = nil
	t.bytes = 0
	t.taken = 0
	t.closed = true
}
