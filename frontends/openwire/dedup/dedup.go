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
	"bytes"
	"cmp"
	"container/list"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/broker/core"
)

const (
	recordPrefix = "openwire/p/"
	maxProducers = 1 << 16
	keepMinutes  = 24 * 60
	// sweepMinutes is the time between searches for expired producers. It also precedes the first search, so that
	// clients can replay their messages after an outage of any length.
	sweepMinutes = 10
	pruneBatch   = 256 // maximum number of producers that one commit forgets
)

// ErrPartialReplay means that a transaction contains both new messages and messages that were committed earlier.
var ErrPartialReplay = errors.New("some of the transaction's messages were already committed")

// ID identifies a message among those of one user.
type ID struct {
	Producer string // must stay the same when the client reconnects
	Seq      int64  // the producer's sequence number for the message
}

// key identifies a producer. It is a userKey followed by a 96-bit hash of the user name and the producer's ID.
type key [16]byte

// userKey is a hash of a user name. Users with the same hash only share their part of maxProducers.
type userKey [4]byte

func makeKey(user, producer string) (k key) {
	var buf [160]byte
	u := sha256.Sum256(append(buf[:0], user...))
	p := sha256.Sum256(append(append(buf[:0], u[:]...), producer...))
	copy(k[copy(k[:], u[:len(userKey{})]):], p[:])
	return k
}

func (k key) user() userKey { return userKey(k[:]) }

// producer is the state of one producer.
type producer struct {
	key    key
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
	client *core.Client
	limit  int // maximum number of producers

	mu        sync.Mutex
	producers map[key]*producer
	users     map[userKey]*list.List // each user's producers, least recently active first
	sweepAt   int64                  // when to look for expired producers, in minutes since the Unix epoch
	pruning   bool
}

// Open loads the stored history through the given client, which needs no permissions. Open exactly one Store for each
// engine, and share it between all connections.
func Open(ctx context.Context, client *core.Client) (*Store, error) {
	s := &Store{
		client: client, limit: maxProducers, sweepAt: currentMinute() + sweepMinutes,
		producers: make(map[key]*producer), users: make(map[userKey]*list.List),
	}
	var loaded []*producer
	var corrupt error
	err := client.Records(ctx, recordPrefix, "", func(name string, value []byte) bool {
		k, err := base64.RawURLEncoding.DecodeString(name[len(recordPrefix):])
		w, minute, ok := decode(value)
		if err != nil || len(k) != len(key{}) || !ok {
			corrupt = fmt.Errorf("record %q: %w", name, core.ErrCorrupt)
			return false
		}
		loaded = append(loaded, &producer{key: key(k), record: name, minute: minute, accepted: w})
		return true
	})
	if err = cmp.Or(err, corrupt); err != nil {
		return nil, fmt.Errorf("load producer history: %w", err)
	}
	slices.SortFunc(loaded, func(a, b *producer) int { return cmp.Compare(a.minute, b.minute) })
	for _, p := range loaded {
		s.insertLocked(p)
	}
	return s, nil
}

func currentMinute() int64 { return time.Now().Unix() / 60 }

// Commit replaces [core.Tx.CommitAsync] for a transaction that publishes the messages with the given IDs. It always
// ends the transaction. With no IDs, Commit only commits.
//
// If Commit returns nil, done runs exactly once, when the messages are durable or the node has failed. Callbacks run in
// commit order and must not block. If all the messages were committed earlier, the whole transaction is discarded, and
// done runs with duplicate set once the originals are durable.
//
// If Commit returns an error, nothing was applied and the IDs are not remembered, so the caller may try again with a
// new transaction.
func (s *Store) Commit(tx *core.Tx, user string, ids []ID, done func(duplicate bool, err error)) error {
	if len(ids) == 0 {
		return tx.CommitAsync(func(_ []core.Published, err error) { done(false, err) })
	}
	minute := currentMinute()
	var ownerBuf, lockedBuf [1]*producer
	owners := s.pin(ownerBuf[:0], user, ids, minute)
	// Lock in key order, because concurrent transactions may share several producers.
	locked := append(lockedBuf[:0], owners...)
	slices.SortFunc(locked, func(a, b *producer) int { return bytes.Compare(a.key[:], b.key[:]) })
	locked = slices.Compact(locked)
	for _, p := range locked {
		p.mu.Lock()
	}
	err := s.commitLocked(tx, ids, owners, locked, minute, done)
	for _, p := range locked {
		p.mu.Unlock()
	}
	s.mu.Lock()
	s.unpinLocked(owners)
	victims := s.chooseVictimsLocked(minute)
	s.mu.Unlock()
	s.forget(victims)
	return err
}

// commitLocked implements Commit. The producer of ids[i] is owners[i], and locked lists each of those producers once.
func (s *Store) commitLocked(tx *core.Tx, ids []ID, owners, locked []*producer, minute int64, done func(bool, error)) error {
	for _, p := range locked {
		p.staged = append(p.staged[:0], p.accepted...)
	}
	known := 0
	for i, p := range owners {
		if _, found := p.accepted.find(uint64(ids[i].Seq)); found {
			known++
		}
		p.staged = p.staged.add(uint64(ids[i].Seq))
	}
	duplicate := known > 0
	if duplicate {
		tx.Rollback()
		if known < len(ids) {
			return ErrPartialReplay
		}
		// The originals may still be in flight. Write the records again: that commit follows the originals' commit, and
		// cannot succeed if the originals' commit fails.
		tx = s.client.Begin()
	}
	for _, p := range locked {
		if err := tx.PutRecord(p.record, p.staged.encode(minute)); err != nil {
			tx.Rollback()
			return err
		}
	}
	if err := tx.CommitAsync(func(_ []core.Published, err error) { done(duplicate, err) }); err != nil {
		return err
	}
	for _, p := range locked {
		p.accepted, p.staged = p.staged, p.accepted
	}
	return nil
}

// pin appends the producer of each ID to owners, creating producers as needed. A pinned producer stays in the Store.
func (s *Store) pin(owners []*producer, user string, ids []ID, minute int64) []*producer {
	var buf [1]key
	keys := buf[:0]
	for _, id := range ids {
		keys = append(keys, makeKey(user, id.Producer))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, k := range keys {
		p := s.producers[k]
		if p == nil {
			p = &producer{key: k}
			p.record = recordPrefix + base64.RawURLEncoding.EncodeToString(p.key[:])
			s.insertLocked(p)
		}
		s.users[k.user()].MoveToBack(p.element)
		p.minute = minute
		p.pins++
		owners = append(owners, p)
	}
	return owners
}

func (s *Store) insertLocked(p *producer) {
	recent := s.users[p.key.user()]
	if recent == nil {
		recent = list.New()
		s.users[p.key.user()] = recent
	}
	s.producers[p.key], p.element = p, recent.PushBack(p)
}

// unpinLocked undoes pin, and removes the producers that have no stored record.
func (s *Store) unpinLocked(pinned []*producer) {
	for _, p := range pinned {
		if p.pins--; p.pins > 0 || len(p.accepted) > 0 {
			continue
		}
		delete(s.producers, p.key)
		recent := s.users[p.key.user()]
		if recent.Remove(p.element); recent.Len() == 0 {
			delete(s.users, p.key.user())
		}
	}
}

// chooseVictimsLocked returns producers to forget, pinned and locked. The caller must pass them to forget.
func (s *Store) chooseVictimsLocked(minute int64) (victims []*producer) {
	take := func(recent *list.List, n int, before int64) {
		for e := recent.Front(); e != nil && len(victims) < n && e.Value.(*producer).minute < before; e = e.Next() {
			if p := e.Value.(*producer); p.pins == 0 {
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
	tx := s.client.Begin()
	var err error
	for _, p := range victims {
		err = cmp.Or(err, tx.DropRecord(p.record))
	}
	err = cmp.Or(err, tx.CommitAsync(func([]core.Published, error) {}))
	for _, p := range victims {
		if err == nil { // after an error, a later Commit chooses the same producers again
			p.accepted = nil
		}
		p.mu.Unlock()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unpinLocked(victims)
	s.pruning = false
}
