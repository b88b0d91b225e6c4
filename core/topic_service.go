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
	"github.com/leasemq/broker/core/internal/commit"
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
	if r := c.unchecked().router(onHomeShard); r != nil && s != nil {
		return r.Call(ctx, c, service, request)
	}
	h, err := c.Service(service)
	if err != nil {
		return nil, err
	}
	caller := c.caller.Load()
	if caller == nil || &caller.principal.OwnedPrefixes[0] != &s.prefixes[0] {
		// The new client is not local, because no interceptor has seen the messages that the call may publish.
		caller = &Client{Done: c.Done, engine: c.engine, principal: c.principal, service: service}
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
	// DeadLetterQueue gets the copy if Queue does not exist, is full, cannot take a message of that size, or is on another
	// shard. Like any dead letter, the copy is exempt from that queue's limits on size and length. A copy that neither
	// queue takes is counted as discarded, unless a full queue, or one on another shard, fails the publish.
	//
	// The queue is created on demand; see [Subscription.EnsureDeadLetterQueue].
	DeadLetterQueue string
	// HoldingQueue, if not empty, is an internal queue of the service. It is created on demand, and takes the place of a
	// DeadLetterQueue that its user cannot create or write to. The service must move its messages on, and delete it.
	// A FIFO DeadLetterQueue gets no copies directly while the HoldingQueue exists.
	HoldingQueue string
	// User is the user whose permissions and quotas apply, or nil for the operator. See [Client.User].
	User *access.User
	// DeadLetterUser, if not nil, has chosen DeadLetterQueue, so that this user's permissions apply to it instead of User's.
	DeadLetterUser *access.User
	// Webhook means that the service sends the copies out of the broker; see [Client.RefusedAsAnonymous].
	Webhook bool
	// Copy returns the subscriber's copy of a message. It runs concurrently with other publishes, without engine locks,
	// and may be called again for the same message.
	//
	// If Copy is nil, the value describes the topic itself, and only its memory is charged to User. Queue is then empty,
	// or a FIFO queue that makes the topic a FIFO topic. That queue stores no messages, but deduplicates and numbers them
	// for all subscriptions and bindings; see TopicResult.Ordered.
	Copy func(*Offer) Copy
	// MaxMessageBytes applies if Copy is nil. A larger message fails the publish with ErrTooLarge. Zero means no limit.
	MaxMessageBytes int
	FilterPolicy    string // describes which messages Copy selects, for taps and traces
	Cost            int    // the usual work of Copy, in the unit of selector.Selector.Cost
	MemoryBytes     int    // the memory that the service holds for the subscription
}

// Offer presents one published message to the subscriptions of a topic, one after the other.
type Offer struct {
	// Message must not be modified. On a FIFO topic, it has a group and a deduplication ID.
	Message *Message
	At      int64 // time of the publish, in Unix milliseconds
	// Steps is the work that Copy may do. Copy subtracts what it uses, and stops when the result is negative. It is then
	// called again with more steps, possibly after the publish has returned.
	Steps int
	// Shared is nil at first. The subscriptions may keep results in it that they all need, such as a parsed body.
	Shared any

	list *queueOpsList
	err  error // from Reserve
}

// Reserve must be called before Copy allocates n bytes for Shared. If it returns false, Copy must return at once, and will
// be called again when it is the publisher's turn to use that much memory.
func (o *Offer) Reserve(n int) bool {
	o.err = o.list.chargeWork(int64(n / encodedBytesPerWork))
	return o.err == nil
}

// Copy is one subscriber's copy of a message. The zero value means that the subscriber does not want the message.
type Copy struct {
	// Message is stored under an ID that differs from the published message's. A large body is stored once for
	// all copies that have the same slice.
	Message *Message
	// Insertion is the part of the body that differs between subscribers. The text must come after SequenceAt's placeholder.
	Insertion message.Insertion
	// Undeliverable, if not nil, names a limit of the subscriber that the copy exceeds. The copy goes to the dead-letter
	// queue, or else is discarded for that reason.
	Undeliverable *discard.Reason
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

// Authorize checks that c may create s, or that s.User may if it is set. That takes the same permissions as a binding,
// and the Write permission on the dead-letter queue. The error is ErrCrossShard if the home shard cannot store the
// messages of one of the queues.
func (s Subscription) Authorize(c *Client) error {
	if s.User != nil {
		c = c.engine.actAs(*s.User)
	}
	err := c.checkSubscribe(s.Topic)
	if s.Queue != "" {
		_, err = c.authorizeBind(s.Topic, s.Queue)
	}
	if err == nil && s.DeadLetterQueue != "" {
		err = c.checkDestination(settings.Destination{Queue: s.DeadLetterQueue})
		if err == nil {
			err = c.checkUnvalidated(s.DeadLetterQueue, Target{Topic: s.Topic})
		}
	}
	l := newOpsList(c)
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
	b, err := c.checkedBinding(s, old)
	if err != nil {
		return nil, err
	}
	if old != nil {
		old.next.Store(b)
		defer old.Close()
	}
	b.subscribed.charge(1)
	if s.Queue != "" || s.Copy == nil {
		c.engine.bindings.tree.Insert(s.Topic, b)
		c.engine.bindings.subscriptions.Store(b, nil)
	}
	return b.subscribed, nil
}

// CheckSubscription returns the error that [Client.Subscribe] would return, and changes nothing. It lets a service commit
// the change of a subscription before it activates the change; see [Tx.NoteUnsubscribe].
func (c *Client) CheckSubscription(s Subscription, old *Subscribed) error {
	_, err := c.checkedBinding(s, old)
	return err
}

// checkedBinding returns the inactive binding of a subscription that may replace old, which may be nil.
func (c *Client) checkedBinding(s Subscription, old *Subscribed) (*binding, error) {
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
		if err := e.deferred.checkReplace(old.binding, b); err != nil {
			return nil, err
		}
	}
	return b, nil
}

// admit checks the limits of the subscription's user.
func (s *Subscribed) admit(c *Client, old *Subscribed) error {
	e := s.engine
	b := s.binding
	more := b.memoryBytes()
	if old != nil && old.binding.memoryPayer() == b.memoryPayer() {
		more -= old.binding.memoryBytes()
	} else if s.counted() {
		if err := e.queueUsage.loadFor(c, quota.Subscriptions); err != nil {
			return err
		}
		if err := e.quotas.Check(b.payer, quota.Subscriptions, 1); err != nil {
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

// deadLetterUser returns the user who must be able to write to the dead-letter queue, or nil if there is none.
func (s *Subscribed) deadLetterUser() *access.User {
	if s == nil || s.DeadLetterQueue == "" {
		return nil
	}
	return cmp.Or(s.DeadLetterUser, s.User)
}

// checkDeadLetters checks that a user may pass the topic's messages to the subscription's dead-letter queue.
func (s *Subscribed) checkDeadLetters(user *Client) error {
	if err := user.checkSubscribe(s.Topic); err != nil {
		return err
	}
	return user.checkQueue(access.Write, s.DeadLetterQueue)
}

// counted reports whether s counts toward quota.Subscriptions.
func (s *Subscribed) counted() bool { return s.User != nil && s.Copy != nil }

func (s *Subscribed) charge(sign int) {
	s.engine.bindings.charge(s.binding, sign)
	if s.counted() {
		s.engine.quotas.Add(s.User.Name, quota.Subscriptions, int64(sign))
	}
}

// Close ends the subscription. It must be called at most once, and not after the subscription has been replaced. First commit
// the removal of its record; see [Tx.NoteUnsubscribe].
func (s *Subscribed) Close() {
	s.charge(-1)
	if s.Queue != "" || s.Copy == nil {
		s.engine.bindings.tree.Remove(s.Topic, s.binding)
		s.engine.bindings.subscriptions.Delete(s.binding)
	}
}

// AwaitCopies waits until the subscriptions have their copies of all earlier publishes, which are delayed if a user's
// subscriptions are costly. Call it before replacing or closing subscriptions whose queues must get those copies. It returns
// ErrQuota if that takes more than ten seconds.
func AwaitCopies(ctx context.Context, subscriptions ...*Subscribed) error {
	if len(subscriptions) == 0 {
		return nil
	}
	bindings := make([]*binding, len(subscriptions))
	for i, s := range subscriptions {
		bindings[i] = s.binding
	}
	return subscriptions[0].engine.deferred.await(ctx, bindings...)
}

// subscriberQueue looks up the named queue. It returns nil if there is no stored queue of that name.
func subscriberQueue(lookup func(name string) (*queue, error), name string) (*queue, error) {
	if name == "" {
		return nil, nil
	}
	q, err := lookup(name)
	unusable := err == nil && (q.isDeleted() || q.memory != nil)
	switch {
	case err == ErrNoQueue || unusable:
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

// isDuplicate reports whether a FIFO topic has seen message i before. It is valid after queueOpsList.check.
func (f *fanout) isDuplicate(i int) bool { return f.orders != nil && f.orders[i].duplicate }

// missedCopy says why a subscription's queue does not get a copy.
type missedCopy struct {
	reason discard.Reason
	queue  string
}

// noteDiscard records a discarded copy. It is counted only if the operation succeeds, and only once if that takes
// several attempts.
func (l *queueOpsList) noteDiscard(reason discard.Reason, queue string) {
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
	// common holds the large bodies that the copies share, keyed by the address of each body's first byte.
	// It is nil if there are fewer than commit.MinSharedBodyCopies subscribers.
	common map[*byte]*commit.SharedBody
	bytes  int // size of the encoded copies
}

// encodedBytesPerWork converts the size of a subscriber's copy to work; see queueOpsList.chargeWork.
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
	if len(subscribers) >= commit.MinSharedBodyCopies {
		c.common = make(map[*byte]*commit.SharedBody)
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
	// A delayed message was checked when it was sent.
	accepted := c.list.publisher == c.engine.broker || c.list.deferral.byWorker
	for i := range c.msgs {
		if size := c.base[i].size.bytes; t.MaxMessageBytes > 0 && size > int64(t.MaxMessageBytes) && !accepted {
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
	c.orders = make([]topicOrder, len(c.msgs))
	c.list.hasFIFOTopic = true
	p := queueOps{q: q}
	for i := range c.msgs {
		if c.msgs[i].Delay > 0 {
			return ErrFIFODelay
		}
		var d pendingMessage
		c.offers[i].Message, d = c.variantFor(i, q.config(), q.config().ContentDedup)
		d.rec = nil
		d.sharedBody = nil
		d.subscriber = true
		d.orderOnly = true
		p.pending = append(p.pending, d)
	}
	if d := c.publish.deferred; d != nil {
		c.orders[0].seq = d.seq // the original publish has deduplicated and numbered the message
		return nil
	}
	c.parts = append(c.parts, p)
	return nil
}

// add makes the copies for one subscription.
func (c *subscriberCopies) add(b *binding) error {
	s := b.subscribed
	reader := !b.mayBlock(c.engine, c.publish.Topic)
	optional := reader || c.publish.SkipFull
	for i := range c.offers {
		o := &c.offers[i]
		if o.Message.Delay > 0 {
			continue
		}
		var made Copy
		o.list = c.list
		o.err = nil
		finished, err := c.runFilter(c.list, b, i, message.ExtraSteps(int(c.base[i].counted)), func(extra int) int {
			o.Steps = s.Cost + extra
			made = s.Copy(o)
			return o.Steps
		})
		if err := cmp.Or(o.err, err); err != nil {
			return err
		}
		if err := c.list.chargeWork(int64(made.Work)); err != nil {
			return err
		}
		if !finished {
			continue
		}
		if made.Message == nil {
			c.outcomes.notSelected(i, b)
			continue
		}
		to, err := c.destination(b, i, &made)
		switch {
		case errors.Is(err, ErrCrossShard) && optional:
			c.list.noteDiscard(discard.NoQueue, s.Queue)
			c.outcomes.discarded(i, b, discard.NoQueue)
		case err != nil:
			return err
		case to.q != nil:
			if err := c.put(to, b, i, &made, reader); err != nil {
				return err
			}
		}
	}
	return nil
}

// copyDestination is the queue that gets a subscriber's copy.
type copyDestination struct {
	q            *queue
	deadLetter   bool // q is the subscription's dead-letter queue
	redirectable bool // the dead-letter queue is still to be tried if q is full
}

// destination returns the queue that gets a copy of message i. If there is none, it counts the copy as discarded,
// unless it returns an error.
func (c *subscriberCopies) destination(b *binding, i int, made *Copy) (copyDestination, error) {
	s := b.subscribed
	q, misplaced := subscriberQueue(c.list.queue, s.Queue)
	if misplaced != nil && !errors.Is(misplaced, ErrCrossShard) {
		return copyDestination{}, misplaced
	}
	valid := checkMessage(made.Message, &settings.QueueConfig{}) == nil
	fits := valid && q != nil && misplaced == nil && made.Undeliverable == nil
	if fits && !made.Message.Internal {
		size := sizeOfMessage(made.Message)
		size.bytes += int64(len(made.Insertion.Text))
		fits = size.check(q.config()) == nil
	}
	if fits && c.list.redirection.mayFit(b) {
		return copyDestination{q: q, redirectable: s.DeadLetterQueue != ""}, nil
	}
	reason := discard.TooLarge
	if q == nil {
		reason = discard.NoQueue
		s.noteMissingQueue()
	} else if made.Undeliverable != nil {
		reason = *made.Undeliverable
	}
	var dlq *queue
	var err error
	if valid && s.DeadLetterQueue != "" {
		dlq, err = s.deadLetterDestination(c.list)
	}
	switch {
	case errors.Is(err, ErrForbidden):
		reason = discard.Denied
	case err != nil:
		return copyDestination{}, err
	case dlq == nil || dlq == q:
	default:
		if fits {
			reason = discard.Overflow
		}
		c.outcomes.discarded(i, b, reason)
		return copyDestination{q: dlq, deadLetter: true}, nil
	}
	if fits {
		return copyDestination{q: q}, nil // the usual rules for a full queue apply
	}
	if misplaced == nil {
		c.list.noteDiscard(reason, s.Queue)
		c.outcomes.discarded(i, b, reason)
	}
	return copyDestination{}, misplaced
}

// redirection is the state of an operation that sends copies for full queues to their subscriptions' dead-letter queues.
type redirection struct {
	accepts map[*binding]int // for a Subscription whose queue was found to be full, the number of copies that fit

	// These fields describe the current attempt.
	offered  map[*binding]int // for the keys of accepts, the number of copies so far
	possible bool             // some pendingMessage is redirectable
}

func (r *redirection) beginAttempt() { *r = redirection{accepts: r.accepts} }

// mayFit reports whether a subscription's next copy should go to its queue. It returns false once the subscription has
// made as many copies as that queue accepted in an earlier attempt.
func (r *redirection) mayFit(b *binding) bool {
	limit, full := r.accepts[b]
	if !full {
		return true
	}
	if r.offered == nil {
		r.offered = make(map[*binding]int)
	}
	r.offered[b]++
	return r.offered[b] <= limit
}

// noteRefused reports whether a queue has refused a redirectable copy. If so, the next attempt sends that copy and the
// subscription's later ones to its dead-letter queue. The caller has locked and checked the queues.
func (r *redirection) noteRefused(parts []queueOps) (found bool) {
	if !r.possible {
		return false
	}
	refused := func(d pendingMessage) bool { return d.redirectable && d.skip == skipFull }
	for i := range parts {
		p := &parts[i]
		if !slices.ContainsFunc(p.pending, refused) {
			continue
		}
		if r.accepts == nil {
			r.accepts = make(map[*binding]int)
		}
		earlier := make(map[*binding]int)
		for _, d := range p.pending {
			if limit, full := r.accepts[d.via]; refused(d) && (!full || earlier[d.via] < limit) {
				r.accepts[d.via] = earlier[d.via]
				found = true
			}
			earlier[d.via]++
		}
		if p.q.loaded {
			p.q.startExpiryLocked() // see checkRequiredCopies
		}
	}
	return found
}

// put adds a copy of message i to its destination.
func (c *subscriberCopies) put(to copyDestination, b *binding, i int, made *Copy, reader bool) error {
	cfg := to.q.config()
	m := *made.Message
	if cfg.Kind == settings.KindFIFO {
		if to.deadLetter {
			// Other subscriptions may have the same dead-letter queue, and their copies are not duplicates.
			m.DedupID = ""
		}
		c.completeForFIFO(&m, false)
	} else if c.orders != nil {
		// As on AWS, only FIFO queues get the IDs of a FIFO topic.
		m.Group = ""
		m.DedupID = ""
	}
	d, size := c.encode(&m, i, made)
	d.assignLane(&m, cfg)
	c.address(&d, b, to.q, reader)
	if to.deadLetter {
		d.from = fromUndeliverable
		d.optional = c.publish.SkipFull // only a share can refuse a dead letter
	} else if to.redirectable {
		d.from = fromCopy
		d.redirectable = true
		c.list.redirection.possible = true
	}
	if last := len(c.parts) - 1; last >= 0 && c.parts[last].q == to.q {
		c.parts[last].pending = append(c.parts[last].pending, d)
		c.list.copies++
	} else {
		c.parts = append(c.parts, queueOps{q: to.q, pending: append(make([]pendingMessage, 0, len(c.msgs)-i), d)})
	}
	// Copies differ, so their memory must be limited while they are being made.
	c.bytes += size
	if (c.bytes > c.list.maxBytes() || c.list.copies > c.engine.sizes.maxCopies) && !c.list.deferral.byWorker {
		return c.list.deferLargest(slices.Concat(c.list.parts, c.parts))
	}
	return c.list.chargeWork(int64(size / encodedBytesPerWork))
}

// encode encodes m, which is made.Message as its queue needs it. It also returns the memory that the copy adds.
func (c *subscriberCopies) encode(m *Message, i int, made *Copy) (d pendingMessage, size int) {
	d = pendingMessage{id: NewMessageID(), at: c.base[i].at, copy: true, subscriber: true, op: int32(i)}
	if c.common != nil && len(m.Body) >= minDetachBytes {
		body := c.common[&m.Body[0]]
		if body == nil || body.Len() != len(m.Body) {
			body = commit.NewDetachedBody(m.Body)
			c.common[&m.Body[0]] = body
			size = body.Len()
		}
		d.encodeDetached(*m, body, made.Insertion, c.engine.clock)
	} else {
		m.Body = made.Insertion.Apply(m.Body)
		if body := c.msgs[i].Body; c.base[i].sharedBody != nil && len(body) == len(m.Body) && &body[0] == &m.Body[0] {
			d.sharedBody = c.base[i].sharedBody
		}
		d.counted = int64(m.CountedBytes())
		d.encode(m, c.engine.clock)
	}
	if made.SequenceAt > 0 {
		d.sequenceFromEnd = int32(len(m.Body) - made.SequenceAt)
	}
	return d, size + editOverhead + len(d.rec)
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
			if _, err := p.q.dedup.findDuplicates(p.q.engine.dedup, p.q.journal.QID(), p.pending); err != nil {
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
func numberTopicMessages(batch *commit.Batch, parts []queueOps) {
	eachOrdered(parts, func(d *pendingMessage) {
		if d.orderOnly && !d.order.duplicate {
			d.seq = batch.TakeSeq()
			d.order.seq = d.seq
		}
	})
	eachOrdered(parts, func(d *pendingMessage) {
		buf := d.rec
		if d.sharedBody != nil && d.sharedBody.Detached() != nil {
			buf = d.sharedBody.Detached()
		}
		if at := len(buf) - int(d.sequenceFromEnd); d.sequenceFromEnd >= SequenceDigits {
			d.order.seq.AppendPadded(buf[at:at])
		}
	})
}
