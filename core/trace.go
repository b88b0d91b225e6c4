package core

import (
	"errors"
	"slices"
)

// errRolledBack is the outcome that a Tracer sees for a publish in a transaction that was rolled back.
var errRolledBack = errors.New("transaction rolled back")

// A Tracer follows individual publishes and deliveries, for example to record spans. Unlike an [event.Observer], it sees the
// message itself, and it also sees publishes that fail.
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
		for _, tracer := range c.engine.tracers {
			c.engine.guardTracer(func() {
				if end := tracer.TracePublish(c.principal, to, m); end != nil {
					trace = append(trace, func(err error) { c.engine.guardTracer(func() { end(err) }) })
				}
			})
		}
	}
	return msgs, trace
}

// traceDeliveries reports deliveries to the tracers. It omits messages on reserved topics, and the broker's own
// receives of delayed topic messages.
func (c *Client) traceDeliveries(queue string, deliveries []Delivery) {
	e := c.engine
	if queue == scheduleQueue {
		return
	}
	if e.reservedQueue(queue) {
		queue = ""
	}
	for _, d := range deliveries { // passing a copy to the tracers lets callers keep their slice on the stack
		if e.reservedTopic(string(d.Topic)) {
			continue
		}
		for _, tracer := range e.tracers {
			e.guardTracer(func() { tracer.TraceDelivery(c.principal, queue, &d) })
		}
	}
}

// guardTracer calls a tracer and recovers from its panic, which counts toward HookStats.ObserverPanics.
func (e *Engine) guardTracer(call func()) {
	defer func() {
		if v := recover(); v != nil {
			e.events.ReportPanic("tracer panicked", v)
		}
	}()
	call()
}

// staged records the result of adding a traced publish to the transaction.
func (t *Tx) staged(trace publishTrace, err error) {
	if err != nil {
		trace.end(err)
		return
	}
	t.trace = append(t.trace, trace...)
}

// takeTrace removes and returns the trace of the transaction's publishes, so that the trace ends only once.
func (t *Tx) takeTrace() publishTrace {
	trace := t.trace
	t.trace = nil
	return trace
}

// traced reports whether the tracers follow the client's publishes.
func (c *Client) traced() bool { return len(c.engine.tracers) > 0 && !c.isLocal }
