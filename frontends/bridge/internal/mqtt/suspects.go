package mqtt

import (
	"sync"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
)

const (
	// A message is sent alone once it has been unconfirmed at the end of aloneAfter connections. After pauseAfter, it waits
	// for minPause, and then for twice as long each time.
	aloneAfter, pauseAfter = 2, 4
	minPause, maxPause     = 15 * time.Second, 16 * time.Minute
	// Every sharedEvery-th attempt has no trial, because the remote may be refusing only the trial's client ID.
	sharedEvery = 32
	maxSuspects = 1 << 16
	// A remote is holding a message if it still responds to pings this long after the message, without confirming it.
	holdingAfter = 20 * time.Second
)

// suspects finds the messages that a remote refuses by closing the connection, or by holding them back, because
// MQTT 3.1.1 has no other way. Since a network failure looks the same, such a message is not poison. It counts as
// refused for a while, so that other topics continue.
// The zero value is ready to use, and safe for concurrent use.
type suspects struct {
	mu       sync.Mutex
	inFlight map[suspectKey]time.Time // when each message was sent
	known    map[suspectKey]suspect
}

type suspectKey struct {
	id    core.MessageID
	topic string
}

type suspect struct {
	failures    int // connections that ended while the message was unconfirmed
	pausedUntil time.Time
	held        bool // the remote has held the message, instead of closing the connection
	noTrials    bool // a trial has ended without a refusal, so another one could deliver another copy
}

// failed returns the state after one more failure.
func (s suspect) failed(now time.Time) suspect {
	s.failures++
	if excess := s.failures - pauseAfter; excess >= 0 {
		s.pausedUntil = now.Add(min(minPause<<min(excess, 16), maxPause))
	}
	return s
}

// needsTrial reports whether a message is due for a retry, which must first use a separate connection.
func (s *suspects) needsTrial(key suspectKey, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	known := s.known[key]
	return known.failures >= pauseAfter && !now.Before(known.pausedUntil) &&
		!known.noTrials && known.failures%sharedEvery != 0
}

// trialEnded records the result of [conn.refusesOnTrial].
func (s *suspects) trialEnded(key suspectKey, refused bool, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	known := s.known[key]
	if refused {
		known = known.failed(now)
	} else {
		known.noTrials = true
	}
	s.known[key] = known
}

// check returns an error if a message must wait. Otherwise, it reports whether no other message may be in flight with it.
func (s *suspects) check(key suspectKey, now time.Time) (alone bool, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	known := s.known[key]
	paused := now.Before(known.pausedUntil)
	if paused && known.held {
		return false, driver.Refused("the remote does not confirm message %s; it may have no room for the topic", key.id)
	}
	if paused {
		return false, driver.Refused("the connection ended %d times when message %s was sent; "+
			"the topic may be forbidden or invalid, "+
			"or the message too large", known.failures, key.id)
	}
	return known.failures >= aloneAfter, nil
}

func (s *suspects) sent(key suspectKey, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.inFlight == nil {
		s.inFlight = map[suspectKey]time.Time{}
	}
	s.inFlight[key] = now
}

func (s *suspects) answered(key suspectKey) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.inFlight, key)
	delete(s.known, key)
}

// connectionEnded counts a failure for each message in flight. If the remote has been holding the oldest one, only that
// one is at fault, and is paused at once. lastPong is the time of the last PINGRESP, or zero if the remote cannot hold.
func (s *suspects) connectionEnded(now, lastPong time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.known == nil || len(s.known) > maxSuspects {
		s.known = map[suspectKey]suspect{}
	}
	if key, sentAt := s.oldestLocked(); !sentAt.IsZero() && lastPong.Sub(sentAt) >= holdingAfter {
		s.known[key] = suspect{failures: max(s.known[key].failures, pauseAfter-1), held: true}.failed(now)
	} else {
		for key := range s.inFlight {
			s.known[key] = s.known[key].failed(now)
		}
	}
	s.inFlight = nil
}

// oldestLocked returns the first of the messages in flight. The time is zero if there is none.
func (s *suspects) oldestLocked() (oldest suspectKey, sentAt time.Time) {
	for key, at := range s.inFlight {
		if sentAt.IsZero() || at.Before(sentAt) {
			oldest = key
			sentAt = at
		}
	}
	return oldest, sentAt
}

// wasHeld reports whether the remote has refused a message by holding it.
func (s *suspects) wasHeld(key suspectKey) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.known[key].held
}
