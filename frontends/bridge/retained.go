package bridge

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/zeebo/xxh3"
	"golang.org/x/sync/errgroup"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/internal/wait"
)

// This file keeps track of the retained messages that cross MQTT links. ADR 39 has the rules.

const (
	// retainedPage is how many retained messages or agreements are handled at a time.
	retainedPage = 256
	// parallelReads limits concurrent reads. Each read waits for the pending commit, so they must not run in turn.
	parallelReads = 64
	// expiryTolerance is by how many milliseconds the two sides' expiry times of a message can differ.
	expiryTolerance = 2000
)

// topicPair holds the two names of a topic.
type topicPair struct{ local, remote string }

// key returns the pair's part of a record's name. Topics can be too long for one.
func (p topicPair) key() string {
	sum := xxh3.HashString128(p.local + "\x00" + p.remote).Bytes()
	return hex.EncodeToString(sum[:])
}

// topicPair returns both names of one of the link's local topics.
func (l *link) topicPair(local string) topicPair {
	remote, _ := l.toRemote(local)
	return topicPair{local, remote}
}

// agreement describes the retained message that both sides had when one last crossed. A topic whose message was then
// cleared has none. Comparing each side with the agreement tells which of them has changed.
type agreement struct {
	topics topicPair
	agreedValue
	aside asideValue
}

// equal compares two agreements, which may be nil.
func (a *agreement) equal(b *agreement) bool {
	if a == nil || b == nil {
		return a == b
	}
	return *a == *b
}

// agreedValue is the part of an agreement that has a fixed size.
type agreedValue struct {
	ID        core.MessageID // of the local message
	Hash      uint64         // of the payload
	Epoch     uint32         // of the last connection on which the remote needed no copy of this site's message
	ExpiresAt int64          // of the message in Unix milliseconds, or 0
	Refused   bool           // the remote has refused the message as poison, and still has an older one
	_         bool           // unused, but part of the stored form
}

// expired reports whether a message's expiry time, which may be 0, explains why it is gone.
func expired(expiresAt, now int64) bool { return expiresAt != 0 && expiresAt <= now+expiryTolerance }

func (a *agreement) encode() []byte {
	b, _ := binary.Append(nil, binary.BigEndian, a.agreedValue) // the type has a fixed size
	b = append(b, a.topics.local+"\x00"+a.topics.remote...)
	if a.hasAside() {
		b, _ = binary.Append(append(b, 0), binary.BigEndian, a.aside)
	}
	return b
}

func decodeAgreement(b []byte) (*agreement, error) {
	a := new(agreement)
	n, err := binary.Decode(b, binary.BigEndian, &a.agreedValue)
	fields := bytes.SplitN(b[n:], []byte{0}, 3)
	if err == nil && len(fields) == 3 {
		_, err = binary.Decode(fields[2], binary.BigEndian, &a.aside)
	}
	if err != nil || len(fields) < 2 {
		return nil, errors.New("the record of a retained message is damaged")
	}
	a.topics = topicPair{string(fields[0]), string(fields[1])}
	return a, nil
}

// localValue describes a topic's local retained message.
type localValue struct {
	id                    core.MessageID
	hash                  uint64
	enqueuedAt, expiresAt int64
	forwarded             bool // an outgoing link sends it to the remote
}

// expiresBefore reports whether the expiry time a is noticeably earlier than b, if neither is 0.
func expiresBefore(a, b int64) bool { return a != 0 && b > a+expiryTolerance }

// retainedState is what the broker knows about a topic. Each field is nil if there is no such thing.
type retainedState struct {
	local   *localValue
	agreed  *agreement
	history *retainedHistory // every two-way topic has one
}

// agreedHash returns the hash of the agreed payload, or 0.
func (t retainedState) agreedHash() uint64 {
	if t.agreed == nil {
		return 0
	}
	return t.agreed.Hash
}

// unsent reports whether the local message has yet to reach the remote.
func (t retainedState) unsent() bool {
	return t.local != nil && t.local.forwarded && (t.agreed == nil || t.agreed.ID != t.local.id)
}

// needsCopy reports whether the local message is this site's to send, and the remote may lack it on the given connection.
func (t retainedState) needsCopy(epoch uint32) bool {
	if t.unsent() {
		return true
	}
	return t.local != nil && t.local.forwarded && t.agreed.Epoch != epoch && !t.agreed.Refused
}

// equals reports whether the local message stands for the remote's, even if an interceptor has changed it.
func (t retainedState) equals(remote agreedValue) bool {
	if t.local == nil || expiresBefore(t.local.expiresAt, remote.ExpiresAt) {
		return false
	}
	if t.local.hash == remote.Hash {
		return true
	}
	return t.agreed != nil && t.agreed.ID == t.local.id && t.agreed.Hash == remote.Hash
}

// verdict says what to do with a retained message from the remote.
type verdict int

const (
	verdictRetain  verdict = iota // publish it, and retain it
	verdictDeliver                // publish it, but keep the local retained message
	verdictAgree                  // only note that both sides have it
	verdictIgnore                 // skip it, because the local value or clear wins
)

// judge decides about a retained message from the remote. A replayed message shows the remote's state. Any other is an
// event, which subscribers must get.
func (t retainedState) judge(m *driver.Incoming, remote agreedValue, twoWay bool, now int64) verdict {
	replayed := m.Replayed && len(m.Message.Body) > 0
	sentSinceParking := m.ParkedAt != 0 && t.local != nil && t.local.forwarded && t.local.enqueuedAt >= m.ParkedAt
	// The local message has reached the remote after this one left, or will.
	localWins := t.unsent() || sentSinceParking
	// The topic was cleared or replaced while the message was parked.
	withdrawn := m.ParkedAt != 0 && !t.agreed.hasAside()
	switch {
	case !replayed && (localWins || withdrawn):
		return verdictDeliver
	case !replayed:
		return verdictRetain
	case t.equals(remote):
		return verdictAgree
	case localWins, t.local != nil && t.agreed != nil && t.agreed.Refused:
		return verdictIgnore
	case t.local == nil && twoWay && t.agreed != nil && t.agreed.Hash == remote.Hash && !expired(t.agreed.ExpiresAt, now):
		// It was cleared here.
		return verdictIgnore
	case withdrawn:
		return verdictDeliver
	}
	return verdictRetain
}

// agreements stores the agreements with one remote. It is safe for concurrent use.
type agreements struct {
	session *session
	writing sync.Mutex // held from reading an agreement until the outcome is durable
	wake    chan struct{}

	mu sync.Mutex
	// confirmed holds the agreements that the remote's confirmations have made, until they are stored. Nil removes one.
	confirmed map[topicPair]*agreement
}

func (a *agreements) prefix() string { return a.session.recordName("retained/") }

func (a *agreements) name(topics topicPair) string { return a.prefix() + topics.key() }

// put makes a transaction store an agreement, or remove it if it is nil.
func (a *agreements) put(tx *core.Tx, topics topicPair, agreed *agreement) error {
	if agreed == nil {
		return tx.DropRecord(a.name(topics))
	}
	return tx.PutRecord(a.name(topics), agreed.encode())
}

// confirm notes an agreement without waiting.
func (a *agreements) confirm(topics topicPair, agreed *agreement) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.confirmed == nil {
		a.confirmed = map[topicPair]*agreement{}
	}
	a.confirmed[topics] = agreed
	wait.Signal(a.wake)
}

// run stores the confirmed agreements until ctx ends or that fails.
func (a *agreements) run(ctx context.Context) (err error) {
	for err == nil {
		select {
		case <-a.wake:
			err = a.flush(ctx)
		case <-ctx.Done():
			return nil
		}
	}
	return err
}

// flush stores the confirmed agreements.
func (a *agreements) flush(ctx context.Context) error {
	a.writing.Lock()
	defer a.writing.Unlock()
	return a.flushLocked(ctx)
}

func (a *agreements) flushLocked(ctx context.Context) error {
	a.mu.Lock()
	confirmed := a.confirmed
	a.confirmed = nil
	a.mu.Unlock()
	return a.storeLocked(ctx, confirmed)
}

// storeLocked stores agreements, and removes them from the map.
func (a *agreements) storeLocked(ctx context.Context, changes map[topicPair]*agreement) (err error) {
	for len(changes) > 0 && err == nil {
		tx := a.session.client.Begin()
		n := 0
		for topics, agreed := range changes {
			err = errors.Join(err, a.put(tx, topics, agreed))
			delete(changes, topics)
			n++
			if n == 4*retainedPage {
				break
			}
		}
		if err == nil {
			_, err = tx.Commit(context.WithoutCancel(ctx))
		}
	}
	if err != nil {
		return fmt.Errorf("store the state of retained messages: %w", err)
	}
	return nil
}

// read returns the state of each topic.
func (a *agreements) read(ctx context.Context, topics []topicPair) (map[topicPair]retainedState, error) {
	var reads errgroup.Group
	reads.SetLimit(parallelReads)
	states := make([]retainedState, len(topics))
	for i, pair := range topics {
		reads.Go(func() (err error) {
			states[i], err = a.readOne(ctx, pair)
			return err
		})
	}
	err := reads.Wait()
	byTopic := make(map[topicPair]retainedState, len(topics))
	for i, pair := range topics {
		byTopic[pair] = states[i]
	}
	return byTopic, err
}

func (a *agreements) readOne(ctx context.Context, topics topicPair) (state retainedState, _ error) {
	s := a.session
	value, err := s.client.Record(ctx, a.name(topics))
	if value != nil {
		state.agreed, err = decodeAgreement(value)
	}
	if err == nil && s.twoWay(topics) {
		state.history, err = a.readHistory(ctx, topics)
	}
	if err != nil {
		return state, err
	}
	err = s.client.Retained().Visit(ctx, topics.local, "", func(_ string, m *core.Stored) bool {
		state.local = &localValue{
			id:         m.ID,
			hash:       xxh3.Hash(m.Body),
			enqueuedAt: m.EnqueuedAt,
			expiresAt:  m.ExpiresAt,
			forwarded:  s.forwarder(topics, m) != nil,
		}
		return false
	})
	return state, err
}

// pages calls visit with all agreements, a page at a time, until it fails.
func (a *agreements) pages(ctx context.Context, visit func([]*agreement) error) error {
	for after, more := "", true; more; {
		var page []*agreement
		var damage error
		more = false
		err := a.session.client.Records(ctx, a.prefix(), after, func(name string, value []byte) bool {
			var agreed *agreement
			agreed, damage = decodeAgreement(value)
			page = append(page, agreed)
			after = name
			more = len(page) == retainedPage
			return !more && damage == nil
		})
		if err = errors.Join(err, damage); err == nil {
			err = visit(page)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// prune removes the obsolete agreements of a page.
func (a *agreements) prune(ctx context.Context, page []*agreement) error {
	var candidates []topicPair
	for _, agreed := range page {
		if a.session.obsolete(agreed) {
			candidates = append(candidates, agreed.topics)
		}
	}
	a.writing.Lock()
	defer a.writing.Unlock()
	states, err := a.read(ctx, candidates) // a link may have replaced them meanwhile
	if err != nil {
		return err
	}
	removals := map[topicPair]*agreement{}
	for topics, state := range states {
		if state.agreed != nil && a.session.obsolete(state.agreed) {
			removals[topics] = nil
		}
	}
	return a.storeLocked(ctx, removals)
}

// obsolete reports whether no link moves an agreement's topic, or its message is gone and no link has to tell the remote.
func (s *session) obsolete(agreed *agreement) bool {
	if !slices.ContainsFunc(s.links, func(l *link) bool { return l.moves(agreed.topics) }) {
		return true
	}
	if agreed.hasAside() || s.forwarder(agreed.topics, nil) != nil {
		return false
	}
	current, err := s.client.Retained().Holds(agreed.topics.local, agreed.ID)
	return err == nil && !current
}

// publish publishes an incoming link's messages, together with their agreements. It returns how many it has left out.
func (a *agreements) publish(ctx context.Context, l *link, batch []driver.Incoming) (skipped int, err error) {
	if slices.ContainsFunc(batch, func(m driver.Incoming) bool { return m.Retain }) {
		a.writing.Lock()
		defer a.writing.Unlock()
		if err := a.flushLocked(ctx); err != nil {
			return 0, err
		}
	}
	const attempts = 10
	for range attempts {
		if skipped, err = a.tryPublish(ctx, l, batch); !errors.Is(err, core.ErrSuperseded) {
			break
		}
	}
	return skipped, err
}

// topicPublish returns the publish of an incoming message. As from a client, one with QoS 0 does not wait for a full queue.
func topicPublish(m *driver.Incoming) core.TopicPublish {
	return core.TopicPublish{
		Topic:      m.Topic,
		Messages:   []core.Message{m.Message},
		Retain:     m.Retain,
		Unreliable: m.Unreliable,
		SkipFull:   m.Unreliable,
	}
}

// tryPublish fails with core.ErrSuperseded if a local client changes a retained message that a decision depends on.
func (a *agreements) tryPublish(ctx context.Context, l *link, batch []driver.Incoming) (skipped int, _ error) {
	s := a.session
	publishes := make([]core.TopicPublish, len(batch))
	pairs := make([]topicPair, len(batch))
	var contested []topicPair
	for i := range batch {
		m := &batch[i]
		if m.Retain {
			m.Message.ID = cmp.Or(m.Message.ID, core.NewMessageID())
			pairs[i] = l.topicPair(m.Topic)
		}
		publishes[i] = topicPublish(m)
		if m.Retain && (m.Replayed || m.ParkedAt != 0 || s.forwarder(pairs[i], nil) != nil) {
			stop, err := s.client.Retained().Watch(&publishes[i])
			if err != nil {
				return 0, err
			}
			defer stop()
			contested = append(contested, pairs[i])
		}
	}
	states, err := a.read(ctx, contested)
	if err != nil {
		return 0, err
	}
	tx := s.client.Begin()
	for i := range batch {
		publish := true
		if batch[i].Retain {
			publish, err = a.apply(tx, &publishes[i], pairs[i], &batch[i], states)
		}
		if !publish {
			skipped++
		} else if err == nil {
			err = tx.PublishTopic(publishes[i])
		}
		if err != nil {
			tx.Rollback()
			return 0, err
		}
	}
	_, err = tx.Commit(ctx)
	return skipped, err
}

// apply applies the verdict on a retained message to p, tx and states. It reports whether p must be published.
func (a *agreements) apply(
	tx *core.Tx, p *core.TopicPublish, topics topicPair, m *driver.Incoming, states map[topicPair]retainedState,
) (_ bool, err error) {
	verdict, next := a.session.resolve(topics, states[topics], m)
	if verdict == verdictDeliver {
		p.Retain = false
		p.Messages[0].Downgrade(p.Unreliable, false)
	}
	if verdict == verdictRetain || !next.agreed.equal(states[topics].agreed) {
		err = a.put(tx, topics, next.agreed)
	}
	if verdict == verdictRetain && next.history != nil && err == nil {
		change := latestChange{StoredAt: a.session.broker.Now()}
		err = next.history.add(tx, a.historyName(topics), change, states[topics].agreedHash())
	}
	states[topics] = next
	return verdict == verdictRetain || verdict == verdictDeliver, err
}

// remoteValue describes a retained message from the remote.
func (s *session) remoteValue(in *driver.Incoming) agreedValue {
	m := &in.Message
	v := agreedValue{ID: m.ID, Hash: xxh3.Hash(m.Body), ExpiresAt: m.ExpiresAt}
	if m.TTL > 0 {
		v.ExpiresAt = s.broker.Now() + m.TTL.Milliseconds()
	}
	if in.Part != nil {
		v.Hash = in.Part.Fingerprint
	}
	return v
}

// resolve returns the verdict on a retained message from the remote, and the state of its topic after that verdict.
func (s *session) resolve(topics topicPair, state retainedState, m *driver.Incoming) (verdict, retainedState) {
	remote := s.remoteValue(m)
	clears := len(m.Message.Body) == 0
	forwarder := s.forwarder(topics, nil)
	verdict := state.judge(m, remote, forwarder != nil, s.broker.Now())
	if verdict == verdictRetain && state.rolledBack(m, remote.Hash, s.broker.Now()) {
		// The agreement is not from this connection, so the pusher sends the local value or clear again.
		verdict = verdictIgnore
		forwarder.status.conflict(topics.local)
		if state.local == nil {
			state.agreed = &agreement{topics: topics, agreedValue: remote}
		}
	}
	agreed := agreement{topics: topics, agreedValue: remote}
	if m.ParkedAt != 0 && state.agreed.hasAside() && state.agreed.aside.ID != remote.ID {
		// A later message is still set aside.
		agreed.aside = state.agreed.aside
	}
	switch {
	case verdict == verdictRetain && clears:
		state.local = nil
		agreed.agreedValue = agreedValue{}
	case verdict == verdictRetain:
		state.local = &localValue{id: remote.ID, hash: remote.Hash, expiresAt: remote.ExpiresAt}
	case verdict == verdictAgree:
		agreed.ID = state.local.id
		agreed.ExpiresAt = state.local.expiresAt
		if state.local.forwarded { // the other agreements need no write at each connect
			agreed.Epoch = s.epoch.Load()
		}
	case verdict == verdictDeliver && state.unsent() && !clears:
		// Without an ID, the agreement only says that subscribers have had the remote's message.
		agreed.ID = core.MessageID{}
	case state.agreed != nil:
		agreed.agreedValue = state.agreed.agreedValue
	default:
		return verdict, state
	}
	state.agreed = &agreed
	if agreed.Hash == 0 && !agreed.hasAside() { // it describes no message
		state.agreed = nil
	}
	return verdict, state
}

// retainingSender keeps outdated messages from replacing the remote's retained ones, and notes what the remote confirms.
type retainingSender struct {
	driver.Sender
	ctx        context.Context
	agreements *agreements
}

// Send implements [driver.Sender].
func (r retainingSender) Send(batch []*driver.Outgoing) error {
	s := r.agreements.session
	var doubtful []topicPair
	for _, m := range batch {
		if !m.Retain() {
			continue
		}
		current, err := s.client.Retained().Holds(string(m.Topic), m.ID)
		if err != nil {
			return err
		}
		if !current {
			doubtful = append(doubtful, topicPair{string(m.Topic), m.To})
		}
	}
	states, err := r.agreements.read(r.ctx, doubtful)
	if err != nil {
		return err
	}
	send := make([]*driver.Outgoing, 0, len(batch))
	for _, m := range batch {
		if !m.Retain() || r.review(m, states) {
			send = append(send, m)
		} else {
			m.Done(errSkipped)
		}
	}
	if err := r.agreements.recordSending(r.ctx, send); err != nil {
		return fmt.Errorf("store the history of retained messages: %w", err)
	}
	return r.Sender.Send(send)
}

// replaced tells the replays that the bridge is sending a retained message; see replay.replaced.
func (s *session) replaced(topics topicPair) {
	for _, l := range s.links {
		if l.incoming() && match.Matches(l.remoteFilter(), topics.remote) {
			l.replay.replaced(topics.remote)
		}
	}
}

// review prepares a retained message, and reports whether it must be sent. The states are those of the topics for which
// the batch has a message other than the current retained one.
func (r retainingSender) review(m *driver.Outgoing, states map[topicPair]retainedState) bool {
	s := r.agreements.session
	topics := topicPair{string(m.Topic), m.To}
	hash := xxh3.Hash(m.Body)
	agreed := &agreement{
		topics:      topics,
		agreedValue: agreedValue{ID: m.ID, Hash: hash, Epoch: s.epoch.Load(), ExpiresAt: m.ExpiresAt},
	}
	if state, doubtful := states[topics]; doubtful {
		local := state.local
		switch {
		case local == nil && len(m.Body) == 0, local != nil && local.id == m.ID:
		case isCopy(m):
			return false
		case local != nil && local.forwarded && local.enqueuedAt >= m.EnqueuedAt: // the current message follows
		case local != nil && local.hash == hash: // a redriven message has a new ID
			agreed.ID = local.id
		default:
			m.Superseded = true
			return true
		}
	}
	if isCopy(m) {
		m.DedupID = nil
	}
	if len(m.Body) == 0 {
		agreed = nil
	}
	s.replaced(topics)
	done := m.Done
	m.Done = func(err error) {
		if poison := errors.Is(err, driver.ErrPoison); err == nil || poison {
			s.replaced(topics) // a replay may have begun meanwhile
			if agreed != nil {
				agreed.Refused = poison
			}
			r.agreements.confirm(topics, agreed)
		}
		done(err)
	}
	return true
}
