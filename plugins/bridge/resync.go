package bridge

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/internal/wait"
	"github.com/leasemq/broker/plugins/bridge/internal/driver"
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
	// maxProbes and maxProbeBytes limit the topics that are asked for at a time.
	maxProbes, maxProbeBytes = 100, 16 << 10
	// A remote has lost its data if it has none of its retained messages left, and it had more than maxClearedAtOnce.
	maxClearedAtOnce = 10
	// commonQueueLimit is how many messages with QoS 1 Mosquitto queues for a client by default. It drops the rest of a replay.
	commonQueueLimit = 1000
)

// replay tracks the retained messages that the remote sends in response to a link's subscription. They look like any
// others, but each topic has one, so the first retained message of each topic counts as replayed.
type replay struct {
	account *budget.Account

	mu       sync.Mutex
	topics   map[uint64]replayState // by hash of the remote's topic; nil outside a replay
	payloads map[[2]uint64]struct{} // hashes of a replaced topic, and of a payload that the remote may replay for it
	arrived  int                    // replayed messages
	unstored int                    // of those, how many the link has yet to store
	reliable int                    // how many of them had QoS 1
	doubtful bool                   // messages may have crossed or overtaken each other, so the replay must be repeated
}

// replayState says what has happened to a topic during a replay.
type replayState uint8

const (
	replayAwaited  replayState = iota
	replayEarlier              // the topic has had a message, but the replay is being repeated
	replayReplaced             // the bridge has sent a retained message, so the replayed one will be outdated
	replayReceived
	replayReceivedQoS0
)

// begin starts a replay, whose memory is charged to an account until it ends.
func (r *replay) begin(account *budget.Account) {
	r.end()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.account, r.topics, r.payloads = account, map[uint64]replayState{}, map[[2]uint64]struct{}{}
	r.arrived, r.unstored, r.reliable, r.doubtful = 0, 0, 0, false
}

// repeat makes the next retained message of each topic count as replayed again.
func (r *replay) repeat() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for key := range r.topics {
		r.topics[key] = replayEarlier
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
		r.account.Add(-replayTopicBytes * (len(r.topics) + len(r.payloads)))
		r.topics, r.payloads = nil, nil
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
	state, received := r.topics[key], replayReceived
	if m.Unreliable {
		received = replayReceivedQoS0
	}
	if state >= replayReceived {
		r.doubtful = r.doubtful || state == replayReceivedQoS0 && !m.Unreliable
	} else if r.setLocked(key, received) {
		r.arrived++
		r.unstored++
		if !m.Unreliable {
			r.reliable++
		}
		m.Replayed = true
		if state == replayReplaced {
			m.Outdated, r.doubtful = true, true
		}
	}
}

// replaced reports that the bridge is sending a retained message to one of the remote's topics. The payloads are the hashes
// of those that the remote is known to have had.
func (r *replay) replaced(topic string, payloads ...uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	key := xxh3.HashString(topic)
	if r.topics[key] > replayReplaced || !r.setLocked(key, replayReplaced) {
		return
	}
	for _, payload := range payloads {
		if _, ok := r.payloads[[2]uint64{key, payload}]; !ok && len(r.payloads) < maxReplayTopics {
			r.payloads[[2]uint64{key, payload}] = struct{}{}
			r.account.Add(replayTopicBytes)
		}
	}
}

// expected reports whether a payload was passed to replaced.
func (r *replay) expected(topic string, payload uint64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, ok := r.payloads[[2]uint64{xxh3.HashString(topic), payload}]
	return ok
}

// awaits reports whether a replay is in progress that has yet to bring the topic's message.
func (r *replay) awaits(topic string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.topics != nil && r.topics[xxh3.HashString(topic)] < replayReplaced
}

// setLocked sets the state of a topic, and reports whether there is a replay with room for it.
func (r *replay) setLocked(key uint64, state replayState) bool {
	if r.topics[key] == replayAwaited {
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

// missing reports whether neither side has sent a retained message for a topic.
func (r *replay) missing(topic string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.topics[xxh3.HashString(topic)] == replayAwaited && len(r.topics) < maxReplayTopics
}

func (r *replay) progress() (topics, unstored int, doubtful bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.arrived, r.unstored, r.doubtful
}

// awaitReplay waits until the replayed messages are stored, and either complete returns true or no more arrive.
func (s *subscriber) awaitReplay(ctx context.Context, r *replay, complete func() bool) error {
	began := time.Now()
	for last, since, ended := -1, began, false; ; {
		topics, unstored, _ := r.progress()
		overdue := time.Since(began) > replayPatience+time.Duration(topics)*replayPace
		if !overdue && (topics != last || unstored > 0) {
			last, since, ended = topics, time.Now(), false
		}
		switch {
		case unstored == 0 && (complete() || ended):
			return nil
		case time.Since(since) >= quietTime: // a slow remote or a stalled connection is quiet too
			replaying, err := s.peer.Replaying(ctx)
			if err != nil {
				return err
			}
			// Live messages can keep a window full indefinitely, so only a LeaseMQ remote can extend an overdue replay.
			since, ended = time.Now(), !replaying || overdue && !s.conn.recognized.Load()
		}
		if !wait.For(ctx.Done(), pollInterval) {
			return context.Cause(ctx)
		}
	}
}

// pull completes the replay that an incoming link's subscription has started, and then clears the local retained messages
// that were cleared at the remote.
func (s *subscriber) pull(ctx context.Context, l *link) error {
	never := func() bool { return false }
	if err := s.awaitReplay(ctx, &l.replay, never); err != nil {
		return err
	}
	truncated := !s.conn.recognized.Load() && l.replay.truncated(l.window())
	if _, _, doubtful := l.replay.progress(); doubtful || truncated {
		err := s.repeatReplay(ctx, l, truncated)
		if err = errors.Join(err, s.awaitReplay(ctx, &l.replay, never)); err != nil {
			return err
		}
	}
	present, missing := 0, 0
	err := s.eachAgreed(ctx, l, func(page []*agreement) error {
		for _, agreed := range page {
			if !l.replay.missing(agreed.topics.remote) {
				present++
			} else if !agreed.Unseen && !agreed.expired(s.broker.Now()) {
				missing++
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	if present == 0 && missing > maxClearedAtOnce {
		l.status.miss(fmt.Errorf("the remote no longer has, or no longer lets the bridge read, any of its %d retained messages", missing))
		s.changing.Lock()
		defer s.changing.Unlock()
		return s.update(ctx, func(r *sessionRecord) { r.Epoch++ })
	}
	var suspects []*agreement
	size := 0
	err = s.eachAgreed(ctx, l, func(page []*agreement) error {
		for _, agreed := range page {
			if !l.replay.missing(agreed.topics.remote) {
				continue
			}
			suspects, size = append(suspects, agreed), size+len(agreed.topics.remote)
			if len(suspects) == maxProbes || size >= maxProbeBytes {
				if err := s.clearAbsent(ctx, l, suspects); err != nil {
					return err
				}
				suspects, size = nil, 0
			}
		}
		return nil
	})
	if err != nil || suspects == nil {
		return err
	}
	return s.clearAbsent(ctx, l, suspects)
}

// repeatReplay asks for the retained messages again. After a truncated replay, it asks for them with QoS 0, which the remote
// does not queue. That needs a second filter for the same topics, so that the link's own subscription keeps its QoS.
func (s *subscriber) repeatReplay(ctx context.Context, l *link, truncated bool) error {
	l.replay.repeat()
	prefix, hasTwin := strings.CutSuffix(l.remoteFilter(), "#")
	if truncated && !hasTwin {
		l.status.miss(errors.New("the remote may have dropped retained messages; for Mosquitto, raise max_queued_messages"))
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

// eachAgreed visits the agreements about a link's topics whose messages the remote had in the current session.
func (s *subscriber) eachAgreed(ctx context.Context, l *link, visit func([]*agreement) error) error {
	return s.agreements.pages(ctx, func(page []*agreement) error {
		epoch := s.stored().Epoch
		return visit(slices.DeleteFunc(page, func(a *agreement) bool { return a.Epoch != epoch || a.Refused && !a.hasAside() || !l.moves(a.topics) }))
	})
}

// clearAbsent clears the local messages of the topics that the remote turns out not to have. It asks for each topic by name,
// because a remote can leave messages out of a replay: those that overflow its queue, and the bridge's own.
func (s *subscriber) clearAbsent(ctx context.Context, l *link, suspects []*agreement) (err error) {
	if strings.ContainsAny(l.Topic, "+#") {
		suspects, err = s.probe(ctx, l, suspects)
	} else if s.forwarder(suspects[0].topics, nil) != nil && !suspects[0].hasAside() {
		return nil // asking for the bridge's own message would change the link's subscription
	}
	for _, agreed := range suspects {
		if err == nil && l.replay.missing(agreed.topics.remote) {
			err = s.clear(ctx, l, agreed)
		}
	}
	return err
}

// probe subscribes to topics until the remote has sent their retained messages. It returns those that it was allowed to.
func (s *subscriber) probe(ctx context.Context, l *link, suspects []*agreement) (asked []*agreement, _ error) {
	var topics []string
	var subscriptions []driver.Subscription
	for _, agreed := range suspects {
		topics = append(topics, agreed.topics.remote)
		subscriptions = append(subscriptions, driver.Subscription{Filter: agreed.topics.remote, QoS: l.maxQoS(), Retained: true, Own: true})
	}
	s.changing.Lock()
	defer s.changing.Unlock()
	if err := s.expect(ctx, topics); err != nil {
		return nil, err
	}
	refusals, err := s.peer.Subscribe(ctx, subscriptions...)
	if err != nil {
		return nil, err
	}
	for i, agreed := range suspects {
		if refusals[i] == nil {
			asked = append(asked, agreed)
		}
	}
	if err := s.awaitReplay(ctx, &l.replay, func() bool { return !slices.ContainsFunc(topics, l.replay.missing) }); err != nil {
		return nil, err
	}
	return asked, s.expect(ctx, nil)
}

// clear ends the agreement about a topic that the remote does not have. It also clears the local message, unless that is
// newer or unseen. An outgoing link then sends it.
func (s *subscriber) clear(ctx context.Context, l *link, agreed *agreement) error {
	m := core.Message{Origin: core.OriginMQTT, Attributes: []core.Attribute{retainAttribute()}}
	if err := m.SetPath(l.hop); err != nil {
		return err
	}
	p := core.TopicPublish{Topic: agreed.topics.local, Messages: []core.Message{m}, Retain: true, SkipFull: true}
	stop, err := s.client.WatchRetained(&p)
	if err != nil {
		return err
	}
	defer stop()
	a := &s.agreements
	a.writing.Lock()
	defer a.writing.Unlock()
	if err := a.flushLocked(ctx); err != nil {
		return err
	}
	state, err := a.readOne(ctx, agreed.topics)
	if err != nil || !agreed.equal(state.agreed) {
		return err
	}
	tx := s.client.Begin()
	err = a.put(tx, agreed.topics, nil)
	if err == nil && state.local != nil && state.local.id == agreed.ID && !agreed.Unseen {
		err = tx.PublishTopic(p)
	}
	if err == nil {
		_, err = tx.Commit(ctx)
	}
	if errors.Is(err, core.ErrSuperseded) || permanent(err) {
		return nil // the topic has a newer message, or a plugin does not let this one be cleared
	}
	return err
}

// moves reports whether an MQTT link moves a topic under both of its names.
func (l *link) moves(topics topicPair) bool {
	remote, ok := l.remoteTopic(topics.local)
	return ok && remote == topics.remote
}
