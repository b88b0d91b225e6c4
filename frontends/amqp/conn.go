package amqp

import (
	"errors"
	"os"
	"slices"
	"sync/atomic"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/plugins"
)

// Limits per connection.
const (
	maxSessions = destination.MaxConsumers
	maxLinks    = 3 * maxSessions // a consumer, a producer and a coordinator for each
)

// connState says how far the broker's side of a connection has come.
type connState uint8

const (
	stateStart      connState = iota
	stateNegotiated           // the AMQP header has been written
	stateOpen                 // the open frame has been written
)

// errClosed ends a connection whose client has sent a close frame.
var errClosed = errors.New("the client closed the connection")

// conn is an AMQP connection. It implements [push.Handler].
type conn struct {
	*push.Conn
	server  *server
	replays atomic.Bool // the client has rolled back a replayable delivery

	// Set during the handshake.
	containerID string
	// sender is the only value that the client may put in a message's user-id. It is the user name. For an anonymous
	// client, it is the name that it gave to SASL.
	sender       string
	frameLimit   int  // size of the largest frame that the client accepts
	bridge       bool // see convert.BridgeCapability
	qpidJMS      bool // the client is Qpid JMS
	destinations *destination.Conn

	// Used only by the reader.
	reader      *wire.Reader
	opened      bool
	sessions    map[uint16]*session
	links       int // in all sessions, including those that only the broker has detached
	txs         map[uint64]*transaction
	serial      uint64 // numbers the consumers, transactions and temporary destinations
	sections    convert.Sections
	readerBytes int // size of the reader's buffer
	unfinished  int // size of the buffers of partly received messages

	// Guarded by the connection's lock.
	state      connState
	encoder    wire.Encoder
	consumers  map[*consumer]struct{}
	replyLinks map[*link]bool // the links that have repliesTo
	keepAlive  *push.Timer
	accepted   acceptedRange
	written    []writtenDelivery // in the order of the output
	// clean is true if the broker ended the connection on purpose. Its unsettled messages then do not count as failed deliveries.
	clean bool
}

func (s *server) newHandler(base *push.Conn) push.Handler {
	c := &conn{
		Conn: base, server: s, frameLimit: wire.MinFrameLimit, replyLinks: map[*link]bool{},
		sessions: map[uint16]*session{}, consumers: map[*consumer]struct{}{},
	}
	c.OnFlush = c.flushed
	c.reader = wire.NewReader(c, func(size int) error {
		c.readerBytes = size
		return c.ResizeReadBuffer(c.readerBytes + c.unfinished)
	})
	return c
}

// Serve handles frames until the connection ends.
func (c *conn) Serve() error {
	err := c.handshake()
	for err == nil && c.Wait(c.Requests.HasCapacity) && c.Context().Err() == nil {
		var f wire.Frame
		if f, err = c.reader.Read(); err == nil && f.Body != nil {
			err = c.handle(f)
		}
	}
	return err
}

// handle handles one frame. An error ends the connection.
func (c *conn) handle(f wire.Frame) error {
	switch body := f.Body.(type) {
	case *wire.Close:
		c.endSessions(c.sessions)
		return errClosed
	case *wire.Begin:
		return c.begin(f.Channel, body)
	}
	s := c.sessions[f.Channel]
	if s == nil {
		return fail(wire.IllegalState, "channel %d has no session", f.Channel)
	}
	switch body := f.Body.(type) {
	case *wire.Transfer:
		return s.transfer(body, f.Payload)
	case *wire.Disposition:
		return s.disposition(body)
	case *wire.Flow:
		return s.flow(body)
	case *wire.Attach:
		return s.attach(body)
	case *wire.Detach:
		return s.detach(body)
	case *wire.End:
		c.endSessions(map[uint16]*session{f.Channel: s})
		c.write(f.Channel, &wire.End{})
		return nil
	}
	return fail(wire.IllegalState, "a frame with the descriptor %#x came after the connection was open", f.Body.Type())
}

// mayHaveSeenUnsettled reports whether the application may have failed on the messages that are still unsettled when the
// client ends a session or the connection. Qpid JMS first settles those that the application has seen, so the rest were only
// prefetched. A bridge processes no messages.
func (c *conn) mayHaveSeenUnsettled() bool { return !c.qpidJMS && !c.bridge && !c.Draining() }

// Finish runs when the connection ends. It responds to the frames that were already read, and then requeues the unsettled
// messages and frees the client ID.
func (c *conn) Finish(err error) {
	c.Lock()
	for k := range c.consumers {
		k.source.StopLocked()
	}
	c.Unlock()
	c.awaitCommits()
	if err == errClosed {
		c.Activity().SetCause(activity.ErrClientLeft)
		// Respond last, because the client may connect again with the same client ID as soon as it has the response.
		defer c.end(nil)
	} else {
		c.end(c.reasonFor(err))
	}
	c.WaitConsumers()
	if c.Owner != nil {
		c.releaseLeases()
	}
	if c.destinations != nil {
		c.destinations.Release()
	}
	_ = c.ResizeReadBuffer(0) // shrinking never fails
}

// reasonFor returns what to tell the client if reading has ended with err.
func (c *conn) reasonFor(err error) error {
	switch {
	case c.Draining():
		return errSilent
	case errors.Is(err, os.ErrDeadlineExceeded):
		return fail(wire.ResourceLimitExceeded, "the client sent no frame in time")
	case errors.As(err, new(*wire.Error)), conditionOf(err) != "":
		return err
	}
	return errSilent // the socket has failed, so there is nobody to tell
}

// releaseLeases ends the open transactions, and returns the unsettled messages to their queues.
//
// A disconnect may mean that a message crashed the client. The likely cause is each link's oldest unsettled
// message, so only that message counts as a failed delivery.
func (c *conn) releaseLeases() {
	oldest := map[*consumer]delivery{}
	note := func(d delivery) {
		if other, ok := oldest[d.consumer]; !c.clean && !c.bridge && d.consumer.leased && (!ok || d.id < other.id) {
			oldest[d.consumer] = d
		}
	}
	c.Lock()
	if len(c.written) > 0 { // learn which of the settled transfers have reached the socket
		c.HurryLocked()
		c.WaitFlushedLocked()
	}
	for _, t := range c.txs {
		for _, a := range t.acks {
			note(a.delivery)
		}
		t.End()
	}
	for _, s := range c.sessions {
		for _, d := range s.unsettled {
			note(d)
		}
		if s.partial != nil {
			s.dropPartialLocked()
		}
	}
	clear(c.consumers)
	c.Unlock()
	failed := map[core.MessageKey]bool{}
	for _, d := range oldest {
		failed[d.receipt.Key()] = true
	}
	if err := c.Owner.Release(func(k core.MessageKey) bool { return failed[k] }); err != nil {
		c.server.LogError("releasing a session failed", err)
	}
}

// Info implements [plugins.Conn].
func (c *conn) Info() plugins.ConnInfo {
	c.Lock()
	defer c.Unlock()
	info := plugins.ConnInfo{
		Principal: c.Client.Principal(),
		ID:        c.destinations.ID(),
		ClientID:  c.containerID,
		Remote:    c.Socket.RemoteAddr().String(),
	}
	info.Socket = c.Socket
	info.Version = "1.0"
	for k := range c.consumers {
		s := plugins.Subscription{
			Topic:       k.subscription.Filter,
			Queue:       k.subscription.Queue,
			Prefetch:    k.prefetch,
			Unacked:     k.unacked,
			Description: k.subscription.Description,
		}
		k.source.DescribeLocked(&s)
		info.Subscriptions = append(info.Subscriptions, s)
		info.Unacked += s.Unacked
	}
	return info
}

// Close implements [plugins.Conn].
func (c *conn) Close(reason error) {
	if push.ShardLost(reason) {
		c.Activity().SetCause(reason)
		reason = errSilent
	} else if !plugins.CredentialsEnded(reason) &&
		!errmatch.Any(reason, budget.ErrExhausted, destination.ErrDeleted, destination.ErrSlowConsumer) {
		reason = fail(wire.ConnectionForced, "the broker closed the connection: %v", reason)
	}
	c.Lock()
	defer c.Unlock()
	c.clean = true
	c.HurryLocked()
	c.endLocked(reason)
}

func (c *conn) end(reason error) {
	c.Lock()
	defer c.Unlock()
	c.clean = c.clean || c.Draining()
	c.endLocked(reason)
}

// endLocked writes a close frame, if the client can expect one, and stops the connection.
func (c *conn) endLocked(reason error) {
	if c.state != stateStart && reason != errSilent && !c.StoppedLocked() {
		c.Activity().SetCause(reason)
		if c.state != stateOpen {
			c.writeOpenLocked(true)
		}
		// An error says nothing about queues, so a node that is no longer the primary can still send it.
		write := c.WriteStatelessLocked
		if reason == nil {
			write = c.WriteLocked
		}
		write(c.encoder.Append(c.BufferLocked(), wire.Frame{Body: &wire.Close{Error: c.errorOf(reason)}}))
	}
	c.StopLocked()
	c.keepAlive.Stop()
}

// abandonLocked closes the socket without a response, so that a failover client reconnects and repeats its request.
func (c *conn) abandonLocked() {
	c.clean = true
	c.endLocked(errSilent)
}

func (c *conn) write(channel uint16, body wire.Body) {
	c.Lock()
	defer c.Unlock()
	c.writeLocked(channel, body)
}

// writeLocked queues a frame that holds no message.
func (c *conn) writeLocked(channel uint16, body wire.Body) {
	before := c.BufferLocked()
	b := c.encoder.Append(before, wire.Frame{Channel: channel, Body: body})
	size := len(b) - len(before)
	if size > c.frameLimit && body.Type() != wire.TypeOpen {
		c.WriteLocked(before)
		c.endLocked(fail(wire.FrameSizeTooSmall, "a response needs a frame of %d bytes", size))
		return
	}
	c.WriteLocked(b)
	c.Requests.Responded(int64(size))
}

// outputEndLocked returns the position in the output at which the next frame starts.
func (c *conn) outputEndLocked() int64 { return c.FlushedLocked() + c.BufferedLocked() }

// flushed runs after each write to the socket. It deletes the messages that were sent settled.
func (c *conn) flushed() {
	c.Lock()
	n := 0
	for n < len(c.written) && c.written[n].end <= c.FlushedLocked() {
		n++
	}
	sent := c.written[:n]
	c.Unlock()
	if n == 0 {
		return
	}
	for rest := sent; len(rest) > 0; {
		var batch []core.Settlement
		k := rest[0].consumer
		for ; len(rest) > 0 && rest[0].consumer == k; rest = rest[1:] {
			batch = append(batch, core.Settlement{Receipt: rest[0].receipt, Action: core.SettleDelete})
		}
		c.Settle(k.subscription.Queue, batch)
	}
	c.Traffic().Add(traffic.Acknowledged, n)
	// Only now shorten the list, so that releaseLeases waits for these deletions.
	c.Lock()
	defer c.Unlock()
	c.written = slices.Delete(c.written, 0, n)
}

// beginCommit counts a request of the given size as pending. Call endCommitLocked when its result is known.
func (c *conn) beginCommit(size int) {
	c.Lock()
	defer c.Unlock()
	c.Requests.Begin(size)
}

func (c *conn) endCommitLocked(size int) {
	c.Requests.End(size)
	c.NotifyLocked()
}

// awaitCommits blocks until the connection's earlier requests are durable or the connection is stopped.
func (c *conn) awaitCommits() {
	c.CommitAcks()
	c.Wait(c.Requests.Idle)
}

// checkAckTimeout closes the connection if a link holds messages and has settled none for too long. The time does not
// count from each message's delivery, because a prefetched message can wait long in a healthy client.
func (c *conn) checkAckTimeout(now int64) {
	timeout := c.server.host.Protocols.AckTimeout
	c.Lock()
	defer c.Unlock()
	for k := range c.consumers {
		if timeout > 0 && k.unacked > 0 && now-k.activeAt > timeout.Milliseconds() && !c.StoppedLocked() {
			c.WarnAckTimeout(k.subscription.Queue, timeout)
			c.HurryLocked()
			c.endLocked(fail(wire.ResourceLimitExceeded,
				"the receiver of %.200q settled no message for %v (ack_timeout)", k.address, timeout))
		}
	}
}
