package core

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"unicode"
	"unsafe"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/loglimit"
)

var (
	// ErrRejected reports that an [Interceptor] rejected a message. It is wrapped in an error that gives the reason as
	// one short line of UTF-8, suitable for sending to the publisher.
	ErrRejected = errors.New("message rejected")
	// ErrInterceptorPanic reports that an [Interceptor] panicked. Only the current operation fails.
	ErrInterceptorPanic = errors.New("internal error in a broker plugin")
)

// An InterceptError says which message caused an [Interceptor] to fail a publish. None of the messages in that publish
// were stored.
//
// If the protocol reports a result per message, the frontend can remove the failed message and publish the rest again.
type InterceptError struct {
	Index int   // position in the batch
	Err   error // wraps ErrRejected or ErrInterceptorPanic, unless shutdown or cancellation caused the failure
}

// Error returns the text of the underlying error.
func (e *InterceptError) Error() string { return e.Err.Error() }

// Unwrap returns the underlying error.
func (e *InterceptError) Unwrap() error { return e.Err }

// Target is the destination of a publish: either a queue or a topic.
type Target struct {
	Queue, Topic string
	// Retain makes the message the topic's retained message. If the body is empty, the retained message is cleared
	// instead. Retain is ignored if the target is a queue.
	Retain bool
}

// An Interceptor inspects each message that a client publishes, after the publish is authorized and before the message
// is stored. It is not called again when a binding, a forwarding rule, dead-lettering or a move task passes the message
// to another queue; but see [Validator]. It is never called for messages marked Internal.
//
// An SNS message can have other bodies for some protocols. The interceptor is called again with each as the body. Of the
// edits in such a call, only that of the body is kept.
type Interceptor interface {
	// BeforePublish may edit the message, change the message's target, or reject the message by returning an error. A
	// new target must be a topic or an existing queue. In both cases, the principal needs permission to write to the
	// new target.
	//
	// Calls run concurrently, on the publishers' goroutines, with no engine lock held. The context is canceled no later
	// than when the engine closes.
	//
	// The body, attribute values and strings may point into network buffers. Do not modify them in place or keep them
	// after the call. To change one, assign a new value.
	//
	// The publish can still fail afterward. If the client retries, BeforePublish sees the message again.
	BeforePublish(context.Context, Principal, *Target, *Message) error
}

// A Validator is an [Interceptor] that changes nothing, and whose rules a client must not evade by sending through
// another queue. Its BeforePublish is also called for each queue and topic to which a forwarding rule passes a message,
// on the shard that applies the rule, and for each stricter queue that gets a copy from a topic, unless the subscriber
// may only read the topic.
type Validator interface {
	Interceptor
	// Stricter reports whether BeforePublish might reject a message for the queue that it accepts for the source. Dead letters
	// and moved messages cannot be rejected, so a client must then be allowed to manage the queue in order to direct them there.
	Stricter(queue string, source Target) bool
}

// hookSet holds the code outside the core that takes part in operations. Each hook is described in Options.
type hookSet struct {
	interceptors    []Interceptor
	validators      []Interceptor // those that implement Validator
	tracers         []Tracer
	allowDeadLetter func(deadLetter *settings.QueueConfig, source string) bool // may be nil
	configured      func(Queue)                                                // may be nil

	interceptorPanics   atomic.Int64
	interceptorPanicLog loglimit.Limiter
}

func newHookSet(o *Options) hookSet {
	var validators []Interceptor
	for _, interceptor := range o.Interceptors {
		if _, ok := interceptor.(Validator); ok {
			validators = append(validators, interceptor)
		}
	}
	return hookSet{
		interceptors:    o.Interceptors,
		validators:      validators,
		tracers:         o.Tracers,
		allowDeadLetter: o.AllowDeadLetter,
		configured:      o.Configured,
	}
}

// stricter reports whether a [Validator] might reject a message for the queue that it accepts for the source.
func (h *hookSet) stricter(queue string, source Target) bool {
	return slices.ContainsFunc(h.validators, func(v Interceptor) bool { return v.(Validator).Stricter(queue, source) })
}

// checkUnvalidated checks that c may direct the source's messages to a queue by a route on which no [Validator] runs. The name
// may be empty.
func (c *Client) checkUnvalidated(queue string, source Target) error {
	if queue == "" || !c.engine.hooks.stricter(queue, source) {
		return nil
	}
	if err := c.check(access.Manage, queue); err != nil {
		return fmt.Errorf("%w: the queue validates its messages, so moving or dead-lettering to it "+
			"needs the manage permission", err)
	}
	return nil
}

// HookStats counts the failures of interceptors and observers since the engine was opened.
type HookStats struct{ InterceptorPanics, ObserverPanics, DroppedEvents int64 }

// HookStats returns the current counts.
func (e *Engine) HookStats() HookStats {
	dropped, panics := e.events.Failures()
	return HookStats{e.hooks.interceptorPanics.Load(), panics, dropped}
}

// intercept runs the interceptors on a batch of messages and returns edited copies of the messages. The batch is
// addressed to the named queue. If the queue name is empty, the batch is addressed to the topic p.Topic.
//
// An interceptor may also reroute a message, that is, change its target. If any message was rerouted, the second result
// has one txOp per message in the batch, which gives that message's final target.
func (c *Client) intercept(
	ctx context.Context, queue string, p TopicPublish, batch []Message,
) ([]Message, []txOp, error) {
	noTarget := queue == "" && p.Topic == ""
	if len(c.engine.hooks.interceptors) == 0 || noTarget {
		return batch, nil, nil
	}
	if c.isLocal { // the interceptors have run, but on a shard that has no bindings
		return batch, nil, c.validateCopies(p, batch)
	}

	if hooks := c.engine.life.Hooks; ctx == context.Background() {
		// Interceptors need a context that is canceled when the caller cancels or when the engine closes. Here the
		// caller passed context.Background, which is never canceled, so the engine's own context is sufficient. Not
		// combining the two contexts saves an allocation in every asynchronous publish.
		ctx = hooks
	} else {
		var cancel context.CancelFunc
		ctx, cancel = context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(hooks, cancel)()
	}

	msgs := slices.Clone(batch)
	targets := make([]Target, len(batch))
	rerouted := false
	for i := range msgs {
		from := Target{Queue: queue, Topic: p.Topic, Retain: p.Retain && i == len(msgs)-1}
		targets[i] = from
		if msgs[i].Internal {
			continue
		}
		if err := c.interceptMessage(ctx, &targets[i], &msgs[i]); err != nil {
			return nil, nil, &InterceptError{Index: i, Err: err}
		}
		rerouted = rerouted || targets[i] != from
	}
	if !rerouted {
		return msgs, nil, c.validateCopies(p, msgs)
	}
	ops, err := c.reroutedOps(queue, p, msgs, targets)
	if err != nil {
		return nil, nil, err
	}
	return msgs, ops, nil
}

// reroutedOps returns the operation that sends each message to its target, and validates the copies that topics will
// make. The queue and p give the original target, as in intercept.
func (c *Client) reroutedOps(queue string, p TopicPublish, msgs []Message, targets []Target) ([]txOp, error) {
	ops := make([]txOp, len(msgs))
	for i, to := range targets {
		if to.Queue != "" {
			ops[i] = txOp{queue: to.Queue, msg: &msgs[i], converted: queue == ""}
			continue
		}
		if msgs[i].ID == (MessageID{}) {
			// Assign the message ID now, in case an interceptor redirected this message from a queue to a topic. The
			// caller would still expect an ID, but a topic publish does not return one.
			msgs[i].ID = NewMessageID()
		}
		one := p
		one.Topic = to.Topic
		one.Retain = to.Retain
		one.Messages = msgs[i : i+1]
		if err := c.validateCopies(one, one.Messages); err != nil {
			if rejected, ok := errors.AsType[*InterceptError](err); ok {
				err = &InterceptError{Index: i, Err: rejected.Err}
			}
			return nil, err
		}
		ops[i] = txOp{topic: &one, converted: queue != ""}
	}
	return ops, nil
}

// runInterceptors passes m to the interceptors, and then again with each of its alternative bodies as the body.
func (c *Client) runInterceptors(ctx context.Context, interceptors []Interceptor, to *Target, m *Message) error {
	from := *to
	original := *m
	if err := c.callInterceptors(ctx, interceptors, to, m); err != nil {
		return err
	}
	for i := range m.Attributes {
		a := &m.Attributes[i]
		if !a.IsAlternativeBody() {
			continue
		}
		alternative := original
		target := Target{Queue: from.Queue, Topic: from.Topic}
		alternative.Body = a.Value
		if err := c.callInterceptors(ctx, interceptors, &target, &alternative); err != nil {
			return err
		}
		if target.Queue != to.Queue || target.Topic != to.Topic {
			return rejection(errors.New("a plugin routes the message's texts to different destinations"))
		}
		a.Value = alternative.Body
	}
	return nil
}

// callInterceptors gives m attributes of its own, and calls each interceptor once.
func (c *Client) callInterceptors(ctx context.Context, interceptors []Interceptor, to *Target, m *Message) (err error) {
	e := c.engine
	m.Body = slices.Clip(m.Body)
	m.Attributes = slices.Clone(m.Attributes)
	for _, interceptor := range interceptors {
		if p := crash.Contain(func() { err = interceptor.BeforePublish(ctx, c.principal, to, m) }); p != nil {
			e.hooks.interceptorPanics.Add(1)
			if e.hooks.interceptorPanicLog.Allow() {
				e.life.Log.Error("interceptor panicked", "panic", p.Value, "stack", p.Stack)
			}
			return ErrInterceptorPanic
		}
		if err != nil {
			// The interceptor may have failed only because of shutdown or cancellation. Report that cause instead of a
			// rejection, because clients do not retry rejected messages.
			return cmp.Or(e.life.CheckServing(), ctx.Err(), rejection(err))
		}
	}
	return nil
}

// interceptMessage runs all interceptors on one message, and checks their changes.
func (c *Client) interceptMessage(ctx context.Context, to *Target, m *Message) (err error) {
	e := c.engine
	from := *to
	original := *m
	if err := c.runInterceptors(ctx, e.hooks.interceptors, to, m); err != nil {
		return err
	}
	m.Origin = original.Origin
	m.Internal = original.Internal
	if *to != from {
		err = c.checkReroute(*to)
	}
	if err == nil {
		err = e.checkEdit(to.Queue, *to != from, &original, m)
	}
	// Report a failed check as a rejection, but only if the node is still serving. If the node has stopped, that may be
	// why the check failed, and the client should retry. Clients do not retry rejected messages.
	if err != nil && e.life.CheckServing() == nil {
		return rejection(fmt.Errorf("changed by a plugin: %w", err))
	}
	return err
}

// rejection returns an ErrRejected whose text is short and printable, so that every protocol can carry it.
//
// The result includes the reason's text but does not wrap the reason, because a wrapped error could mislead the
// frontend. For example, a plugin may return ErrNoQueue for a queue that only the plugin uses. If errors.Is matched
// ErrNoQueue, the frontend would report that the client's queue does not exist.
func rejection(reason error) error {
	return fmt.Errorf("%w: %.400s", ErrRejected, strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, strings.TrimPrefix(reason.Error(), ErrRejected.Error()+": ")))
}

// checkReroute validates and authorizes a target chosen by an interceptor.
func (c *Client) checkReroute(to Target) error {
	switch {
	case (to.Queue == "") == (to.Topic == ""):
		return errors.New("the target must be either a queue or a topic")
	case c.ReservedQueue(to.Queue):
		return fmt.Errorf("queue %q is reserved", to.Queue)
	case to.Queue != "":
		return c.Authorize(OnQueue(access.Write, to.Queue))
	case match.CheckTopic(to.Topic) != nil:
		return invalidTopic(to.Topic)
	}
	return c.Authorize(OnTopic(access.Write, to.Topic))
}

// checkEdit returns an error if the interceptors made a message invalid for its destination. The queue name is empty if
// the destination is a topic.
//
// The interceptors are not blamed for a message that was already invalid, unless they rerouted it. For such a message,
// checkEdit returns nil, and the publish later fails with the usual validation error.
func (e *Engine) checkEdit(queue string, rerouted bool, original, edited *Message) error {
	cfg := new(settings.QueueConfig)
	if queue != "" {
		if rec, err := e.queueRecord(queue); err == nil {
			cfg = rec.Config
		} else if rerouted {
			return fmt.Errorf("queue %q: %w", queue, err)
		}
	}
	if len(edited.Body) > e.sizes.bodyBytes && len(original.Body) <= e.sizes.bodyBytes {
		return e.sizes.bodyTooLarge(len(edited.Body))
	}
	if err := checkMessage(edited, cfg); err != nil && (rerouted || checkMessage(original, cfg) == nil) {
		return err
	}
	return nil
}

// interceptBatch runs the interceptors for a publish that is not part of a transaction. Normally it returns the edited
// messages, which the caller then publishes.
//
// An interceptor can also redirect a message to another queue or topic. Only a transaction can publish to several
// destinations atomically, so interceptBatch then returns a Tx that holds all the messages. The caller must commit it.
func (c *Client) interceptBatch(
	ctx context.Context, queue string, p TopicPublish, batch []Message,
) ([]Message, *Tx, error) {
	msgs, ops, err := c.intercept(ctx, queue, p, batch)
	if ops == nil {
		return msgs, nil, err
	}
	tx := c.Begin()
	return nil, tx, tx.addRerouted(ops)
}

// addRerouted adds publishes to the transaction after an interceptor has changed a message's target. The ops argument
// comes from intercept. On error, nothing is added.
func (t *Tx) addRerouted(ops []txOp) error {
	if err := t.checkRoom(len(ops)); err != nil {
		return err
	}
	t.ops = append(t.ops, ops...)
	t.size += len(ops)
	t.rerouted = true
	for i := range ops {
		if ops[i].topic != nil {
			t.copies++
		} else {
			t.sends++
		}
	}
	return nil
}

// callerResults converts the results of rerouted messages to the type that the publisher expects. For example, a
// message sent to a queue gets a Published result even if an interceptor rerouted it to a topic.
func callerResults(ops []txOp, queued []Published, copied []TopicResult) (sends []Published, topics []TopicResult) {
	for i := range ops {
		switch op := &ops[i]; {
		case op.msg != nil && op.converted:
			topics = append(topics, TopicResult{Matched: 1})
			queued = queued[1:]
		case op.msg != nil:
			sends = append(sends, queued[0])
			queued = queued[1:]
		case op.converted:
			sends = append(sends, Published{ID: op.topic.Messages[0].ID})
			copied = copied[1:]
		case op.topic != nil:
			n := len(op.topic.Messages)
			topics = append(topics, copied[:n]...)
			copied = copied[n:]
		}
	}
	return sends, topics
}

// errRolledBack is the outcome that a Tracer sees for a publish in a transaction that was rolled back.
var errRolledBack = errors.New("transaction rolled back")

// A Tracer follows individual publishes and deliveries, for example to record spans. Unlike an [event.Observer], it
// sees the message itself, and it also sees publishes that fail.
//
// Its methods run concurrently while a client waits, so they must not block. They must not modify their arguments or
// keep any part of them, including strings, which may point into network buffers.
type Tracer interface {
	// TracePublish is called for each message that a client publishes, before authorization and interceptors. The
	// message already has its ID. TracePublish is not called for messages marked Internal.
	//
	// The returned function may be nil. Otherwise it is called at most once, with nil when the message is durable or
	// with the error that failed the publish. It must not block. It is not called in two cases:
	//   - The frontend abandons a transaction without committing it or rolling it back.
	//   - [Client.PublishAsync] returns ErrNoQueue. Frontends respond to that error by creating the queue and retrying.
	TracePublish(Principal, Target, *Message) (end func(error))
	// TraceDelivery is called for each message that is leased to a consumer. The queue is empty if it is an internal
	// queue of a frontend, such as the queue of a subscription.
	TraceDelivery(consumer Principal, queue string, d *Delivery)
}

// publishTrace holds the functions that report the outcome of a publish to the tracers.
type publishTrace []func(error)

func (t publishTrace) end(err error) {
	for _, end := range t {
		end(err)
	}
}

// endBefore returns a commit callback that ends the trace and then calls done, which may be nil.
func endBefore[T any](t publishTrace, done func(T, error)) func(T, error) {
	if len(t) == 0 {
		return done
	}
	return func(results T, err error) {
		t.end(err)
		if done != nil {
			done(results, err)
		}
	}
}

// tracePublish announces a publish to the tracers. It returns copies of the messages that have IDs, which the caller
// must publish instead of the originals.
func (c *Client) tracePublish(to Target, batch []Message) ([]Message, publishTrace) {
	var trace publishTrace
	msgs := slices.Clone(batch)
	for i := range msgs {
		m := &msgs[i]
		if m.Internal {
			continue
		}
		if m.ID == (MessageID{}) {
			m.ID = NewMessageID()
		}
		if c.Activity.Traced() {
			trace = append(trace, c.publishReporter(to, m))
		}
		for _, tracer := range c.engine.hooks.tracers {
			c.engine.guardTracer(func() {
				if end := tracer.TracePublish(c.principal, to, m); end != nil {
					trace = append(trace, func(err error) { c.engine.guardTracer(func() { end(err) }) })
				}
			})
		}
	}
	return msgs, trace
}

// callDeliveryTracers reports deliveries to the tracers. It omits messages on reserved topics, and the broker's own
// receives of delayed topic messages.
func (c *Client) callDeliveryTracers(queue string, deliveries []Delivery) {
	e := c.engine
	if isSchedulerQueue(queue) {
		return
	}
	if e.names.reservedQueue(queue) {
		queue = ""
	}
	for _, d := range deliveries { // passing a copy to the tracers lets callers keep their slice on the stack
		if e.names.reservedTopic(string(d.Topic)) {
			continue
		}
		for _, tracer := range e.hooks.tracers {
			e.guardTracer(func() { tracer.TraceDelivery(c.principal, queue, &d) })
		}
	}
}

// guardTracer calls a tracer and recovers from its panic, which counts toward HookStats.ObserverPanics.
func (e *Engine) guardTracer(call func()) {
	if p := crash.Contain(call); p != nil {
		e.events.ReportPanic("tracer panicked", p)
	}
}

// traced reports whether tracers or a connection trace follow the client's publishes.
func (c *Client) traced() bool {
	hasTracers := len(c.engine.hooks.tracers) > 0 && !c.isLocal
	return hasTracers || c.Activity.Traced()
}

// emitDelivered emits an event.Delivered for each delivery. It does not wait for a commit, because a receive may write
// nothing to storage.
func (c *Client) emitDelivered(queue string, deliveries []Delivery) {
	if e := c.engine; e.events.Wants(event.Delivered) {
		for i := range deliveries {
			if topic := deliveries[i].Topic; e.names.reservedTopic(unsafe.String(unsafe.SliceData(topic), len(topic))) {
				continue
			}
			e.events.Emit(event.Event{
				Kind:  event.Delivered,
				Queue: queue,
				User:  c.principal.Name,
				ID:    deliveries[i].ID,
				At:    e.Now(),
			})
		}
	}
}

// PresenceObserved reports whether any observer needs to know about connections or their consumers. If none does, a
// frontend need not call [Client.Connected].
func (c *Client) PresenceObserved() bool { return c.engine.events.presence }

// Connected emits event.Connected, and assigns a missing peer.ID. A frontend calls it after it has accepted a login,
// and must close the returned Presence when the connection ends.
func (c *Client) Connected(peer event.Peer) *Presence {
	peer.ID = cmp.Or(peer.ID, NewMessageID().String())
	peer.ClientID = eventName(peer.ClientID)
	p := &Presence{client: c, peer: &peer}
	p.emit(event.Event{Kind: event.Connected})
	return p
}
