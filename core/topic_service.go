package core

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/settings"
)

// A TopicService manages a [Subscription] for each subscriber of the topics "NAME/...", as Amazon SNS does. It runs on
// the home shard, stores its state in records, and owns the internal queues "NAME/...".
type TopicService interface {
	// OpenTopics loads the service's state and passes its subscriptions to [Client.Subscribe]. The client acts as the
	// broker. The engine calls OpenTopics before the first call and before the first publish to one of the topics, so no
	// message can miss a subscription. After an error, it must leave no subscription open; it is then called again.
	OpenTopics(*Client) (CallHandler, error)
}

// A CallHandler serves [Client.Call]. The service defines the fields of requests and responses.
type CallHandler interface {
	// ServeCall runs concurrently for any number of clients. It must not keep the request.
	ServeCall(ctx context.Context, c *Client, request [][]byte) (response [][]byte, err error)
}

// topicService opens a TopicService on first use.
type topicService struct {
	TopicService
	prefixes []string // has one entry, "NAME/"
	opening  sync.Mutex
	handler  atomic.Pointer[CallHandler]
}

func (s *topicService) open(e *Engine) (CallHandler, error) {
	if h := s.handler.Load(); h != nil {
		return *h, nil
	}
	s.opening.Lock()
	defer s.opening.Unlock()
	if h := s.handler.Load(); h != nil {
		return *h, nil
	}
	h, err := s.OpenTopics(e.Client(Principal{Broker: true, OwnedPrefixes: s.prefixes}))
	if err == nil {
		s.handler.Store(&h)
	}
	return h, err
}

// openService opens the service that manages a topic, if there is one.
func (e *Engine) openService(topic string) (err error) {
	if name, _, _ := strings.Cut(topic, "/"); e.services[name] != nil {
		_, err = e.services[name].open(e)
	}
	return err
}

// Service opens the named [TopicService] and returns its handler. It returns ErrNoService if there is no such service, or
// if this is not the home shard.
func (c *Client) Service(name string) (CallHandler, error) {
	if s := c.engine.services[name]; s != nil && c.engine.shard == HomeShard {
		return s.open(c.engine)
	}
	return nil, ErrNoService
}

// Call passes a request to the named [TopicService] on the home shard, which serves it with the client's permissions. It
// returns ErrNoService if there is no such service.
func (c *Client) Call(ctx context.Context, service string, request [][]byte) ([][]byte, error) {
	s := c.engine.services[service]
	if r := c.homeRouter(); r != nil && s != nil {
		return r.Call(ctx, c, service, request)
	}
	h, err := c.Service(service)
	if err != nil {
		return nil, err
	}
	caller := c.caller.Load()
	if caller == nil || &caller.principal.OwnedPrefixes[0] != &s.prefixes[0] {
		// The new client is not local, because no interceptor has seen the messages that the call may publish.
		caller = &Client{Done: c.Done, engine: c.engine, principal: c.principal}
		caller.principal.OwnedPrefixes = s.prefixes
		c.caller.Store(caller)
	}
	return h.ServeCall(ctx, caller, request)
}

// Subscription sends copies of a topic's messages to a queue. It differs from a [Binding] in three ways: its
// [TopicService] stores it, it finds its queue by name at each publish, and the service selects and forms each copy.
// Permissions, quotas and full queues have the same effect as for a binding.
type Subscription struct {
	Topic string
	// Queue need not exist. If it is empty, the subscription gets no messages and only reserves MemoryBytes.
	Queue string
	// DeadLetterQueue gets the copy if Queue does not exist, cannot take a message of that size, or is on another shard.
	// A copy that neither queue takes is counted as discarded. The exception is a queue on another shard, which fails the
	// publish whenever a full queue would.
	DeadLetterQueue string
	// User is the user whose permissions and quotas apply, or nil for the operator. See [Client.User].
	User *access.User
	// Copy returns the subscriber's copy of a message. It runs concurrently with other publishes, without engine locks,
	// and may be called again for the same message.
	//
	// If Copy is nil, the value describes the topic itself, and only its memory is charged to User. Queue is then empty,
	// or a FIFO queue that makes the topic a FIFO topic. That queue stores no messages, but deduplicates and numbers them
	// for all subscriptions and bindings; see TopicResult.Ordered.
	Copy func(*Offer) Copy
	// MaxMessageBytes applies if Copy is nil. A larger message fails the publish with ErrTooLarge. Zero means no limit.
	MaxMessageBytes int
	Cost            int // the usual work of Copy, in the unit of selector.Selector.Cost
	MemoryBytes     int // the memory that the service holds for the subscription
}

// Offer presents one published message to the subscriptions of a topic, one after the other.
type Offer struct {
	// Message must not be modified. On a FIFO topic, it has a group and a deduplication ID.
	Message *Message
	At      int64 // time of the publish, in Unix milliseconds
	// Steps is the work that Copy may do. Copy subtracts what it uses, and stops when the result is negative. The
	// subscription then misses the message, which is counted as discarded.
	Steps int
	// Shared is nil at first. The subscriptions may keep results in it that they all need, such as a parsed body.
	Shared any

	list *queueOpsList
	err  error // from Reserve
}

// Reserve must be called before Copy allocates n bytes for Shared. If it returns false, Copy must return at once, and will
// be called again when it is the publisher's turn to use that much memory.
func (o *Offer) Reserve(n int) bool {
	o.err = o.list.spend(int64(n / encodedBytesPerWork))
	return o.err == nil
}

// Copy is one subscriber's copy of a message. The zero value means that the subscriber does not want the message.
type Copy struct {
	// Message is stored under an ID that differs from the published message's. Return the same pointer for equal copies, so
	// that a large message is encoded only once. A body that is the Offer's own is stored once for all queues.
	Message *Message
	// Undeliverable sends the copy to the dead-letter queue, because it exceeds a limit of the subscriber.
	Undeliverable bool
	// SequenceAt, if positive, is the offset of a placeholder of SequenceDigits bytes in Message.Body. On a FIFO topic, the
	// engine overwrites the placeholder with the message's sequence number. The body must not be the Offer's own.
	SequenceAt int
	// Work is the unusual work that the copy took, such as signing. One unit stands for an ordinary copy. A publish with
	// much work waits for its user's turn.
	Work int
}

// SequenceDigits is the number of decimal digits that any [Seq] fits in.
const SequenceDigits = 20

// Subscribed is an active [Subscription].
type Subscribed struct {
	Subscription
	engine  *Engine
	binding *binding
	next    atomic.Pointer[binding] // the binding that replaces this one, if any
}

// AuthorizeSubscription checks that c may create s, or that s.User may if it is set. That takes the same permissions as a binding,
// and the Write permission on the dead-letter queue. The error is ErrCrossShard if the home shard cannot store the
// messages of one of the queues.
func (c *Client) AuthorizeSubscription(s Subscription) error {
	if s.User != nil {
		c = c.engine.actAs(*s.User)
	}
	err := c.checkSubscribe(s.Topic)
	if s.Queue != "" {
		err = c.authorizeBind(s.Topic, s.Queue)
	}
	if err == nil && s.DeadLetterQueue != "" {
		err = c.checkDestination(settings.Destination{Queue: s.DeadLetterQueue})
	}
	l := queueOpsList{publisher: c}
	defer l.end()
	for _, name := range []string{s.Queue, s.DeadLetterQueue} {
		if err == nil {
			_, err = subscriberQueue(l.queue, name)
		}
	}
	return c.auditDenial(err)
}

// Subscribe activates a subscription to a topic of the client's [TopicService]. If old is not nil, s replaces it, and every
// publish reaches exactly one of the two. Subscribe returns ErrQuota if s exceeds a limit of its user, unless the client
// acts as the broker.
func (c *Client) Subscribe(s Subscription, old *Subscribed) (*Subscribed, error) {
	if match.CheckTopic(s.Topic) != nil || !hasAnyPrefix(s.Topic, c.principal.OwnedPrefixes) {
		return nil, ErrInvalidTopic
	}
	e := c.engine
	b := &binding{Binding: Binding{Filter: s.Topic, Queue: cmp.Or(s.Queue, s.Topic)}, operator: s.User == nil}
	b.subscribed = &Subscribed{Subscription: s, engine: e, binding: b}
	if b.subscribed.counted() {
		b.setUsers([]access.User{*s.User})
	} else if s.User != nil {
		b.payer = s.User.Name
	}
	if !c.principal.Broker {
		if err := b.subscribed.admit(c, old); err != nil {
			return nil, err
		}
	}
	if old != nil {
		old.next.Store(b)
		defer old.Close()
	}
	b.subscribed.charge(1)
	if s.Queue != "" || s.Copy == nil {
		e.bindings.tree.Insert(s.Topic, b)
	}
	return b.subscribed, nil
}

// admit checks the limits of the subscription's user.
func (s *Subscribed) admit(c *Client, old *Subscribed) error {
	e, b := s.engine, s.binding
	more := b.memoryBytes()
	if old != nil && old.binding.memoryPayer() == b.memoryPayer() {
		more -= old.binding.memoryBytes()
	} else if s.counted() {
		if err := cmp.Or(e.queueUsage.loadFor(c, quota.Subscriptions), e.quotas.Check(b.payer, quota.Subscriptions, 1)); err != nil {
			return err
		}
	}
	if s.Queue != "" {
		if err := e.admitFanout(b); err != nil {
			return err
		}
	}
	return e.stored.Admit(b.memoryPayer(), more)
}

// counted reports whether s counts toward quota.Subscriptions.
func (s *Subscribed) counted() bool { return s.User != nil && s.Copy != nil }

func (s *Subscribed) charge(sign int) {
	s.engine.bindings.charge(s.binding, sign)
	if s.counted() {
		s.engine.quotas.Add(s.User.Name, quota.Subscriptions, int64(sign))
	}
}

// Close ends the subscription. It must be called at most once, and not after the subscription has been replaced.
func (s *Subscribed) Close() {
	s.charge(-1)
	if s.Queue != "" || s.Copy == nil {
		s.engine.bindings.tree.Remove(s.Topic, s.binding)
	}
}

// subscriberQueue looks up the named queue. It returns nil if there is no stored queue of that name.
func subscriberQueue(lookup func(name string) (*queue, error), name string) (*queue, error) {
	if name == "" {
		return nil, nil
	}
	q, err := lookup(name)
	switch {
	case err == ErrNoQueue || err == nil && (q.isDeleted() || q.memory != nil):
		return nil, nil
	case err != nil:
		return nil, err
	}
	return q, checkBindable(q.shared.Load())
}

// topicOrder is the outcome of one message on a FIFO topic. All copies of the message point to it.
type topicOrder struct {
	duplicate bool
	seq       Seq
}

// isDuplicate reports whether a FIFO topic has seen message i before. It is valid after checkOps.
func (f *fanout) isDuplicate(i int) bool { return f.orders != nil && f.orders[i].duplicate }

// missedCopy says why a subscription's queue does not get a copy.
type missedCopy struct {
	reason discard.Reason
	queue  string
}

// miss records a discarded copy. It is counted only if the operation succeeds, and only once if that takes several attempts.
func (l *queueOpsList) miss(reason discard.Reason, queue string) {
	if l.missed == nil {
		l.missed = make(map[missedCopy]int64)
	}
	l.missed[missedCopy{reason, queue}]++
}

// subscriberCopies makes the copies of one fanout for its subscriptions.
type subscriberCopies struct {
	*fanout
	list  *queueOpsList
	parts []queueOps
	large map[largeCopy]pendingMessage // encoded copies that are too large to encode for each queue

	// The sizes of the encoded copies that the publish must store, and of those that it may omit.
	required, optional int
	optionalByPayer    map[string]int
}

type largeCopy struct {
	*Message
	group, dedupID string
}

// encodedBytesPerWork converts the size of a subscriber's copy to work; see queueOpsList.spend.
const encodedBytesPerWork = 512

// addSubscribers adds the copies for subscriptions to parts, which holds those for bindings.
func (f *fanout) addSubscribers(l *queueOpsList, parts []queueOps, subscribers []*binding) ([]queueOps, error) {
	c := subscriberCopies{fanout: f, list: l, parts: parts}
	if f.offers == nil {
		f.offers = make([]Offer, len(f.msgs))
		for i := range f.offers {
			f.offers[i] = Offer{Message: &f.msgs[i], At: f.base[i].at}
		}
	}
	if i := slices.IndexFunc(subscribers, (*binding).describesTopic); i >= 0 {
		if err := c.applyTopic(subscribers[i].subscribed); err != nil {
			return nil, err
		}
		subscribers = slices.Delete(subscribers, i, i+1)
	}
	for _, b := range subscribers {
		if err := c.add(b); err != nil {
			return nil, err
		}
	}
	for i := 0; i < len(c.parts) && c.orders != nil; i++ {
		for j := range c.parts[i].pending {
			d := &c.parts[i].pending[j]
			d.order = &c.orders[d.op]
		}
	}
	// A queue may be locked only once, but bindings and dead letters can lead to the same queue as a subscription.
	slices.SortStableFunc(c.parts, func(a, b queueOps) int { return cmp.Compare(a.q.id, b.q.id) })
	merged := c.parts[:0]
	for _, p := range c.parts {
		if last := len(merged) - 1; last >= 0 && merged[last].q.id == p.q.id {
			merged[last].pending = append(merged[last].pending, p.pending...)
			l.copies += len(p.pending)
		} else {
			merged = append(merged, p)
		}
	}
	return merged, nil
}

// describesTopic reports whether b stands for a Subscription without a Copy function.
func (b *binding) describesTopic() bool { return b.subscribed != nil && b.subscribed.Copy == nil }

// applyTopic checks the topic's size limit. For a FIFO topic, it adds the entries that deduplicate and number the
// messages.
func (c *subscriberCopies) applyTopic(t *Subscribed) error {
	accepted := c.list.publisher == c.engine.broker // a delayed message was checked when it was sent
	for i := range c.msgs {
		if size := c.base[i].size; t.MaxMessageBytes > 0 && size > int64(t.MaxMessageBytes) && !accepted {
			return fmt.Errorf("%w: %d bytes exceeds the topic's limit of %d", ErrTooLarge, size, t.MaxMessageBytes)
		}
	}
	if t.Queue == "" {
		return nil
	}
	q, err := subscriberQueue(c.list.queue, t.Queue)
	if q == nil || err != nil {
		return fmt.Errorf("queue %q: %w", t.Queue, cmp.Or(err, ErrNoQueue))
	}
	c.orders, c.list.ordered = make([]topicOrder, len(c.msgs)), true
	p := queueOps{q: q}
	for i := range c.msgs {
		if c.msgs[i].Delay > 0 {
			return ErrFIFODelay
		}
		var d pendingMessage
		c.offers[i].Message, d = c.variantFor(i, q.config())
		d.rec, d.share, d.subscriber, d.orderOnly = nil, nil, true, true
		p.pending = append(p.pending, d)
	}
	c.parts = append(c.parts, p)
	return nil
}

// add makes the copies for one subscription.
func (c *subscriberCopies) add(b *binding) error {
	s, e := b.subscribed, c.engine
	optional := !b.mayBlock(e, c.publish.Topic) || c.publish.SkipFull
	for i := range c.offers {
		o := &c.offers[i]
		if o.Message.Delay > 0 {
			continue
		}
		if optional && c.optionalByPayer[b.payer]+c.optional > e.commitBytes/2 { // each payer gets half of what is left
			c.list.miss(discard.TooCostly, s.Queue)
			continue
		}
		extra := c.extraStepsLeft(b, i, message.ExtraSteps(int(c.base[i].counted)))
		o.Steps, o.list, o.err = s.Cost+extra, c.list, nil
		made := s.Copy(o)
		if o.err != nil {
			return o.err
		}
		if !c.chargeSteps(b, i, extra, o.Steps) || made.Message == nil {
			continue
		}
		if err := c.list.spend(int64(made.Work)); err != nil {
			return err
		}
		q, err := c.destination(b, &made)
		if err != nil && !optional {
			return err
		} else if err != nil {
			c.list.miss(discard.NoQueue, s.Queue)
		}
		if q == nil {
			err = c.countDiscarded(b, i, made.Message.Body, optional)
		} else {
			err = c.put(q, b, i, &made, optional)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// destination returns the queue that gets a copy. If there is none, it counts the copy as discarded, unless it
// returns an error. The queue is nil after an error.
func (c *subscriberCopies) destination(b *binding, made *Copy) (*queue, error) {
	s, e := b.subscribed, c.engine
	fits := func(q *queue) bool { return q != nil && checkMessage(made.Message, sizeLimit(q)) == nil }
	q, misplaced := subscriberQueue(c.list.queue, s.Queue)
	switch {
	case misplaced != nil && !errors.Is(misplaced, ErrCrossShard):
		return nil, misplaced
	case misplaced == nil && fits(q) && !made.Undeliverable:
		return q, nil
	}
	reason := discard.TooLarge
	if q == nil {
		reason = discard.NoQueue
	}
	if q, err := subscriberQueue(c.list.queue, s.DeadLetterQueue); err != nil {
		return nil, err
	} else if q != nil && s.User != nil && e.actAs(*s.User).CheckQueue(access.Write, q.name) != nil {
		reason = discard.Denied
	} else if fits(q) {
		return q, nil
	}
	if misplaced == nil {
		c.list.miss(reason, s.Queue)
	}
	return nil, misplaced
}

// sizeLimit returns a configuration with which checkMessage tests only a message's size for q.
func sizeLimit(q *queue) *settings.QueueConfig {
	return &settings.QueueConfig{MaxMessageBytes: q.config().MaxMessageBytes}
}

// put encodes a copy of message i for q.
func (c *subscriberCopies) put(q *queue, b *binding, i int, made *Copy, optional bool) error {
	cfg, m := q.config(), *made.Message
	if cfg.Kind == settings.KindFIFO {
		c.completeForFIFO(&m, cfg)
	} else if c.orders != nil {
		m.Group, m.DedupID = "", "" // as on AWS, only FIFO queues get the IDs of a FIFO topic
	}
	key := largeCopy{made.Message, m.Group, m.DedupID}
	d, encoded := c.large[key]
	if !encoded {
		counted := m.CountedBytes()
		d = pendingMessage{id: NewMessageID(), at: c.base[i].at, counted: int64(counted), copy: true, subscriber: true, op: int32(i)}
		if body := c.msgs[i].Body; c.base[i].share != nil && len(body) == len(m.Body) && &body[0] == &m.Body[0] {
			d.share = c.base[i].share
		} else if made.SequenceAt > 0 {
			d.sequenceFromEnd = int32(len(m.Body) - made.SequenceAt)
		}
		d.encode(&m, c.engine.clock)
		if len(m.Body) >= largeBodyBytes {
			if c.large == nil {
				c.large = make(map[largeCopy]pendingMessage)
			}
			c.large[key] = d
		}
	}
	size, _ := d.storedBytes()
	if !encoded {
		size = max(size, len(d.rec))
	}
	if err := c.count(b, size, optional); err != nil {
		return err
	}
	d.assignLane(&m, cfg)
	d.optional = optional
	if last := len(c.parts) - 1; last >= 0 && c.parts[last].q == q {
		c.parts[last].pending = append(c.parts[last].pending, d)
		c.list.copies++
	} else {
		c.parts = append(c.parts, queueOps{q: q, pending: append(make([]pendingMessage, 0, len(c.msgs)-i), d)})
	}
	return nil
}

// count accounts for a copy of n bytes. Copies differ, so their memory must be limited while they are being made.
func (c *subscriberCopies) count(b *binding, n int, optional bool) error {
	if optional {
		if c.optionalByPayer == nil {
			c.optionalByPayer = make(map[string]int)
		}
		share := max(n, c.engine.commitBytes/c.engine.maxCopies) // the number of copies is limited too
		c.optionalByPayer[b.payer] += share
		c.optional += share
	} else {
		c.required += n
		if c.required > c.engine.commitBytes+c.list.largest {
			return fmt.Errorf("%w: the publish has too many copies for subscriptions", ErrTooLarge)
		}
	}
	return c.list.spend(int64(n / encodedBytesPerWork))
}

// countDiscarded accounts for the work of forming a body for a copy of message i that no queue takes.
func (c *subscriberCopies) countDiscarded(b *binding, i int, body []byte, optional bool) error {
	switch original := c.msgs[i].Body; {
	case len(body) == 0, len(original) > 0 && &body[0] == &original[0]:
		return nil
	case optional:
		return c.count(b, len(body), true)
	}
	return c.list.spend(int64(len(body) / encodedBytesPerWork))
}

// eachOrdered calls visit for every pending message of a FIFO topic.
func eachOrdered(parts []queueOps, visit func(d *pendingMessage)) {
	for i := range parts {
		for j := range parts[i].pending {
			if d := &parts[i].pending[j]; d.order != nil {
				visit(d)
			}
		}
	}
}

// ordersTopic reports whether p is for the queue of a FIFO topic.
func (p *queueOps) ordersTopic() bool { return len(p.pending) > 0 && p.pending[0].orderOnly }

// skipTopicDuplicates discards all copies of the messages that a FIFO topic has seen before. It must precede the checks of
// the other queues, in which those copies would take the place of new messages.
func skipTopicDuplicates(parts []queueOps) error {
	for i := range parts {
		if p := &parts[i]; p.ordersTopic() && p.q.loaded {
			if _, err := p.q.dedup.findDuplicates(p.q.engine.dedup, p.q.journal.qid, p.pending); err != nil {
				return err
			}
			for _, d := range p.pending {
				d.order.duplicate = d.original != nil || d.sameAs != nil
			}
		}
	}
	eachOrdered(parts, func(d *pendingMessage) {
		if d.order.duplicate && !d.orderOnly {
			d.skip = skipDuplicate
		}
	})
	return nil
}

// numberTopicMessages gives the messages of FIFO topics their sequence numbers. The caller has begun a batch, so the
// numbers rise in the order in which the messages are stored.
func (e *Engine) numberTopicMessages(parts []queueOps) {
	eachOrdered(parts, func(d *pendingMessage) {
		if d.orderOnly && !d.order.duplicate {
			d.seq = e.seq.takeSeq()
			d.order.seq = d.seq
		}
	})
	eachOrdered(parts, func(d *pendingMessage) {
		if at := len(d.rec) - int(d.sequenceFromEnd); d.sequenceFromEnd >= SequenceDigits {
			d.order.seq.AppendPadded(d.rec[at:at])
		}
	})
}
