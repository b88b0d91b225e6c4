// Package dedup makes sure that a message is stored once, even if its producer sends it again after reconnecting.
//
// For each user and producer, a [Store] keeps the set of committed sequence numbers in one small record. The record is
// written in the same transaction as the messages, so it survives a restart or failover exactly when they do.
//
// The history is bounded. A message that has been forgotten is stored again, so the bounds can cause a duplicate but
// never a loss. A Store forgets:
//   - a producer that has sent nothing for 24 hours
//   - the least recently active producers of the user who has the most, once there are more than 65,536 in total
//   - a producer's lowest sequence numbers, once its committed numbers form more than 128 separate ranges
package dedup

import (
	"cmp"
	"container/list"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/core/change"
)

// Retention is how long a Store remembers a producer that sends nothing.
const Retention = 24 * time.Hour

// RecordPrefix starts the name of every record of a Store. It mentions OpenWire because existing stores use this name.
const RecordPrefix = "openwire/p/"

const (
	maxProducers = 1 << 16
	keepMinutes  = int64(Retention / time.Minute)
	// sweepMinutes is the time between searches for expired producers. It also precedes the first search, so that
	// clients can replay their messages after an outage of any length.
	sweepMinutes = 10
	pruneBatch   = 256 // maximum number of producers that one commit forgets
)

// Record is the stored history of one producer. When a Store writes a Record, a nil Value deletes it.
type Record struct {
	Name  string
	Value []byte
}

// Key identifies a producer. It is a hash of the user name followed by a 96-bit hash of the user name and the
// producer's ID.
type Key [16]byte

// ScopedPrefix starts a message's deduplication ID if the rest of that ID is a Key in hexadecimal. SQS does not allow
// spaces in IDs, so its clients cannot send such an ID.
const ScopedPrefix = "user "

// userKey is a hash of a user name. Users with the same hash count as one user when the Store evicts producers.
type userKey [4]byte

// MakeKey returns the key of one of a user's producers.
func MakeKey(user, producer string) (k Key) {
	var buf [160]byte
	u := sha256.Sum256(append(buf[:0], user...))
	p := sha256.Sum256(append(append(buf[:0], u[:]...), producer...))
	copy(k[copy(k[:], u[:len(userKey{})]):], p[:])
	return k
}

func (k Key) user() userKey { return userKey(k[:]) }

// producer is the state of one producer.
type producer struct {
	key    Key
	record string // name of the stored record

	// Guarded by Store.mu.
	element *list.Element // position in Store.users
	minute  int64         // time of the latest send, in minutes since the Unix epoch
	pins    int           // goroutines that hold mu or are waiting for it

	// mu is held until the engine has accepted or refused a write of the record. The engine commits in that order, so
	// an older record never overwrites a newer one.
	mu sync.Mutex
	// accepted holds the messages that the engine has accepted. They may not be durable yet.
	accepted window
	staged   window // the value that accepted gets if the engine accepts the current transaction
}

// Store remembers the committed messages of one engine. It is safe for concurrent use, and needs no closing.
type Store struct {
	now   func() int64 // the broker's time, in Unix milliseconds
	write func([]Record) error
	limit int // maximum number of producers

	mu        sync.Mutex
	producers map[Key]*producer
	users     map[userKey]*list.List // each user's producers, least recently active first
	sweepAt   int64                  // when to look for expired producers, in minutes since the Unix epoch
	pruning   bool
}

// Open returns a Store with the given stored records. Open exactly one Store for each engine.
//
// The Store calls write to change records outside a producer's transaction. The function must add the changes to the
// engine's commit order, and need not wait for the commit.
func Open(records []Record, now func() int64, write func([]Record) error) (*Store, error) {
	s := &Store{
		write: write, limit: maxProducers, now: now,
		producers: make(map[Key]*producer), users: make(map[userKey]*list.List),
	}
	s.sweepAt = s.currentMinute() + sweepMinutes
	loaded, err := decodeRecords(records)
	if err != nil {
		return nil, err
	}
	for _, p := range loaded {
		p.minute = min(p.minute, s.currentMinute()) // the clock may have been reset
		s.insertLocked(p)
	}
	return s, nil
}

// decodeRecords returns the producers that the records describe, least recently active first.
func decodeRecords(records []Record) ([]*producer, error) {
	producers := make([]*producer, len(records))
	for i, r := range records {
		text, named := strings.CutPrefix(r.Name, RecordPrefix)
		k, err := base64.RawURLEncoding.DecodeString(text)
		w, minute, ok := decode(r.Value)
		if !named || err != nil || len(k) != len(Key{}) || !ok {
			return nil, fmt.Errorf("record %q: %w", r.Name, change.ErrCorrupt)
		}
		producers[i] = &producer{key: Key(k), record: r.Name, minute: minute, accepted: w}
	}
	slices.SortFunc(producers, func(a, b *producer) int { return cmp.Compare(a.minute, b.minute) })
	return producers, nil
}

func (s *Store) currentMinute() int64 { return s.now() / time.Minute.Milliseconds() }

// Commit decides whether a producer's message is a duplicate, and passes the decision to the commit function.
//
// That function must add the record to the engine's commit order, atomically with the message unless the message is a
// duplicate. A duplicate needs the write too, because the original may still be in flight: the later commit cannot
// succeed if the original's commit fails.
//
// If the function returns an error, Commit returns it and does not remember the sequence number.
func (s *Store) Commit(k Key, seq int64, commit func(r Record, duplicate bool) error) error {
	minute := s.currentMinute()
	s.mu.Lock()
	p := s.pinLocked(k)
	s.users[k.user()].MoveToBack(p.element)
	p.minute = minute
	s.mu.Unlock()

	p.mu.Lock()
	_, duplicate := p.accepted.find(uint64(seq))
	p.staged = append(p.staged[:0], p.accepted...).add(uint64(seq))
	err := commit(Record{p.record, p.staged.encode(minute)}, duplicate)
	if err == nil {
		p.accepted, p.staged = p.staged, p.accepted
	}
	p.mu.Unlock()

	s.mu.Lock()
	s.unpinLocked(p)
	victims := s.chooseVictimsLocked(minute)
	s.mu.Unlock()
	s.forget(victims)
	return err
}

// pinLocked returns the producer with the given key, creating it if necessary. A pinned producer stays in the Store.
func (s *Store) pinLocked(k Key) *producer {
	p := s.producers[k]
	if p == nil {
		p = &producer{key: k}
		p.record = RecordPrefix + base64.RawURLEncoding.EncodeToString(p.key[:])
		s.insertLocked(p)
	}
	p.pins++
	return p
}

func (s *Store) insertLocked(p *producer) {
	recent := s.users[p.key.user()]
	if recent == nil {
		recent = list.New()
		s.users[p.key.user()] = recent
	}
	s.producers[p.key] = p
	p.element = recent.PushBack(p)
}

// unpinLocked undoes pinLocked, and removes the producers that have no stored record.
func (s *Store) unpinLocked(pinned ...*producer) {
	for _, p := range pinned {
		p.pins--
		if p.pins > 0 || len(p.accepted) > 0 {
			continue
		}
		delete(s.producers, p.key)
		recent := s.users[p.key.user()]
		recent.Remove(p.element)
		if recent.Len() == 0 {
			delete(s.users, p.key.user())
		}
	}
}

// chooseVictimsLocked returns producers to forget, pinned and locked. The caller must pass them to forget.
func (s *Store) chooseVictimsLocked(minute int64) (victims []*producer) {
	// take adds the unpinned producers that were last used before the given minute, until there are limit victims.
	take := func(recent *list.List, limit int, before int64) {
		for e := recent.Front(); e != nil && len(victims) < limit; e = e.Next() {
			p := e.Value.(*producer)
			if p.minute >= before {
				break
			}
			if p.pins == 0 {
				p.pins++
				p.mu.Lock() // cannot block, because the producer was not pinned
				victims = append(victims, p)
			}
		}
	}

	switch {
	case s.pruning:
		return nil
	case len(s.producers) > s.limit:
		// Take from the user with the most producers, so that one user cannot erase the history of all the others.
		var largest *list.List
		for _, recent := range s.users {
			if largest == nil || recent.Len() > largest.Len() {
				largest = recent
			}
		}
		take(largest, min(pruneBatch, (largest.Len()+1)/2), math.MaxInt64)
	case minute >= s.sweepAt:
		for _, recent := range s.users {
			take(recent, pruneBatch, minute-keepMinutes)
		}
		if len(victims) < pruneBatch {
			s.sweepAt = minute + sweepMinutes
		}
	}
	s.pruning = len(victims) > 0
	return victims
}

// forget deletes the records of the producers that chooseVictimsLocked returned. It does not wait for the commit.
func (s *Store) forget(victims []*producer) {
	if len(victims) == 0 {
		return
	}
	drops := make([]Record, len(victims))
	for i, p := range victims {
		drops[i].Name = p.record
	}
	err := s.write(drops)
	for _, p := range victims {
		if err == nil { // after an error, a later Commit chooses the same producers again
			p.accepted = nil
		}
		p.mu.Unlock()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unpinLocked(victims...)
	s.pruning = false
}
