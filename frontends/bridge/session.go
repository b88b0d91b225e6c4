package bridge

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/frontends/bridge/internal/mqtt"
	"github.com/leasemq/broker/internal/wait"
	"github.com/leasemq/broker/plugins"
)

// session holds what the links to an MQTT remote share during one term.
type session struct {
	remote *Remote
	links  []*link
	broker plugins.Broker
	client *core.Client
	dialer mqtt.Dialer
	// connectedAt is when the connection was established, in Unix milliseconds. It is 0 while there is none.
	connectedAt atomic.Int64
	// epoch is a random number that identifies the latest connection. The remote may have lost data before any of them.
	epoch      atomic.Uint32
	agreements agreements
	turns      turns
	state      string // the latest value that the local state topic was given
	loaded     bool   // the record has been read

	mu     sync.Mutex
	record sessionRecord
}

// sessionRecord is what the broker stores about a remote's session.
type sessionRecord struct {
	// Subscriptions lists the filters that the session may have, so that those which are no longer needed can be removed.
	Subscriptions []string `json:"subscriptions"`
	// Downgraded lists the filters to which the remote has granted QoS 0 instead of 1.
	Downgraded []string `json:"downgraded,omitempty"`
	// Bindings is a hash of the outgoing links' names and filters, which have been in effect since BoundAt.
	Bindings uint64 `json:"bindings"`
	BoundAt  int64  `json:"bound_at"`
}

// shareSession gives the links to an MQTT remote their session.
func shareSession(b plugins.Broker, r *Remote, links []*link) {
	s := &session{remote: r, links: links, broker: b, client: links[0].client}
	s.agreements.session = s
	s.agreements.wake = make(chan struct{}, 1)
	s.dialer.Version = r.MQTTVersion
	s.dialer.CleanSession = r.CleanSession
	s.dialer.KeepAlive = r.KeepAlive
	s.dialer.DefaultID = r.ClientID == ""
	if !r.StateLocalOnly {
		s.dialer.StateTopic = r.StateTopic
	}
	for _, l := range links {
		l.session = s
		if !l.incoming() && len(links) > 1 {
			s.turns.order = append(s.turns.order, l)
		}
	}
}

// recordName returns the name of one of the remote's records.
func (s *session) recordName(name string) string { return "bridge/" + s.remote.Name + "/" + name }

func (s *session) stored() sessionRecord {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.record
}

// update changes the record durably. Calls must not overlap.
func (s *session) update(ctx context.Context, edit func(*sessionRecord)) error {
	record := s.stored()
	edit(&record)
	value, _ := json.Marshal(record) // plain data
	tx := s.client.Begin()
	err := tx.PutRecord(s.recordName("session"), value)
	if err == nil {
		_, err = tx.Commit(context.WithoutCancel(ctx))
	}
	if err != nil {
		return fmt.Errorf("store the state of the session: %w", err)
	}
	s.remember(record)
	return nil
}

func (s *session) remember(record sessionRecord) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.record = record
}

// prepare runs before each attempt to connect, once the links have their bindings.
func (s *session) prepare(ctx context.Context) error {
	s.publishState(ctx, "0")
	return s.load(ctx)
}

// load reads the record, unless it has done so. The links must have their bindings.
func (s *session) load(ctx context.Context) error {
	if s.loaded {
		return nil
	}
	value, err := s.client.Record(ctx, s.recordName("session"))
	var record sessionRecord
	if value != nil {
		err = json.Unmarshal(value, &record)
	}
	if err != nil {
		return fmt.Errorf("read the state of the session: %w", err)
	}
	var bindings strings.Builder
	for _, l := range s.links {
		fmt.Fprintf(&bindings, "%s %q %d\n", l.topicQueue(), l.Topic, l.maxQoS())
	}
	if hash := xxh3.HashString(bindings.String()); hash != record.Bindings {
		// A message of the current millisecond may be older than a binding, so let that millisecond pass.
		record.Bindings = hash
		record.BoundAt = s.broker.Now() + 1
		wait.For(ctx.Done(), time.Millisecond)
		err = s.update(ctx, func(r *sessionRecord) { *r = record })
	} else {
		s.remember(record)
	}
	s.loaded = err == nil
	return err
}

// begin runs once a connection is established, before the links start. Call end afterward.
func (s *session) begin(ctx context.Context, c *connection) {
	c.turns = s.turns.begin()
	c.mayStart = map[*link]chan struct{}{}
	for _, l := range s.links {
		c.mayStart[l] = make(chan struct{})
	}
	if c.Conn.(driver.Session).Resumed() {
		s.reportDowngraded()
	} else {
		s.reportLostSession()
	}
	s.epoch.Store(rand.Uint32())
	s.connectedAt.Store(s.broker.Now())
	for _, l := range s.links {
		l.prepareOrNote(ctx) // QoS 0 messages are collected from now on
	}
	c.collectingSince = s.broker.Now()
}

// end runs once a connection has ended.
func (s *session) end(ctx context.Context) {
	s.connectedAt.Store(0)
	s.turns.end()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeGrace)
	defer cancel()
	for _, l := range s.links {
		_ = l.prepare(ctx) // the next attempt to connect repeats it
	}
	_ = s.agreements.flush(ctx) // after a failure, the messages are sent again
	s.publishState(ctx, "0")
}

// reportDowngraded reports a gap for the incoming links whose subscriptions had QoS 0 against their will.
func (s *session) reportDowngraded() {
	for _, l := range s.links {
		if l.incoming() && l.maxQoS() > 0 && slices.Contains(s.stored().Downgraded, l.remoteFilter()) {
			l.status.miss(fmt.Errorf("%w, so it has kept no messages while the bridge was disconnected",
				driver.ErrDowngraded))
		}
	}
}

// reportLostSession reports a gap for the incoming links, if they have subscribed before.
func (s *session) reportLostSession() {
	if len(s.stored().Subscriptions) == 0 {
		return
	}
	reason := errors.New("the remote has lost the bridge's session, and with it any messages that were waiting there")
	if s.remote.CleanSession {
		reason = errors.New("with clean_session, the remote has kept no messages while the bridge was disconnected")
	}
	for _, l := range s.links {
		if l.incoming() && l.maxQoS() > 0 {
			l.status.miss(reason)
		}
	}
}

// publishState sets the local state topic, if there is one. A failure must not keep messages from moving.
func (s *session) publishState(ctx context.Context, state string) {
	if s.remote.StateTopic == "" || s.state == state {
		return
	}
	m := core.Message{
		Body:       []byte(state),
		Origin:     core.OriginMQTT,
		Internal:   true,
		Attributes: []core.Attribute{retainAttribute()},
	}
	p := core.TopicPublish{Topic: s.remote.StateTopic, Messages: []core.Message{m}, Retain: true, SkipFull: true}
	if _, err := s.client.PublishTopic(ctx, p, nil); err != nil {
		s.links[0].status.note(fmt.Errorf("publish to the state topic: %w", err))
		return
	}
	s.state = state
}

func retainAttribute() core.Attribute {
	return core.Attribute{Kind: core.AttributeProperty, Name: message.PropertyRetain, Value: []byte("true")}
}

// binding returns the options of an outgoing topic link's binding. An MQTT link collects the messages that it would send
// with QoS 0 only while it is connected. With LocalCleanSession, that holds for all messages.
func (l *link) binding() core.BindingOptions {
	o := core.BindingOptions{Data: []byte(bindingMark)}
	if l.session != nil && l.session.connectedAt.Load() == 0 {
		o.Accept = core.AcceptReliable
		if l.maxQoS() == 0 || l.remote.LocalCleanSession {
			o.Selector = core.SelectNothing
		}
	}
	return o
}

// remoteTopic returns the remote's name of a local topic, and reports whether the topic crosses an MQTT link.
func (l *link) remoteTopic(local string) (string, bool) {
	remote, ok := l.toRemote(local)
	return remote, ok && l.session.crosses(local, remote) && !l.excludesTopic(local)
}

// localTopic is the inverse of remoteTopic.
func (l *link) localTopic(remote string) (string, bool) {
	local, ok := l.toLocal(remote)
	return local, ok && l.session.crosses(local, remote) && !l.excludesTopic(local)
}

// crosses reports whether links may move a topic. Each side has its own state topic and advisories.
func (s *session) crosses(local, remote string) bool {
	return local != s.remote.StateTopic && remote != s.dialer.StateTopic && !isAdvisory(local)
}

// receives reports whether an incoming link moves a topic.
func (s *session) receives(topics topicPair) bool {
	return slices.ContainsFunc(s.links, func(l *link) bool { return l.incoming() && l.moves(topics) })
}

// forwarder returns the outgoing link that sends a message to the remote's name of its topic, or nil. Of several links whose
// filters overlap, that is the first with the highest QoS. A nil message stands for one that a local client has published.
func (s *session) forwarder(topics topicPair, m *core.Stored) (best *link) {
	for _, l := range s.links {
		noBetter := best != nil && l.maxQoS() <= best.maxQoS()
		if l.incoming() || noBetter {
			continue
		}
		if l.moves(topics) && (m == nil || l.passes(m)) {
			best = l
		}
	}
	return best
}

// route completes a message for an outgoing MQTT link. It returns errSkipped if the link must not send the message.
func (l *link) route(m *driver.Outgoing) error {
	s := l.session
	topic := string(m.Topic)
	var covered bool
	m.To, covered = l.toRemote(topic)
	if !covered || !s.crosses(topic, m.To) {
		return errSkipped
	}
	m.AtMostOnce = min(m.QoS(), l.maxQoS()) == 0
	forOneConnection := m.QoS() == 0 || isCopy(m) || l.remote.LocalCleanSession
	if forOneConnection && m.EnqueuedAt < s.connectedAt.Load() {
		if !m.AtMostOnce && !isCopy(m) {
			l.client.Discards().Add(discard.SubscriptionEnded, topic, 1)
		}
		return errSkipped // it was meant for an earlier connection
	}
	topics := topicPair{topic, m.To}
	if m.Retain() && !l.passes(&m.Stored) && !s.receives(topics) {
		s.agreements.confirm(topics, nil) // another bridge has taken over the topic, perhaps the remote's own
	}
	// Before BoundAt, the other link may not have collected the message.
	if other := s.forwarder(topics, &m.Stored); other != nil && other != l && m.EnqueuedAt >= s.stored().BoundAt {
		return errSkipped
	}
	m.ReplyTopic = s.replyTopic(m.ReplyTo(), true)
	return nil
}

// replyTopic returns the other side's name of a response topic, so that the response returns over a link in the other
// direction. It returns "" if the name stays the same, as it does if the requester has added that link's prefix itself.
func (s *session) replyTopic(topic string, outgoing bool) string {
	i := slices.IndexFunc(s.links, func(l *link) bool {
		_, covered := l.toLocal(topic)
		if outgoing {
			_, covered = l.toRemote(topic)
		}
		return covered && l.incoming() == outgoing
	})
	if topic == "" || i < 0 {
		return ""
	}
	l := s.links[i]
	other, _ := l.toLocal(topic)
	from := l.RemotePrefix
	to := l.LocalPrefix
	if outgoing {
		other, _ = l.toRemote(topic)
		from, to = to, from
	}
	if len(to) >= len(from) && strings.HasPrefix(topic, to) {
		return ""
	}
	return other
}

// admit gives a message from an incoming MQTT link its local topics. It returns errSkipped if the message must not cross.
func (l *link) admit(m *driver.Incoming) error {
	local, ok := l.localTopic(m.Topic)
	if !ok {
		return errSkipped
	}
	m.Topic = local
	if reply := l.session.replyTopic(m.Message.ReplyTo(), false); reply != "" {
		m.Message.SetReplyTo(reply)
	}
	return nil
}

const (
	// backlogPatience limits how long subscribing waits for the remote's backlog.
	backlogPatience = time.Minute
	// sendPatience limits how long outgoing links wait for the subscriptions.
	sendPatience = 5 * time.Second
)

// awaitSubscriptions delays an outgoing link until the incoming ones have subscribed, and those for the same topics have
// got the retained messages. Responses then cannot be missed, nor old values arrive after the link has replaced them.
func (c *connection) awaitSubscriptions(ctx context.Context, l *link) {
	if mayStart := c.mayStart[l]; mayStart != nil {
		select {
		case <-mayStart:
		case <-time.After(sendPatience):
		case <-ctx.Done():
		}
	}
}
