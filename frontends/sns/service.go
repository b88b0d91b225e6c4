package sns

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/failures"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

// The service stores JSON in the records "sns/key", "sns/topic/NAME" and "sns/subscription/ID".
const (
	keyRecord           = prefix + "key"
	topicRecords        = prefix + "topic/"
	subscriptionRecords = prefix + "subscription/"
)

// The names of internal queues.
const (
	fifoQueues   = prefix + "fifo/" // followed by the topic's name
	outboxQueues = prefix + "http/" // see subscriptionRecord.outboxQueue
	// smsQueue never exists, so the core counts the copies for SMS subscriptions as discarded.
	smsQueue = prefix + "sms"
)

const (
	sweepInterval = time.Minute
	// objectBytes estimates the memory of a topic or subscription, apart from the text in its record.
	objectBytes = 1 << 10
)

// service holds the topics and subscriptions while this node is the primary of shard 0.
//
// A change takes effect in memory as soon as the core has accepted its commit. The request then waits for that commit
// without holding the lock. If the commit fails, the engine stops, and the service with it. Creating or deleting an
// internal queue, and generating the signing key, do hold the lock until they finish.
type service struct {
	*Plugin
	broker   *core.Client
	operator *core.Client // the caller of an adminRequest; set before Plugin.running
	topics   sync.Map     // name to *topic; Publish reads it without the lock
	signer   atomic.Pointer[signer]
	inFlight requestMemory
	// Lets one request of each user wait for mu, so that a user cannot queue up ahead of the others.
	turns budget.Turns

	mu            sync.Mutex
	names         []string                 // of all topics, sorted
	subscriptions map[string]*subscription // by ID
	byOutbox      map[string]*subscription // the same, by the name that outboxQueue returns
	outboxes      *outboxRunner            // nil while Run is not active
	lastID        int64                    // the time in the newest subscription ID
}

// topic is an SNS topic. All fields but settings are guarded by service.mu.
type topic struct {
	settings      atomic.Pointer[topicSettings]
	active        *core.Subscribed
	subscriptions []*subscription // sorted by ID
}

func (s *service) topic(name string) *topic {
	v, _ := s.topics.Load(name)
	t, _ := v.(*topic)
	return t
}

// HasTopic reports whether a topic exists. The admin API checks the destination of a schedule with it.
func (s *service) HasTopic(name string) bool { return s.topic(name) != nil }

// search returns the position of a subscription ID in t.subscriptions, and whether it is there.
func (t *topic) search(id string) (int, bool) {
	return slices.BinarySearchFunc(t.subscriptions, id, func(s *subscription, id string) int {
		return strings.Compare(s.ID, id)
	})
}

// find returns the topic's subscription for the same queue as r, or nil. Any other endpoint can have one subscription for
// each user. Otherwise one user could take another's subscription, or choose its filter policy in advance.
func (t *topic) find(r *subscriptionRecord) *subscription {
	queue := queueName(&awswire.Endpoint{Lenient: true}, r.Endpoint)
	for _, s := range t.subscriptions {
		if s.Protocol != r.Protocol {
			continue
		}
		sameQueue := s.Protocol == protocolSQS && s.queue == queue
		sameEndpointAndUser := s.Endpoint == r.Endpoint && s.userName() == r.userName()
		if sameQueue || sameEndpointAndUser {
			return s
		}
	}
	return nil
}

// newID returns the ID for a new subscription. It is a UUID that starts with a time, so that IDs sort by age. The
// remaining 74 bits are random.
func (s *service) newID() string {
	id := core.NewMessageID()
	s.lastID = max(s.lastID+1, time.Now().UnixMilli())
	copy(id[:], binary.BigEndian.AppendUint64(nil, uint64(s.lastID))[2:])
	id[6] = id[6]&0x0f | 0x70 // version 7 of RFC 9562
	return id.String()
}

func openService(p *Plugin, broker *core.Client) (*service, error) {
	s := &service{Plugin: p, broker: broker, subscriptions: make(map[string]*subscription)}
	s.byOutbox = make(map[string]*subscription)
	s.inFlight.init(p.host.Memory)
	s.mu.Lock()
	defer s.mu.Unlock()
	err := load(broker, keyRecord, func(r keyPair) error {
		key, err := r.signer(p.config.CertificateURLBase)
		s.signer.Store(key)
		return err
	})
	if err == nil {
		err = load(broker, topicRecords, func(r topicRecord) error { return s.activateTopic(broker, r, nil) })
	}
	if err == nil {
		err = load(broker, subscriptionRecords, func(r subscriptionRecord) error {
			return s.activateSubscription(broker, r, nil)
		})
	}
	if err != nil {
		for _, name := range slices.Clone(s.names) {
			s.forgetTopic(name)
		}
		return nil, err
	}
	return s, nil
}

// load decodes the records whose names have a prefix, and passes each to use.
func load[R any](c *core.Client, prefix string, use func(R) error) error {
	var bad error
	err := c.Records(context.Background(), prefix, "", func(name string, value []byte) bool {
		var r R
		if bad = json.Unmarshal(value, &r); bad == nil {
			bad = use(r)
		}
		if bad != nil {
			bad = fmt.Errorf("record %q: %w: %v", name, core.ErrCorrupt, bad)
		}
		return bad == nil
	})
	return cmp.Or(err, bad)
}

// put adds a record to a transaction.
func put(tx *core.Tx, name string, record any) error {
	value, err := json.Marshal(record)
	if len(value) > core.MaxRecordValueBytes {
		return invalid("Attributes Reason: The attributes are larger than %d bytes in total", core.MaxRecordValueBytes)
	}
	if err != nil {
		return err
	}
	return tx.PutRecord(name, value)
}

// commit hands a transaction to the core without waiting for it. A nil transaction has nothing to commit.
func commit(tx *core.Tx) error {
	if tx == nil {
		return nil
	}
	return tx.CommitAsync(func([]core.Published, error) {})
}

// awaitChanges waits until the records of all topics and subscriptions are durable, as a read of them does.
func awaitChanges(ctx context.Context, c *core.Client) error {
	return c.Records(ctx, prefix, "", func(string, []byte) bool { return false })
}

// replace makes next the core's subscription in place of *active, which may be nil, and commits tx. It checks the quotas
// unless c acts as the broker. After an error, *active is unchanged.
func (s *service) replace(c *core.Client, active **core.Subscribed, next core.Subscription, tx *core.Tx) error {
	old := *active
	if old != nil && tx != nil {
		// Commit first. Otherwise, a publish that only old accepts could be confirmed, and a crash then restore old.
		if err := c.CheckSubscription(next, old); err != nil {
			return err
		}
		tx.NoteUnsubscribe(old)
		if err := commit(tx); err != nil {
			return err
		}
		return s.replace(s.broker, active, next, nil)
	}
	fresh, err := c.Subscribe(next, old)
	if err != nil {
		return err
	}
	if err := commit(tx); err != nil {
		fresh.Close() // it has replaced nothing
		return err
	}
	*active = fresh
	return nil
}

func textBytes(maps ...map[string]string) (n int) {
	for _, m := range maps {
		for name, value := range m {
			n += 64 + len(name) + len(value)
		}
	}
	return n
}

// saveTopic creates or changes a topic.
func (s *service) saveTopic(ctx context.Context, c *core.Client, r topicRecord) error {
	tx := c.Begin()
	if err := put(tx, topicRecords+r.Name, r); err != nil {
		return err
	}
	err := s.declareFIFOQueue(ctx, &r)
	if err == nil {
		err = s.activateTopic(c, r, tx)
	}
	if err != nil && s.topic(r.Name) == nil && isFIFO(r.Name) {
		s.deleteQueue(ctx, fifoQueues+r.Name)
	}
	return err
}

// declareFIFOQueue creates or updates the queue that deduplicates the messages of a FIFO topic.
func (s *service) declareFIFOQueue(ctx context.Context, r *topicRecord) error {
	if !isFIFO(r.Name) {
		return nil
	}
	want := settings.DefaultQueueConfig(settings.KindFIFO)
	want.ContentDedup = r.Attributes[attrContentDedup] == "true"
	want.Charge = settings.ChargeNone
	if r.Attributes[attrThroughputScope] == "MessageGroup" {
		want.DedupScope = settings.DedupGroup
	}
	q, _, err := s.broker.Declare(ctx, fifoQueues+r.Name, want)
	if err == nil && (q.Config.ContentDedup != want.ContentDedup || q.Config.DedupScope != want.DedupScope) {
		_, err = s.broker.Configure(ctx, q.Name, func(c *settings.QueueConfig) error {
			c.ContentDedup = want.ContentDedup
			c.DedupScope = want.DedupScope
			return nil
		})
	}
	return err
}

// activateTopic puts a topic's record into effect, and commits tx.
func (s *service) activateTopic(c *core.Client, r topicRecord, tx *core.Tx) error {
	parsed, err := parseTopic(s.aws, r)
	if err != nil {
		return err
	}
	next := core.Subscription{
		Topic: prefix + r.Name, User: r.User, MaxMessageBytes: parsed.maxBytes + maxSubjectBytes,
		MemoryBytes: objectBytes + 4*len(r.Name) + textBytes(r.Attributes, r.Tags) + len(r.DataProtectionPolicy),
	}
	if isFIFO(r.Name) {
		next.Queue = fifoQueues + r.Name
		next.MemoryBytes = next.MemoryBytes + 4*objectBytes
	}
	t := cmp.Or(s.topic(r.Name), new(topic))
	if err := s.replace(c, &t.active, next, tx); err != nil {
		return err
	}
	if t.settings.Swap(parsed) == nil {
		i, _ := slices.BinarySearch(s.names, r.Name)
		s.names = slices.Insert(s.names, i, r.Name)
		s.topics.Store(r.Name, t)
	}
	return nil
}

// deleteTopic deletes a topic and its subscriptions.
func (s *service) deleteTopic(ctx context.Context, c *core.Client, name string) error {
	tx := c.Begin()
	subscriptions := slices.Clone(s.topic(name).subscriptions)
	if err := tx.DropRecord(topicRecords + name); err != nil {
		return err
	}
	for _, sub := range subscriptions {
		if err := tx.DropRecord(subscriptionRecords + sub.ID); err != nil {
			return err
		}
	}
	tx.NoteUnsubscribe(s.topic(name).active)
	if err := commit(tx); err != nil {
		return err
	}
	s.forgetTopic(name)
	if isFIFO(name) {
		s.deleteQueue(ctx, fifoQueues+name)
	}
	// Deleting many queues would keep the lock for long, so leave those of the subscriptions to the sweep.
	s.requestSweep()
	return nil
}

func (s *service) forgetTopic(name string) {
	t := s.topic(name)
	for len(t.subscriptions) > 0 {
		s.forgetSubscription(t.subscriptions[len(t.subscriptions)-1])
	}
	t.active.Close()
	s.topics.Delete(name)
	i, _ := slices.BinarySearch(s.names, name)
	s.names = slices.Delete(s.names, i, i+1)
}

// deleteQueue deletes an internal queue. If that fails, a later sweep tries again.
func (s *service) deleteQueue(ctx context.Context, name string) {
	_ = s.broker.Delete(ctx, name)
}

// saveSubscription creates or changes a subscription. If notice is not empty, it is the type of a message that is sent to
// the endpoint.
func (s *service) saveSubscription(ctx context.Context, c *core.Client, r subscriptionRecord, notice string) error {
	old := s.subscriptions[r.ID]
	wasConfirmed := old != nil && old.State == stateConfirmed
	if r.State == stateConfirmed && !wasConfirmed {
		r.ConfirmedAt = s.host.Now().UnixMilli()
	}
	sub, err := parseSubscription(s.aws, r)
	if err != nil {
		return err
	}
	signedEnvelope := !sub.raw && !isFIFO(r.Topic)
	if sub.isHTTP() || signedEnvelope {
		if err := s.createKey(); err != nil {
			return err
		}
	}
	tx := c.Begin()
	if err := put(tx, subscriptionRecords+r.ID, r); err != nil {
		return err
	}
	if sub.isHTTP() && old == nil {
		err = declareOutbox(ctx, c, sub.queue)
	}
	if err == nil && notice != "" {
		err = tx.Publish(sub.queue, s.notice(sub, s.topic(r.Topic).settings.Load(), notice))
	}
	if err == nil {
		err = s.activateSubscription(c, r, tx)
	}
	if err != nil && sub.isHTTP() && s.subscriptions[r.ID] == nil {
		s.deleteQueue(ctx, sub.queue)
	}
	return err
}

// activateSubscription puts a subscription's record into effect, and commits tx.
func (s *service) activateSubscription(c *core.Client, r subscriptionRecord, tx *core.Tx) error {
	lenient := *s.aws
	lenient.Lenient = true // the region or the account may have changed since the record was written
	sub, err := parseSubscription(&lenient, r)
	if err != nil {
		return err
	}
	if sub.topic = s.topic(r.Topic); sub.topic == nil {
		return errNoTopic()
	}
	next := core.Subscription{
		Topic:           prefix + r.Topic,
		DeadLetterQueue: sub.deadLetterQueue,
		HoldingQueue:    r.holdingQueue(),
		User:            r.User,
		DeadLetterUser:  r.DeadLetterUser,
		Webhook:         r.isHTTP(),
		FilterPolicy:    r.describeFilter(),
		Cost:            sub.filter.Cost(),
		Copy:            func(o *core.Offer) core.Copy { return s.copyFor(sub, o) },
		MemoryBytes: objectBytes + 4*len(r.Topic) + 2*len(r.Endpoint) + len(r.URLBase) + textBytes(r.Attributes) +
			sub.filterBytes(),
	}
	if r.State == stateConfirmed {
		next.Queue = sub.queue
	}
	if sub.isHTTP() {
		next.MemoryBytes += outboxBytes
	}
	old := s.subscriptions[r.ID]
	active := &sub.active
	if old != nil {
		active = &old.active
		sub.outbox = old.outbox
	}
	if sub.isHTTP() {
		sub.outbox = cmp.Or(sub.outbox, new(outbox))
		sub.outbox.subscription.Store(sub) // before the first copy arrives
	}
	if err := s.replace(c, active, next, tx); err != nil {
		if sub.isHTTP() {
			sub.outbox.subscription.Store(old)
		}
		return err
	}
	sub.active = *active
	s.subscriptions[r.ID] = sub
	s.byOutbox[sub.outboxQueue()] = sub
	if i, found := sub.topic.search(r.ID); found {
		sub.topic.subscriptions[i] = sub
	} else {
		sub.topic.subscriptions = slices.Insert(sub.topic.subscriptions, i, sub)
	}
	if sub.isHTTP() {
		s.noteConfirmation(sub)
		s.outboxes.start(sub.outbox)
	}
	return nil
}

// deleteSubscription deletes a subscription with the messages that wait in its internal queues.
func (s *service) deleteSubscription(ctx context.Context, c *core.Client, sub *subscription) error {
	tx := c.Begin()
	_ = tx.DropRecord(subscriptionRecords + sub.ID) // cannot fail: the name is valid
	tx.NoteUnsubscribe(sub.active)
	if err := commit(tx); err != nil {
		return err
	}
	s.forgetSubscription(sub)
	if sub.isHTTP() {
		s.deleteQueue(ctx, sub.queue)
	}
	s.deleteQueue(ctx, sub.holdingQueue())
	return nil
}

func (s *service) forgetSubscription(sub *subscription) {
	sub.active.Close()
	s.broker.Failures().Clear(failures.Webhook, sub.confirmationID())
	if sub.outbox != nil && sub.outbox.stop != nil {
		sub.outbox.stop()
	}
	delete(s.subscriptions, sub.ID)
	delete(s.byOutbox, sub.outboxQueue())
	i, _ := sub.topic.search(sub.ID)
	sub.topic.subscriptions = slices.Delete(sub.topic.subscriptions, i, i+1)
}

// sweep deletes expired and ended subscriptions and leftover queues, and replaces the queues of FIFO
// topics that an operator has deleted. What fails is tried again by the next sweep.
func (s *service) sweep(ctx context.Context) {
	queues, err := s.broker.Queues(ctx, prefix, "", math.MaxInt32)
	if err != nil {
		return
	}

	// Collect the steps first. Each may wait for a commit, so the lock is released between them to let requests run.
	var steps []func()
	s.mu.Lock()
	used := make(map[string]bool) // a listed queue cannot belong to a later subscription, because IDs are not reused
	for id, sub := range s.subscriptions {
		used[sub.queue] = true
		used[sub.holdingQueue()] = true
		expired := sub.State != stateConfirmed && !sub.Declared && s.host.Now().UnixMilli() >= sub.TokenExpires
		if sub.State == stateEnding {
			steps = append(steps, func() { _ = s.deleteIfEnded(ctx, s.subscriptions[id]) })
		} else if expired {
			steps = append(steps, func() {
				if s.subscriptions[id] == sub {
					_ = s.deleteSubscription(ctx, s.broker, sub)
				}
			})
		}
	}
	for _, name := range s.names {
		_, hasQueue := slices.BinarySearch(queues, fifoQueues+name)
		if isFIFO(name) && !hasQueue {
			steps = append(steps, func() { _ = s.repairTopic(ctx, name) })
		}
	}
	s.mu.Unlock()

	for _, name := range queues {
		steps = append(steps, func() {
			leftover := s.topic(strings.TrimPrefix(name, fifoQueues)) == nil && !used[name]
			if leftover {
				s.deleteQueue(ctx, name)
			}
		})
	}

	for _, step := range steps {
		s.mu.Lock()
		step()
		s.mu.Unlock()
	}
}

// repairTopic creates the queue of a FIFO topic again.
func (s *service) repairTopic(ctx context.Context, name string) error {
	t := s.topic(name)
	if t == nil {
		return errNoTopic()
	}
	return s.declareFIFOQueue(ctx, &t.settings.Load().topicRecord)
}
