package mqtt

import (
	"errors"
	"math/rand/v2"
	"time"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends/mqtt/wire"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/internal/errmatch"
)

// The pause between attempts doubles from minRetryPause, which suits a rate limit, to maxRetryPause, which keeps a large
// fleet's attempts cheap.
const (
	minRetryPause = 50 * time.Millisecond
	maxRetryPause = 3 * time.Second
)

var errTooManyWaiting = wire.Errorf(packets.ErrQuotaExceeded, "no memory for more publishes that wait for room")

// lacksRoom reports whether err refuses a publish that can succeed later without any change by its sender.
func lacksRoom(err error) bool {
	return errmatch.Any(err, core.ErrQuota, core.ErrQueueFull, core.ErrDiskFull, budget.ErrExhausted) &&
		!errors.Is(err, message.ErrSelectorWork)
}

// retrier publishes the messages of an MQTT 3 client once there is room for them. MQTT 3 cannot refuse a publish, and a
// disconnect would also stop the client's deliveries. A connection has a retrier only while publishes are waiting.
//
// A waiting publish has no place in the receiveWindow, so it delays no SUBACK, PUBCOMP or delivery. Only the oldest one
// is retried, on a timer's goroutine. The connection's lock guards the fields.
type retrier struct {
	conn    *conn
	queue   waitingQueue
	timer   *push.Timer
	pause   time.Duration
	running bool // run is passing publishes to the core
}

// startRetrying makes a publish wait that the core has just refused for lack of room. The error ends the connection.
func (c *conn) startRetrying(ticket uint64, request publishRequest, m *core.TopicPublish, refusal error) error {
	c.Activity().Refuse(refusal)
	if !errors.Is(refusal, quota.ErrRate) { // a client at its rate limit waits many times per second
		c.server.waits.Warn(c.Socket.RemoteAddr(), "client", c.decoder.clientID, "reason", refusal)
	}
	request.noteRefusal(refusal)
	r := &retrier{conn: c, queue: newWaitingQueue(c.Account, &c.server.waitingBytes)}
	c.Lock()
	defer c.Unlock()
	c.withdrawLocked(ticket)
	if !r.queue.add(request, m) {
		c.Traffic().Add(traffic.Refused, 1)
		return wire.Errorf(errTooManyWaiting.Reason, "%s: %v", errTooManyWaiting.Text, refusal)
	}
	c.retrier = r
	r.timer = push.AfterFunc(r.nextPauseLocked(), r.run)
	return nil
}

// withdrawLocked gives up the position of a response that will not be sent.
func (c *conn) withdrawLocked(ticket uint64) {
	c.inbound.withdraw(ticket)
	c.flushRepliesLocked()
}

// deferLocked makes a new publish wait behind the others if it must not overtake them, and reports whether it has
// dealt with the publish. The error ends the connection. The retrier may be nil.
func (r *retrier) deferLocked(request publishRequest, m *core.TopicPublish, dup bool) (deferred bool, _ error) {
	switch {
	case r == nil:
		return false, nil
	case request.qos == 0 && !r.queue.retains(m.Topic):
		return false, nil
	case r.queue.repeats(request, m, dup):
		r.conn.Client.CountDuplicates(1)
		return true, nil
	case request.qos == 2 && r.conn.inbound.holds(request.id):
		return false, nil // the message is stored, and only its PUBREC is repeated
	case !r.queue.add(request, m):
		r.conn.Traffic().Add(traffic.Refused, 1)
		return true, errTooManyWaiting
	}
	return true, nil
}

// deferPubrelLocked reports whether a PUBREL belongs to a waiting publish, and if so handles it after that publish. Its
// PUBCOMP would otherwise confirm a message that is not stored. The retrier may be nil.
func (r *retrier) deferPubrelLocked(id uint16) bool {
	if r == nil {
		return false
	}
	w := r.queue.find(2, id)
	if w != nil {
		w.released = true
	}
	return w != nil
}

// nextPauseLocked returns the time until the next attempt. It varies, so that clients do not all retry at once.
func (r *retrier) nextPauseLocked() time.Duration {
	r.pause = min(max(2*r.pause, minRetryPause), maxRetryPause)
	return r.pause - rand.N(r.pause/2)
}

// run passes the waiting publishes to the core, until one is refused again or none is left.
func (r *retrier) run() {
	c := r.conn
	c.Lock()
	defer c.Unlock()
	if c.retrier != r {
		return
	}
	r.running = true
	c.addCallbacksLocked(1)
	defer c.addCallbacksLocked(-1)
	for r.queue.first() != nil && c.Context().Err() == nil {
		err := r.retryFirstLocked()
		if c.retrier != r {
			return
		}
		if lacksRoom(err) {
			r.running = false
			r.timer.Reset(r.nextPauseLocked())
			return
		}
		if err != nil {
			r.failLocked(err)
			break
		}
		r.pause = 0
	}
	r.running = false
	if c.retrier == r && r.queue.first() == nil {
		r.stopLocked()
	}
}

// retryFirstLocked publishes the oldest waiting message, and removes it unless the result is an error. It releases the
// lock while it calls the core.
func (r *retrier) retryFirstLocked() error {
	c := r.conn
	w := r.queue.first()
	c.Unlock()
	err := r.publish(w)
	c.Lock()
	if err != nil || c.retrier != r {
		return err
	}
	r.queue.removeFirst()
	if !w.released {
		return nil
	}
	id := w.request.id
	if ticket, action := c.pubrelLocked(id); action == ackCommit {
		c.Unlock()
		defer c.Lock()
		c.storeTransitions([]qos2Transition{{kind: packets.Pubrel, id: id, ticket: ticket}})
	}
	return nil
}

// publish makes one attempt. An error for which lacksRoom is false must end the connection.
func (r *retrier) publish(w *waitingPublish) error {
	c := r.conn
	if w.request.qos == 0 {
		return c.publishQoS0("", &w.message)
	}
	c.Lock()
	ticket, fresh, err := c.beginPublishLocked(w.request)
	c.Unlock()
	if !fresh {
		return err
	}
	if err = c.publishReliable(ticket, w.request, &w.message); err == nil {
		return nil
	}
	c.addCallbacks(-1)
	if lacksRoom(err) {
		w.request.noteRefusal(err)
	} else if err = c.refusePublish(ticket, w.request, w.message.Topic, queueError(err)); err == nil {
		return nil
	}
	c.Lock()
	defer c.Unlock()
	c.withdrawLocked(ticket)
	return err
}

// failLocked closes the connection, after acknowledging the publishes that have been stored.
func (r *retrier) failLocked(err error) {
	c := r.conn
	c.WaitLocked(func() bool { return c.inbound.pending() == 0 || c.StoppedLocked() })
	if c.Draining() {
		return // Finish must find the connection open, or it would publish the will
	}
	fault, ok := errors.AsType[*wire.Error](err)
	if !ok {
		fault = coreError("publish", err)
	}
	c.closeLocked(fault)
}

// stopLocked drops the publishes that still wait, and removes the retrier from its connection. It may be nil.
func (r *retrier) stopLocked() {
	if r == nil {
		return
	}
	r.timer.Stop()
	r.conn.retrier = nil
	for r.queue.first() != nil {
		r.queue.removeFirst()
		r.conn.Traffic().Add(traffic.Refused, 1)
	}
}
