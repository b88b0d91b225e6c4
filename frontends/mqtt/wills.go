package mqtt

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/singleflight"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/frontends/mqtt/state"
)

const (
	// maxConcurrentWills limits how many wills of one topic are published at once. They can share a commit.
	maxConcurrentWills = 128
	// claimPollInterval is the pause between attempts to lock a client ID that a timer has locked.
	claimPollInterval = time.Millisecond
)

// recoveredWills keeps the wills of connections that ended before this term from replacing newer state. A term is the
// time for which one node is the primary.
//
// Such a will waits for its client to reconnect, but the client may do so with another ID. Three rules cover that:
//   - The will is published ahead of a new session's first message to its topic; see beforePublish. Dropping it instead
//     would hide the devices that are really gone, if several share the topic.
//   - A clean session's will is also published ahead of the first message of a new session with the same will topic. A
//     Sparkplug node, for example, announces its birth and its death on different topics.
//   - The will is dropped if its topic nevertheless has a newer retained message; see superseded.
type recoveredWills struct {
	store *sessionStore
	// termEnds maps the start of an earlier term to the start of the next. It is constant once clients are served.
	termEnds map[int64]int64
	finished atomic.Bool // the stored sessions have been read, and none of their wills is left
	flushes  singleflight.Group

	mu        sync.Mutex
	sessions  map[string]map[string]bool // session keys by willKey
	willKeys  map[string]string          // willKey by session key
	published map[core.MessageID]bool    // recovered wills that were retained, which are not newer state
	loaded    bool
}

func newRecoveredWills(s *sessionStore) *recoveredWills {
	return &recoveredWills{
		store:     s,
		sessions:  map[string]map[string]bool{},
		willKeys:  map[string]string{},
		published: map[core.MessageID]bool{},
	}
}

// willDelayed reports whether the session's will has a delay. The end of a session also ends the delay.
func willDelayed(rec *state.Session) bool { return rec.Will.Delay > 0 && rec.Expiry > 0 }

// willKey returns the key under which a publisher finds a recovered will. Any publisher finds a will without a delay by
// its topic. A delayed will must not be published early, so only a client of the same user with the same will finds it.
func willKey(rec *state.Session) string {
	if willDelayed(rec) {
		return successorKey(rec)
	}
	if rec.Expiry == 0 {
		return cleanSessionKey(rec.Will.Topic)
	}
	return topicKey(rec.Will.Topic)
}

// cleanSessionKey sets apart the wills that no reconnect can cancel.
func cleanSessionKey(topic string) string { return topicKey(topic + "\x00") }

func successorKey(rec *state.Session) string {
	return topicKey(rec.Will.Topic + "\x00" + rec.Principal + "\x00" + string(rec.Will.Payload))
}

// topicKey bounds the memory of a key, for which no connection is charged.
func topicKey(topic string) string {
	if len(topic) <= maxCachedTopicBytes {
		return topic
	}
	sum := sha256.Sum256([]byte(topic))
	return string(sum[:])
}

// covers reports whether an offline session has a will from before this term.
func (w *recoveredWills) covers(rec *state.Session) bool {
	return rec != nil && rec.Will != nil && w.store.offlineSince(rec) <= w.store.startedAt
}

// lostAt returns the time by which an offline session's connection had ended, however many restarts ago that was.
func (w *recoveredWills) lostAt(rec *state.Session) int64 {
	if end, ok := w.termEnds[rec.WillAt]; ok && rec.Connected {
		return min(end, w.store.startedAt)
	}
	return w.store.offlineSince(rec)
}

func (w *recoveredWills) loadTermEnds(ctx context.Context) error {
	b, err := w.store.client.Record(ctx, state.TermEnds)
	if err != nil || b == nil {
		return err
	}
	return json.Unmarshal(b, &w.termEnds)
}

// saveTermEnds stores the ends of the terms that still have wills. One record spares a failover a write per session.
func (w *recoveredWills) saveTermEnds(ctx context.Context, ends map[int64]int64) error {
	b, err := json.Marshal(ends)
	if err != nil || maps.Equal(ends, w.termEnds) {
		return err
	}
	return transact(ctx, w.store.client, func(tx *core.Tx) error { return tx.PutRecord(state.TermEnds, b) })
}

// add registers a stored session's will. Call finishLoading after the last one.
func (w *recoveredWills) add(rec *state.Session) {
	will := willKey(rec)
	session := rec.Key()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.sessions[will] == nil {
		w.sessions[will] = map[string]bool{}
	}
	w.sessions[will][session] = true
	w.willKeys[session] = will
}

func (w *recoveredWills) finishLoading() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.loaded = true
	w.checkFinishedLocked()
}

// remove forgets a session's will, if it is registered.
func (w *recoveredWills) remove(session string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	will := w.willKeys[session]
	delete(w.willKeys, session)
	delete(w.sessions[will], session)
	if len(w.sessions[will]) == 0 {
		delete(w.sessions, will)
	}
	w.checkFinishedLocked()
}

func (w *recoveredWills) checkFinishedLocked() {
	if w.loaded && len(w.willKeys) == 0 {
		w.sessions = nil
		w.willKeys = nil
		w.published = nil
		w.finished.Store(true)
	}
}

// beforePublish publishes the topic's recovered wills, and cancels the delayed ones that equal the publisher's own. A
// publisher that resumed its session has kept its ID, so the wills belong to other clients, which may still return.
func (w *recoveredWills) beforePublish(publisher *session, topic string) {
	if w.finished.Load() || publisher.resumed {
		return
	}
	<-w.store.usage.loaded
	w.flush(publisher, topic, topicKey(topic))
	w.flush(publisher, topic, cleanSessionKey(topic))
	switch rec := &publisher.record; {
	case rec.Will == nil:
	case rec.Will.Topic == topic:
		w.flush(publisher, topic, successorKey(rec))
	case !publisher.willTopicFlushed:
		publisher.willTopicFlushed = true // on a full disk, more attempts would slow down every message
		w.flush(publisher, rec.Will.Topic, cleanSessionKey(rec.Will.Topic))
	}
}

// flush resolves the wills with the given willKey. A will that fails is left to its session's timer.
func (w *recoveredWills) flush(publisher *session, topic, will string) {
	w.mu.Lock()
	pending := len(w.sessions[will]) > 0
	w.mu.Unlock()
	if !pending || publisher.client.Check(core.OnTopic(access.Write, topic)) != nil {
		return
	}
	_, _, _ = w.flushes.Do(will, func() (any, error) {
		w.mu.Lock()
		sessions := slices.Collect(maps.Keys(w.sessions[will]))
		w.mu.Unlock()
		workers, ctx := errgroup.WithContext(context.Background())
		workers.SetLimit(maxConcurrentWills)
		for i := 0; i < len(sessions) && ctx.Err() == nil; i++ {
			workers.Go(func() error {
				if err := w.resolve(sessions[i]); errors.Is(err, core.ErrDiskFull) || unavailable(reasonOf(err)) {
					return err // the wills can still precede the publisher's next message
				}
				w.remove(sessions[i])
				return nil
			})
		}
		return nil, workers.Wait()
	})
}

// resolve publishes a session's recovered will now, or cancels it if it has a delay.
func (w *recoveredWills) resolve(session string) error {
	s := w.store
	ctx := context.Background()
	claim := s.registry.tryClaim(session)
	for ; claim == nil; claim = s.registry.tryClaim(session) {
		if s.registry.holder(session) != nil {
			return nil // the login handles the will
		}
		time.Sleep(claimPollInterval)
	}
	defer s.recheck(session, retryInterval) // a timer skips a locked session
	defer s.registry.release(claim)
	rec, err := s.load(ctx, session)
	if !w.covers(rec) {
		return err
	}
	if willDelayed(rec) {
		return s.removeWill(ctx, s.client.Begin(), rec)
	}
	return s.publishWill(ctx, rec)
}

// superseded reports whether the topic of a session's recovered will got a retained message after the connection ended.
func (w *recoveredWills) superseded(ctx context.Context, rec *state.Session) (newer bool, err error) {
	err = w.store.client.Retained().Visit(ctx, rec.Will.Topic, "", func(_ string, m *core.Stored) bool {
		// A time in the future was stored before the clock was set back.
		newer = m.EnqueuedAt > w.lostAt(rec) && m.EnqueuedAt <= w.store.now()
		w.mu.Lock()
		defer w.mu.Unlock()
		newer = newer && !w.published[m.ID]
		return false
	})
	return newer, ignore(err, core.ErrCorrupt, core.ErrForbidden, core.ErrInvalidTopic)
}

// messageID returns the ID with which to publish a session's will.
func (w *recoveredWills) messageID(rec *state.Session) core.MessageID {
	id := core.NewMessageID()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.published != nil && rec.Will.Retain && w.covers(rec) {
		w.published[id] = true
	}
	return id
}
