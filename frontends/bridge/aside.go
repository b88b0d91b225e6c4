package bridge

import (
	"cmp"
	"context"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
)

// asideValue describes the remote's current retained message while it is set aside, which means parked or dead-lettered. It
// is part of the topic's agreement, so it ends when either side replaces or clears the message.
type asideValue struct {
	ID        core.MessageID
	Hash      uint64
	ExpiresAt int64
}

// hasAside reports whether the remote's message is set aside. The agreement may be nil.
func (a *agreement) hasAside() bool { return a != nil && a.aside != asideValue{} }

// setAside calls store to park or dead-letter messages, and notes the retained ones in their agreements. It leaves out the
// replayed messages that this broker already has, and returns their number.
func (l *link) setAside(
	ctx context.Context, batch []driver.Incoming, store func(context.Context, []driver.Incoming) error,
) (skipped int64, _ error) {
	tracked := func(m driver.Incoming) bool {
		return l.session != nil && m.Retain && !m.Outdated && match.CheckTopic(m.Topic) == nil
	}
	var topics []topicPair
	for _, m := range batch {
		if tracked(m) {
			topics = append(topics, l.topicPair(m.Topic))
		}
	}
	if topics == nil {
		return 0, store(ctx, batch)
	}
	a := &l.session.agreements
	a.writing.Lock()
	defer a.writing.Unlock()
	if err := a.flushLocked(ctx); err != nil {
		return 0, err
	}
	states, err := a.read(ctx, topics)
	if err != nil {
		return 0, err
	}
	var fresh []driver.Incoming
	changes := map[topicPair]*agreement{}
	for _, m := range batch {
		known := false
		if tracked(m) {
			pair := l.topicPair(m.Topic)
			state := states[pair]
			m.Message.ID = cmp.Or(m.Message.ID, core.NewMessageID())
			state.agreed, known = l.session.resolveAside(pair, state, &m)
			if complete(&m) && !state.agreed.equal(states[pair].agreed) {
				states[pair] = state
				changes[pair] = state.agreed
			}
		}
		if !known {
			fresh = append(fresh, m)
		}
	}
	if len(fresh) > 0 {
		if err := store(ctx, fresh); err != nil {
			return 0, err
		}
	}
	// The queue may be on another shard, so this is a second commit. If it fails, the next replay stores the messages again.
	if err := a.storeLocked(ctx, changes); err != nil {
		l.status.note(err)
	}
	return int64(len(batch) - len(fresh)), nil
}

// resolveAside returns a topic's agreement once a message is set aside, and reports whether this broker already has the message.
func (s *session) resolveAside(topics topicPair, state retainedState, m *driver.Incoming) (_ *agreement, known bool) {
	if m.Err == nil && !state.agreed.hasAside() {
		if verdict, next := s.resolve(topics, state, m); verdict == verdictAgree || verdict == verdictIgnore {
			return next.agreed, true
		}
	}
	remote := s.remoteValue(m)
	agreed := *cmp.Or(state.agreed, &agreement{topics: topics})
	agreed.Epoch = s.epoch.Load() // a copy must not replace the remote's newer message
	// A message that the remote delivers again looks like a new one. Only a carried ID tells them apart.
	failedAgain := m.Err != nil && agreed.aside.ID == remote.ID
	repeated := m.Replayed || failedAgain
	known = repeated && agreed.aside.Hash == remote.Hash && !expiresBefore(agreed.aside.ExpiresAt, remote.ExpiresAt)
	if !known {
		agreed.aside = asideValue{remote.ID, remote.Hash, remote.ExpiresAt}
	}
	return &agreed, known
}
