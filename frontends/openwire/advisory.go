package openwire

import (
	"context"
	"slices"
	"sort"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/internal/wait"
)

// The advisory topics that announce temporary destinations. A Java client subscribes to both when it connects, and
// refuses to send to a temporary destination that has not been announced. Every user may therefore subscribe to them.
const (
	tempQueueAdvisory = "ActiveMQ.Advisory.TempQueue"
	tempTopicAdvisory = "ActiveMQ.Advisory.TempTopic"
)

const (
	maxAdvisoryConsumers = 16       // per connection
	maxAdvisoryBytes     = 16 << 10 // per connection and socket write
	// loginAdvisories is how many existing destinations a new consumer learns of before its command gets a response.
	loginAdvisories = 1000
	// recentChanges is how far a consumer may fall behind without missing a deletion. A client that misses one learns
	// of it when it sends to the destination.
	recentChanges = 4096
)

// temporaryChange is the creation or deletion of a temporary destination.
type temporaryChange struct {
	number  int64 // position in the log, from 1
	name    destination.Name
	creator string
	exists  bool
	// revealed means that the destination was announced to a client that may not send to it. Its deletion then goes to
	// all clients.
	revealed atomic.Bool
	obsolete atomic.Bool // the destination that this change created has been deleted
}

// temporaryLog lists the changes of all temporary destinations. Each advisory consumer reads it at its own pace, so that
// one user's destinations take no memory in other users' connections.
type temporaryLog struct {
	changed chan struct{} // wakes server.announce
	last    atomic.Int64  // number of the latest change

	mu      sync.Mutex         // may be taken under a connection's lock
	changes []*temporaryChange // in order; elements are never overwritten, so a copy of the slice needs no lock
	live    map[destination.Name]*temporaryChange
}

func (l *temporaryLog) record(n destination.Name, creator string, exists bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change := &temporaryChange{number: l.last.Add(1), name: n, creator: creator, exists: exists}
	if exists {
		l.live[n] = change
	} else if created := l.live[n]; created != nil {
		created.obsolete.Store(true)
		change.revealed.Store(created.revealed.Load())
		delete(l.live, n)
	}
	if l.changes = append(l.changes, change); len(l.changes) > 2*(len(l.live)+recentChanges) {
		l.changes = slices.DeleteFunc(slices.Clone(l.changes), func(c *temporaryChange) bool {
			return c.isHistory(change.number - recentChanges)
		})
	}
	wait.Signal(l.changed)
}

// isHistory reports whether the change is not after the given number, and does not describe an existing destination.
func (c *temporaryChange) isHistory(number int64) bool {
	return c.number <= number && (!c.exists || c.obsolete.Load())
}

// after returns the changes after the given number.
func (l *temporaryLog) after(number int64) []*temporaryChange {
	if l.last.Load() == number {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.changes[sort.Search(len(l.changes), func(i int) bool { return l.changes[i].number > number }):]
}

// find returns the creation of an existing destination, or nil.
func (l *temporaryLog) find(n destination.Name) *temporaryChange {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.live[n]
}

// announce passes new changes to all connections until ctx is canceled. It uses at most a fifth of one CPU core, however
// fast the changes arrive.
func (s *server) announce(ctx context.Context) {
	broker := s.broker.Client(core.Principal{Broker: true})
	for access := broker.AccessChanged(); ; {
		select {
		case <-s.temporaries.changed:
		case <-access:
			access = broker.AccessChanged()
		case <-ctx.Done():
			return
		}
		began := time.Now()
		s.writeAdvisories()
		wait.For(ctx.Done(), min(4*time.Since(began), time.Second))
	}
}

func (s *server) writeAdvisories() {
	for _, c := range s.Conns() {
		c.Lock()
		c.Handler.(*conn).writeAdvisoriesLocked()
		c.Unlock()
	}
}

// advisoryConsumer is a subscription to the advisory topics. The connection's lock guards it.
type advisoryConsumer struct {
	id     wire.ConsumerID
	topics map[destination.Kind]string
	start  int64 // number of the latest change when the consumer began to read the log
	cursor int64 // number of the latest change that the consumer has read
	sent   int
	access <-chan struct{} // closed when the client's permissions may have changed
}

// advisedKinds maps each kind of temporary destination that a subscription to n announces to its advisory topic. It
// returns nil if n names any other destination.
func advisedKinds(n destination.Name) map[destination.Kind]string {
	parts, _ := n.Parts() // an invalid name has no parts, and subscribing reports the error
	var kinds map[destination.Kind]string
	for _, part := range parts {
		kind := destination.TempQueue
		switch part {
		case destination.Name{Kind: destination.Topic, Text: tempQueueAdvisory}:
		case destination.Name{Kind: destination.Topic, Text: tempTopicAdvisory}:
			kind = destination.TempTopic
		default:
			return nil
		}
		if kinds == nil {
			kinds = make(map[destination.Kind]string)
		}
		kinds[kind] = part.Text
	}
	return kinds
}

// addAdvisoryConsumer starts announcing temporary destinations to a consumer. It ignores the prefetch limit, because an
// announcement must reach the client before any request that names the destination for its reply.
func (c *conn) addAdvisoryConsumer(info *wire.ConsumerInfo, topics map[destination.Kind]string) error {
	if info.Selector != "" || info.SubscriptionName != "" || info.Browser {
		return unsupported(
			"selectors, durable subscriptions and browsers for the advisories about temporary destinations")
	}
	if len(c.advisories) >= maxAdvisoryConsumers {
		return throw(classResourceAllocation,
			"a connection can have at most %d consumers of temporary destination advisories", maxAdvisoryConsumers)
	}
	c.Lock()
	defer c.Unlock()
	if c.advisories == nil {
		c.advisories = make(map[localID]*advisoryConsumer)
	}
	id := info.ConsumerID
	a := &advisoryConsumer{
		id:     id,
		topics: topics,
		start:  c.server.temporaries.last.Load(),
		access: c.Client.AccessChanged(),
	}
	c.advisories[localID{id.SessionID, id.Value}] = a
	c.writeAdvisoriesLocked()
	c.WaitAtMostLocked(push.StallTimeout, func() bool {
		return a.cursor >= a.start || a.sent >= loginAdvisories || c.StoppedLocked()
	})
	return nil
}

func (c *conn) removeAdvisoryConsumer(id localID) {
	c.Lock()
	defer c.Unlock()
	delete(c.advisories, id)
}

func (c *conn) writeAdvisoriesLocked() {
	if len(c.advisories) > 0 && !c.StoppedLocked() {
		c.WriteLocked(c.appendAdvisoriesLocked(c.BufferLocked()))
	}
}

// appendAdvisoriesLocked appends the changes that the client has not seen yet, until the connection reaches
// maxAdvisoryBytes. The rest follow after the next socket write.
func (c *conn) appendAdvisoriesLocked(b []byte) []byte {
	for _, a := range c.advisories {
		if access := c.Client.AccessChanged(); access != a.access { // the client may now see more destinations
			a.access = access
			a.start = max(a.start, a.cursor)
			a.cursor = 0
		}
		for _, change := range c.server.temporaries.after(a.cursor) {
			if c.advisoryBytes >= maxAdvisoryBytes {
				return b
			}
			a.cursor = change.number
			if change.isHistory(a.start) {
				continue
			}
			revealedRemoval := !change.exists && change.revealed.Load()
			if revealedRemoval || c.destinations.SeesTemporary(change.name, change.creator) {
				b = c.appendAdvisoryLocked(b, a, change)
			}
		}
	}
	return b
}

// appendAdvisoryForLocked makes sure that the client knows a temporary destination to which it is about to send, even if
// its consumers are behind. A client without permission is told too, so that its send fails with a security exception.
func (c *conn) appendAdvisoryForLocked(b []byte, d wire.Destination) []byte {
	name, _ := nameOf(d) // never fails for a temporary destination
	created := c.server.temporaries.find(name)
	if created == nil {
		return b
	}
	b = c.appendAdvisoriesLocked(b)
	hidden := !c.destinations.SeesTemporary(name, created.creator)
	for _, a := range c.advisories {
		if hidden {
			created.revealed.Store(true)
		}
		if (hidden || a.cursor < created.number) && !created.obsolete.Load() {
			b = c.appendAdvisoryLocked(b, a, created)
		}
	}
	return b
}

func (c *conn) appendAdvisoryLocked(b []byte, a *advisoryConsumer, change *temporaryChange) []byte {
	s := c.server
	n := change.name
	topic := wire.Destination{Kind: wire.Topic, Name: a.topics[n.Kind]}
	if topic.Name == "" {
		return b
	}
	info := &wire.DestinationInfo{
		// See destination.Conn.CreateTemporary.
		ConnectionID: wire.ConnectionID(n.Text[:strings.LastIndexByte(n.Text, ':')]),
		Destination:  wire.Destination{Kind: wire.Queue + wire.DestinationKind(n.Kind), Name: n.Text},
	}
	if !change.exists {
		info.Operation = wire.DestinationRemove
	}
	producer := wire.ProducerID{ConnectionID: wire.ConnectionID(s.id)}
	sequence := s.sequence.Add(1)
	m := &wire.Message{
		ProducerID:    producer,
		Destination:   topic,
		JMSType:       "Advisory",
		DataStructure: info,
		MessageID: wire.MessageID{
			ProducerID:         producer,
			ProducerSequenceID: s.advisories.Add(1),
			BrokerSequenceID:   sequence,
		},
	}
	dispatch := &wire.MessageDispatch{ConsumerID: a.id, Destination: topic, Message: m}
	out, _ := wire.Append(b, dispatch, c.version) // the strings are short
	a.sent++
	c.advisoryBytes += len(out) - len(b)
	return out
}
