package destination

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/claim"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/internal/wait"
	"github.com/leasemq/broker/plugins/advisory"
)

// consumerSpace holds one claim for each consumer of an ordinary queue or topic, so that every shard can list the
// consumers of the cluster. A claim's name is a listing in JSON.
const consumerSpace = "destination/consumers"

const (
	maxListedBytes  = 1024 // longer selectors and names are truncated in a listing
	listingOverhead = 256  // estimated memory of a claim or a listed topic, not counting its name
	listPage        = 256  // names that are read from the core at a time
	// surveyRate limits the queues, bindings and consumers that the broker reads per second for one user's statistics
	// requests and advisory subscriptions. Requests beyond that rate wait.
	surveyRate = 20_000
)

// listing describes a connected consumer.
type listing struct {
	Session, User string
	Queue         string // the core queue that the consumer reads
	Peer          event.Peer
	Consumer      event.Consumer
}

// ID returns the connection ID that advisories and statistics show. The caller may hold the connection's lock.
func (c *Conn) ID() string { return cmp.Or(c.options.ResumeID, c.session) }

// describe fills in s.Description, and adds the subscription to the cluster's list of consumers.
func (s *Subscription) describe(from Source, o SubscribeOptions) {
	c := s.conn
	d := o.Description
	clip := func(text string) string {
		return strings.Clone(printable.Truncate(text, maxListedBytes, ""))
	}
	d.ID = cmp.Or(d.ID, c.ID()+":-1:"+strconv.FormatUint(c.described.Add(1), 10))
	d.Queue = from.Queue
	d.Topic = clip(s.Filter)
	d.Selector = clip(d.Selector)
	d.Durable = clip(o.Durable)
	d.Priority = o.Priority
	d.Exclusive = o.Exclusive
	d.NoLocal = o.NoLocal
	d.Browser = o.Browse
	s.Description = d
	if !c.public(core.Target{Queue: d.Queue, Topic: d.Topic}) {
		return
	}
	peer := event.Peer{
		ID:       c.ID(),
		Protocol: c.server.options.Name,
		ClientID: c.clientID,
		Remote:   c.conn.Socket.RemoteAddr().String(),
	}
	name, _ := json.Marshal(listing{c.session, c.user, s.Queue, peer, d}) // never fails
	// A consumer must work while the home shard is down. It is then missing from the list.
	key := claim.Key{Space: consumerSpace, Name: string(name)}
	if c.claims.Acquire(c.conn.Context(), claim.Claim{Key: key, Optional: true}) == nil {
		s.listed = key
		c.conn.Account.Add(listingOverhead + 2*len(name))
	}
}

// unlist removes the subscription from the cluster's list of consumers.
func (s *Subscription) unlist() {
	if key := s.listed; key.Name != "" {
		s.conn.claims.Release(key)
		s.conn.conn.Account.Add(-listingOverhead - 2*len(key.Name))
	}
}

// public reports whether a queue or topic filter belongs in lists. Temporary and internal ones do not.
func (c *Conn) public(t core.Target) bool {
	if t.Queue != "" {
		return !c.client.ReservedQueue(t.Queue)
	}
	return t.Topic != "" && t.Topic[0] != '$' && !strings.HasPrefix(t.Topic, advisory.TopicPrefix)
}

func (c *Conn) sees(t core.Target) bool { return c.public(t) && t.ReadableBy(c.client) }

// pace counts n queues, bindings or consumers toward the user's surveyRate, and waits if they exceed it.
func (c *Conn) pace(n int) error {
	ctx := c.conn.Context()
	for c.server.shared.surveys.Publish(c.user, n) != nil && wait.For(ctx.Done(), 10*time.Millisecond) {
		// The user has exceeded surveyRate.
	}
	return ctx.Err()
}

// visitQueues visits the queues with the given prefix that the client may read.
func (c *Conn) visitQueues(prefix string, visit func(name string) error) error {
	for after := ""; ; {
		names, err := c.server.client.Queues(c.conn.Context(), prefix, after, listPage)
		paceErr := c.pace(1 + len(names)) // a failed request counts too
		err = cmp.Or(err, paceErr)
		for _, after = range names {
			if err == nil && c.sees(core.Target{Queue: after}) {
				err = visit(after)
			}
		}
		if err != nil || len(names) < listPage {
			return err
		}
	}
}

// visitConsumers visits the STOMP, OpenWire and AMQP consumers of the destinations that the client may read.
func (c *Conn) visitConsumers(visit func(*listing) error) error {
	// Take the user's turn first, so that concurrent requests cannot all get a long list before any has paid for it.
	if err := c.pace(listPage); err != nil {
		return err
	}
	if err := c.conn.Account.Throttle(c.conn.Context()); err != nil {
		return err
	}
	names, err := c.client.Claims().List(c.conn.Context(), consumerSpace)
	size := 0
	for _, name := range names {
		size += len(name)
	}
	c.conn.Account.Add(size)
	defer c.conn.Account.Add(-size)
	paceErr := c.pace(size / listingOverhead)
	err = cmp.Or(err, paceErr)
	for i := 0; i < len(names) && err == nil; i++ {
		var l listing
		err = json.Unmarshal([]byte(names[i]), &l)
		if err == nil && c.sees(core.Target{Queue: l.Consumer.Queue, Topic: l.Consumer.Topic}) {
			err = visit(&l)
		}
	}
	return err
}

// topicUse describes the subscriptions of one topic filter.
type topicUse struct {
	queues    map[string]bool
	consumers int
}

// visitTopics visits the topic filters that the client may read and that have a consumer or a stored binding. The broker
// keeps no state for any other topic.
func (c *Conn) visitTopics(visit func(filter string, use topicUse) error) error {
	ctx := c.conn.Context()
	topics := map[string]topicUse{}
	size := 0
	defer func() { c.conn.Account.Add(-size) }()
	add := func(filter, queue string, consumers int) error {
		if !c.sees(core.Target{Topic: filter}) {
			return nil
		}
		n := listingOverhead + len(filter) + len(queue)
		use := topics[filter]
		if err := c.conn.Account.Reserve(ctx, n); err != nil {
			return err
		}
		size += n
		if use.queues == nil {
			use.queues = map[string]bool{}
		}
		use.queues[queue] = true
		use.consumers = use.consumers + consumers
		topics[filter] = use
		return nil
	}
	err := c.visitConsumers(func(l *listing) error { return add(l.Consumer.Topic, l.Queue, 1) })
	for after, more := "", true; more && err == nil; {
		var page []core.Binding
		page, err = c.server.client.Bindings(ctx, "", after, listPage)
		paceErr := c.pace(len(page))
		err = cmp.Or(err, paceErr)
		more = len(page) == listPage
		for i := 0; i < len(page) && err == nil; i++ {
			after = page[i].After()
			err = add(page[i].Filter, page[i].Queue, 0)
		}
	}
	for _, filter := range slices.Sorted(maps.Keys(topics)) {
		if err == nil {
			err = visit(filter, topics[filter])
		}
	}
	return err
}

// visitExisting visits the advisories with which a subscription to filter starts. As in ActiveMQ, they describe the
// existing queues, topics or consumers. A filter that is not one of those advisory topics has none.
func (c *Conn) visitExisting(queue, filter string, visit func(topic string, m *core.Stored) error) error {
	name, ok := strings.CutPrefix(filter, advisory.TopicPrefix)
	if !ok {
		return nil
	}
	q, err := c.client.Queue(c.conn.Context(), queue)
	if err != nil {
		return err
	}
	left := int64(core.DefaultMemoryMessages)
	if q.Config.InheritedFrom("max_messages") != "" && q.Config.MaxMessages > 0 {
		left = q.Config.MaxMessages
	}
	report := func(e event.Event) error {
		p, ok := advisory.Existing(c.client, &e, filter)
		if !ok || !(core.Target{Topic: p.Topic}).ReadableBy(c.client) {
			return nil
		}
		left--
		if left < 0 {
			return fmt.Errorf("%w: the existing destinations or consumers exceed the subscription's max_messages",
				ErrLimit)
		}
		var s core.Stored
		m := &p.Messages[0]
		record := message.AppendRecord(nil, m, m.ID, m.CountedBytes(), c.server.options.Broker.Now(), 0)
		if err := message.Decode(record, &s); err != nil {
			return err
		}
		return visit(p.Topic, &s)
	}
	switch {
	case name == "Queue":
		return c.visitQueues("", func(name string) error {
			return report(event.Event{Kind: event.QueueCreated, Queue: name})
		})
	case name == "Topic":
		return c.visitTopics(func(filter string, _ topicUse) error {
			return report(event.Event{Kind: event.QueueCreated, Topic: filter})
		})
	case strings.HasPrefix(name, "Consumer/"):
		counts := map[core.Target]int{}
		return c.visitConsumers(func(l *listing) error {
			t := core.Target{Queue: l.Consumer.Queue, Topic: l.Consumer.Topic}
			counts[t]++
			return report(l.started(counts[t]))
		})
	}
	return nil
}

// started returns the event for the start of the consumer, as the given one of its destination's consumers.
func (l *listing) started(number int) event.Event {
	return event.Event{
		Kind: event.ConsumerStarted, Queue: l.Consumer.Queue, Topic: l.Consumer.Topic, User: l.User, Peer: &l.Peer,
		Consumer: &l.Consumer, Consumers: number,
	}
}
