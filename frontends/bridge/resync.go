package bridge

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/internal/wait"
)

// This file compares the retained messages of both sides after a connection has been established. ADR 39 has the rules.

const (
	// quietTime is how long the remote must send no further retained message before the link checks whether it has sent all.
	quietTime    = 500 * time.Millisecond
	pollInterval = 10 * time.Millisecond
	// replayPatience and replayPace limit how long a replay lasts while live messages keep adding topics.
	replayPatience, replayPace = 30 * time.Second, time.Millisecond
	// maxReplayTopics limits how many topics a replay remembers, at replayTopicBytes each.
	maxReplayTopics, replayTopicBytes = 1 << 21, 24
	// commonQueueLimit is how many messages with QoS 1 Mosquitto queues for a client by default. It drops the rest of a replay.
	commonQueueLimit = 1000
)

// replay tracks the retained messages that the remote sends in response to a link's subscription. They look like any
// others, but each topic has one, so the first retained message of each topic counts as replayed.
type replay struct {
	account *budget.Account

	mu       sync.Mutex
	topics   map[uint64]replayState // by hash of the remote's topic; nil outside a replay
	arrived  int                    // replayed messages
	unstored int                    // of those, how many the link has yet to store
	reliable int                    // how many of them had QoS 1
	doubtful bool                   // messages may have crossed or overtaken each other, so the replay must be repeated
}

// replayState says what has happened to a topic during a replay.
type replayState uint8

const (
	replayAwaited  replayState = iota
	replayReplaced             // the bridge has sent a retained message, so the replayed one will be outdated
	replayReceived
	replayReceivedQoS0
)

// begin starts a replay, whose memory is charged to an account until it ends.
func (r *replay) begin(account *budget.Account) {
	r.end()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.account = account
	r.topics = map[uint64]replayState{}
	r.arrived = 0
	r.unstored = 0
	r.reliable = 0
	r.doubtful = false
}

// repeat makes the next retained message of each topic count as replayed again.
func (r *replay) repeat() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for key := range r.topics {
		r.topics[key] = replayAwaited
	}
}

// truncated reports whether the replay has about the size of a full queue at the remote.
func (r *replay) truncated(window int) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.reliable >= commonQueueLimit && r.reliable <= 2*commonQueueLimit+window
}

func (r *replay) end() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.topics != nil {
		r.account.Add(-replayTopicBytes * len(r.topics))
		r.topics = nil
	}
}

// note sets m.Replayed and m.Outdated. It must see the messages in the order of their arrival.
func (r *replay) note(m *driver.Incoming) {
	if !m.Retain {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	key := xxh3.HashString(m.Topic)
	state := r.topics[key]
	received := replayReceived
	if m.Unreliable {
		received = replayReceivedQoS0
	}
	if state >= replayReceived {
		if state == replayReceivedQoS0 && !m.Unreliable {
			r.doubtful = true
		}
	} else if r.setLocked(key, received) {
		r.arrived++
		r.unstored++
		if !m.Unreliable {
			r.reliable++
		}
		m.Replayed = true
		if state == replayReplaced {
			m.Outdated = true
			r.doubtful = true
		}
	}
}

// replaced reports that the bridge is sending a retained message to one of the remote's topics.
func (r *replay) replaced(topic string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if key := xxh3.HashString(topic); r.topics[key] == replayAwaited {
		r.setLocked(key, replayReplaced)
	}
}

// setLocked sets the state of a topic, and reports whether there is a replay with room for it.
func (r *replay) setLocked(key uint64, state replayState) bool {
	if _, known := r.topics[key]; !known {
		if r.topics == nil || len(r.topics) >= maxReplayTopics {
			return false
		}
		r.account.Add(replayTopicBytes)
	}
	r.topics[key] = state
	return true
}

// stored reports that the link has finished with a replayed message.
func (r *replay) stored() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.unstored = max(r.unstored-1, 0)
}

func (r *replay) progress() (topics, unstored int, doubtful bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.arrived, r.unstored, r.doubtful
}

// awaitReplay waits until the replayed messages are stored, and no more arrive.
func (s *subscriber) awaitReplay(ctx context.Context, r *replay) error {
	began := time.Now()
	last := -1
	since := began
	var ended bool
	for {
		topics, unstored, _ := r.progress()
		overdue := time.Since(began) > replayPatience+time.Duration(topics)*replayPace
		if !overdue && (topics != last || unstored > 0) {
			last = topics
			since = time.Now()
			ended = false
		}
		switch {
		case unstored == 0 && ended:
			return nil
		case time.Since(since) >= quietTime: // a slow remote or a stalled connection is quiet too
			replaying, err := s.peer.Replaying(ctx)
			if err != nil {
				return err
			}
			// Live messages can keep a window full indefinitely, so only a LeaseMQ remote can extend an overdue replay.
			since = time.Now()
			timedOut := overdue && !s.conn.recognized.Load()
			ended = !replaying || timedOut
		}
		if !wait.For(ctx.Done(), pollInterval) {
			return context.Cause(ctx)
		}
	}
}

// pull completes the replay that an incoming link's subscription has started. A topic that the replay lacks stays as it is,
// because the remote may have lost or hidden its message.
func (s *subscriber) pull(ctx context.Context, l *link) error {
	if err := s.awaitReplay(ctx, &l.replay); err != nil {
		return err
	}
	truncated := !s.conn.recognized.Load() && l.replay.truncated(l.window())
	if _, _, doubtful := l.replay.progress(); !doubtful && !truncated {
		return nil
	}
	err := s.repeatReplay(ctx, l, truncated)
	return errors.Join(err, s.awaitReplay(ctx, &l.replay))
}

// repeatReplay asks for the retained messages again. After a truncated replay, it asks for them with QoS 0, which the remote
// does not queue. That needs a second filter for the same topics, so that the link's own subscription keeps its QoS.
func (s *subscriber) repeatReplay(ctx context.Context, l *link, truncated bool) error {
	l.replay.repeat()
	prefix, hasTwin := strings.CutSuffix(l.remoteFilter(), "#")
	if truncated && !hasTwin {
		l.status.miss(errors.New("the remote may have dropped retained messages; " +
			"for Mosquitto, raise max_queued_messages"))
	}
	if !truncated || !hasTwin {
		_, err := s.peer.Subscribe(ctx, l.subscription())
		return err
	}
	twin := prefix + "+/#"
	s.changing.Lock()
	defer s.changing.Unlock()
	if err := s.expect(ctx, []string{twin}); err != nil {
		return err
	}
	if _, err := s.peer.Subscribe(ctx, driver.Subscription{Filter: twin, Retained: true}); err != nil {
		return err
	}
	return s.expect(ctx, nil) // at once, because live messages arrive twice meanwhile
}

// moves reports whether an MQTT link moves a topic under both of its names.
func (l *link) moves(topics topicPair) bool {
	remote, ok := l.remoteTopic(topics.local)
	return ok && remote == topics.remote
}
