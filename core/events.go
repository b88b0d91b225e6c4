package core

import (
	"cmp"
	"errors"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"unsafe"

	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/internal/printable"
)

// maxEventNameBytes bounds the memory that buffered events hold.
const maxEventNameBytes = 1024

// eventSource detects the conditions that observers ask about, and emits the events on its bus.
type eventSource struct {
	event.Bus
	consumers consumerCounts
	noSpace   recentTargets
	// These flags say which optional work the observers need: tracking connections (presence), checking for full or
	// stalled queues (backlogs), and detecting messages that have no consumer (unconsumed).
	presence, backlogs, unconsumed bool
}

func (s *eventSource) open(observers []event.Observer, log *slog.Logger) {
	s.Start(observers, log)
	s.consumers.totals = make(map[Target]int)
	s.backlogs = s.Wants(event.QueueFull) || s.Wants(event.SlowConsumer)
	s.unconsumed = s.Wants(event.NoConsumer)
	s.presence = slices.ContainsFunc([]string{
		event.Connected, event.Disconnected, event.ConsumerStarted, event.ConsumerStopped,
		event.SlowConsumer, event.NoConsumer,
	}, s.Wants)
}

// recordTopic returns the topic of an encoded message, or "". The result shares memory with rec.
func recordTopic(rec []byte) string {
	var s Stored
	if rec == nil || message.Decode(rec, &s) != nil {
		return ""
	}
	return unsafe.String(unsafe.SliceData(s.Topic), len(s.Topic))
}

// eventName copies a client-supplied name for use in an event, truncating it to maxEventNameBytes.
func eventName(name string) string {
	return strings.Clone(printable.Truncate(name, maxEventNameBytes, ""))
}

// eventMoved is the kind of event for a message that a move or redrive takes to another queue. Only traces show it.
const eventMoved = "moved"

// queueEvent describes a change to a queue, or to one of its messages.
type queueEvent struct {
	kind  string // see event.Event.Kind
	queue string
	rec   []byte // the encoded message; nil if it has not been read, or if the event concerns the whole queue

	// The remaining fields are optional, and only traces show them.
	seq      Seq
	by       *inspect.Client
	reason   string
	from, to string // see activity.Event
	due      int64  // when a delayed message becomes ready
	count    int64  // messages that are discarded with the whole queue
}

// recordEvent passes an event to the observers and to the queue's traces when the batch commits. The caller holds the
// sequencer lock.
func (e *Engine) recordEvent(batch *commit.Batch, ev *queueEvent) {
	if e.histories.isHistory(ev.queue) {
		return
	}
	if e.events.Wants(ev.kind) {
		e.recordForObservers(batch, ev.kind, ev.queue, ev.rec)
	}
	if !e.activity.TracesQueue(ev.queue) {
		return
	}
	if kind := ev.traceKind(); kind != "" && e.activity.Admit(ev.queue) {
		batch.AddTraceEvent(ev.forTrace(kind, e.clock.Now()))
	}
}

func (e *Engine) recordForObservers(batch *commit.Batch, kind, queue string, rec []byte) {
	if e.shard != HomeShard && (kind == event.QueueCreated || kind == event.QueueDeleted) {
		return // every shard has a copy of each queue, but the cluster must report the change only once
	}
	topic := recordTopic(rec)
	if e.names.reservedTopic(topic) {
		return
	}
	ev := event.Event{Kind: kind, Queue: queue, ID: message.RecordID(rec), At: e.clock.Now()}
	if kind != event.Published && kind != event.Deleted {
		ev.Topic = eventName(topic)
	}
	if kind == event.DeadLettered || kind == event.Expired || kind == event.NoConsumer {
		ev.Headers = message.RecordHeaders(rec)
	}
	batch.AddEvent(ev)
}

// recordDiscard counts and reports a message that the batch deletes without an acknowledgement. The record and the
// client that caused the discard may be nil.
func (q *queue) recordDiscard(batch *commit.Batch, seq Seq, rec []byte, reason discard.Reason, by *inspect.Client) {
	if q.historyOf != "" {
		return
	}
	kind := event.Discarded
	if reason == discard.Expired || reason == discard.Retention {
		kind = event.Expired
	}
	q.engine.discards.Add(reason, q.name, 1)
	q.engine.recordEvent(batch, &queueEvent{kind: kind, queue: q.name, rec: rec, seq: seq, by: by, reason: reason.String()})
}

const (
	backlogReportMS = 1000   // minimum interval between two reports that the same queue is full or stalled
	stalledAfterMS  = 5000   // how long subscribers may leave ready messages untouched before they count as slow
	pollerPresentMS = 60_000 // how long a polling client, as in SQS, counts as a consumer after its last request
)

// backlogWatch holds one queue's state for event.QueueFull, event.SlowConsumer and event.NoConsumer. These conditions
// are checked only when a message arrives, so they need no timer. Engine.Explain uses the state too.
// Times are in Unix milliseconds. The queue lock guards it.
type backlogWatch struct {
	ackedAt   int64 // when a consumer last deleted a message
	startedAt int64 // time of the first delivery after ackedAt
	// When a subscriber last got no lease, and a polling client no message, for lack of memory.
	leaseRefusedAt, pollRefusedAt int64
	starvedAt                     int64  // when a consumer without a selector last found no message
	starvedUser                   string // of that consumer
	demanded                      bool   // the queue is in queueTable.demanded
	reportedAt                    int64  // when the queue was last reported as full or stalled
}

// receiveWatch is like backlogWatch for the state that a receive updates without the queue lock.
type receiveWatch struct {
	polledAt atomic.Int64                   // time of the last polling receive (one without an Owner)
	poller   atomic.Pointer[inspect.Client] // who made that receive
	// unreadSince is the arrival time of the first message published since the last receive. It is 0 if no message has
	// arrived since that receive. A time far in the past suggests that the consumers have stalled.
	unreadSince atomic.Int64
}

// noteReceive records that a consumer is asking q for messages.
func (s *eventSource) noteReceive(q *queue, o *ReceiveOptions) {
	if s.backlogs {
		q.receives.unreadSince.Store(0)
	}
	if o.Owner == nil {
		q.receives.poller.Store(o.client.receiver())
		q.receives.polledAt.Store(q.engine.Now())
	}
}

// checkBacklog emits events when messages are published to a queue that is full or has stalled consumers. These events
// do not wait for a commit, because the publish may be refused and never commit. The caller holds q.mu.
func (s *eventSource) checkBacklog(q *queue, pending []pendingMessage) {
	if !s.backlogs {
		return
	}
	var n, size int64
	var last []byte
	for i := range pending {
		d := &pending[i]
		if !d.isDuplicate() && d.skip != skipDuplicate && !q.engine.names.reservedTopic(recordTopic(d.rec)) {
			n++
			size += d.counted
			last = d.rec
		}
	}
	if n == 0 {
		return
	}
	w := &q.backlog
	now := q.engine.Now()
	since := q.receives.unreadSince.Load()
	if since == 0 {
		since = now
		q.receives.unreadSince.Store(now)
	}
	if now-w.reportedAt < backlogReportMS {
		return
	}
	report := func(kind string) {
		w.reportedAt = now
		s.Emit(event.Event{Kind: kind, Queue: q.name, Topic: eventName(recordTopic(last)), At: now})
	}
	full := q.wouldExceedLocked(n, size)
	exceedsShare := q.memory == nil && q.checkSpaceLocked(size) != nil
	if full || exceedsShare {
		report(event.QueueFull)
	}
	// A queue with selectors never counts as stalled, because its ready messages may simply match no selector.
	stalled := now-since >= stalledAfterMS && q.lanes.Available() &&
		len(q.dispatch.Selectors.Cursors) == 0 && !q.rec.Config.Paused() && q.dispatch.Waiters.Paced.Len() == 0
	fullSubscription := full && q.engine.names.reservedQueue(q.name)
	stalledSubscriber := stalled && s.subscribed(q)
	if fullSubscription || stalledSubscriber {
		report(event.SlowConsumer)
	}
}

// reportNoSpace emits event.QueueFull for the destination of a publish, if err says that the store or disk is full.
func (e *Engine) reportNoSpace(to Target, err error) {
	if !errors.Is(err, ErrDiskFull) || !e.events.Wants(event.QueueFull) || e.names.reservedTopic(to.Topic) {
		return
	}
	to = Target{Queue: eventName(to.Queue), Topic: eventName(to.Topic)}
	if now := e.Now(); e.events.noSpace.add(to, now) {
		e.events.Emit(event.Event{Kind: event.QueueFull, Queue: to.Queue, Topic: to.Topic, At: now})
	}
}

// maxRecentTargets bounds the memory of recentTargets, because a publisher can name any number of topics.
const maxRecentTargets = 1000

// recentTargets holds the destinations that have been reported in the current interval of backlogReportMS.
type recentTargets struct {
	mu      sync.Mutex
	since   int64
	targets map[Target]bool
}

// add adds t, and reports whether it was new and there was room for it.
func (r *recentTargets) add(t Target, now int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.targets == nil || now-r.since >= backlogReportMS {
		r.since = now
		r.targets = map[Target]bool{}
	}
	if r.targets[t] || len(r.targets) >= maxRecentTargets {
		return false
	}
	r.targets[t] = true
	return true
}

// checkConsumers records event.NoConsumer if a message enters an ordinary queue that nobody consumes. The caller holds
// the sequencer lock.
func (s *eventSource) checkConsumers(batch *commit.Batch, q *queue, rec []byte) {
	e := q.engine
	if s.unconsumed && !e.names.reservedQueue(q.name) &&
		e.Now()-q.receives.polledAt.Load() > pollerPresentMS && !s.subscribed(q) {
		e.recordEvent(batch, &queueEvent{kind: event.NoConsumer, queue: q.name, rec: rec})
	}
}

// subscribed reports whether a client of any shard has a subscription to q.
func (s *eventSource) subscribed(q *queue) bool {
	return q.use.forwarded.Load() > 0 || s.consumers.ofQueue(q.name) > 0
}

// reportUnrouted emits event.NoConsumer for the messages of a topic publish that matches no binding.
func (s *eventSource) reportUnrouted(f *fanout) {
	if !s.unconsumed || f.engine.names.reservedTopic(f.publish.Topic) {
		return
	}
	for i := range f.msgs {
		if m := &f.msgs[i]; !m.Internal && m.Delay <= 0 {
			s.Emit(event.Event{
				Kind:    event.NoConsumer,
				Topic:   eventName(m.Topic),
				ID:      m.ID,
				At:      f.base[i].at,
				Headers: message.RecordHeaders(f.base[i].rec),
			})
		}
	}
}

// Presence reports one connection and its subscriptions to observers. It is not safe for concurrent use.
type Presence struct {
	client    *Client
	peer      *event.Peer
	consumers map[event.Consumer][]string // the IDs of equal consumers
	started   int                         // number of consumer IDs assigned so far
}

// SetSubscriptions replaces the connection's list of subscriptions, and emits an event for each one added or removed.
// A consumer without an ID gets one. If several such consumers are equal, list each of them.
func (p *Presence) SetSubscriptions(consumers []event.Consumer) {
	current := make(map[event.Consumer][]string, len(consumers))
	for _, t := range consumers {
		var id string
		if ids := p.consumers[t]; len(ids) > 0 {
			id = ids[0]
			p.consumers[t] = ids[1:]
		} else {
			id = p.start(t)
		}
		current[t] = append(current[t], id)
	}
	for t, ids := range p.consumers {
		for _, id := range ids {
			p.count(event.ConsumerStopped, t, id, -1)
		}
	}
	p.consumers = current
}

// Add reports one more subscription, in constant time.
func (p *Presence) Add(t event.Consumer) {
	if p.consumers == nil {
		p.consumers = map[event.Consumer][]string{}
	}
	p.consumers[t] = append(p.consumers[t], p.start(t))
}

// Remove undoes Add. After Close, it does nothing.
func (p *Presence) Remove(t event.Consumer) {
	ids := p.consumers[t]
	if len(ids) == 0 {
		return
	}
	last := len(ids) - 1
	p.consumers[t] = ids[:last]
	if last == 0 {
		delete(p.consumers, t)
	}
	p.count(event.ConsumerStopped, t, ids[last], -1)
}

// start reports a new consumer, and returns its ID.
func (p *Presence) start(t event.Consumer) string {
	p.started++
	id := cmp.Or(t.ID, p.peer.ID+":-1:"+strconv.Itoa(p.started))
	p.count(event.ConsumerStarted, t, id, 1)
	return id
}

// Close ends the remaining subscriptions and emits event.Disconnected.
func (p *Presence) Close() {
	p.SetSubscriptions(nil)
	p.emit(event.Event{Kind: event.Disconnected})
}

func (p *Presence) count(kind string, t event.Consumer, id string, delta int) {
	if e := p.client.engine; !e.names.reservedTopic(t.Topic) {
		elsewhere := e.subscribersElsewhere(t.Queue)
		e.events.consumers.add(Target{Queue: t.Queue, Topic: t.Topic}, delta, func(total int) {
			t.ID = id
			t.Queue = eventName(t.Queue)
			t.Topic = eventName(t.Topic)
			p.emit(event.Event{Kind: kind, Queue: t.Queue, Topic: t.Topic, Consumer: &t, Consumers: total + elsewhere})
		})
	}
}

func (p *Presence) emit(ev event.Event) {
	e := p.client.engine
	ev.Peer = p.peer
	ev.User = eventName(p.client.principal.Name)
	ev.At = e.Now()
	e.events.Emit(ev)
}

// consumerCounts counts the subscriptions of connected clients for each queue or topic filter. It supplies
// event.Event.Consumers. An observer could not keep these counts itself, because events are dropped when the observer
// falls behind.
type consumerCounts struct {
	mu     sync.RWMutex
	totals map[Target]int
}

// add changes the number of consumers of t by delta and passes the new total to report. It holds the lock during that
// call, so that totals are reported in order.
func (c *consumerCounts) add(t Target, delta int, report func(total int)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.totals[t] += delta
	if c.totals[t] == 0 {
		delete(c.totals, t)
	}
	report(c.totals[t])
}

func (c *consumerCounts) ofQueue(name string) int {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.totals[Target{Queue: name}]
}
