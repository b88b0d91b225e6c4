package amqp

import (
	"bytes"
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/push"
)

// sessionBytes estimates the memory of a session.
const sessionBytes = 512

// openWindow is the session window that the broker announces. Link credit and TCP limit the client instead.
const openWindow = math.MaxInt32

// session is an AMQP session (part 2, section 2.5).
type session struct {
	conn    *conn
	channel uint16
	links   map[uint32]*link // by handle; used only by the reader

	// Guarded by the connection's lock. The first three count transfer frames, and wrap around.
	nextIncoming, nextOutgoing uint32
	window                     uint32 // how many more the client accepts
	nextDelivery               int64  // the low 32 bits are the next delivery ID
	unsettled                  deliveries
	// The enlisted deliveries have an outcome in an open transaction, but the client has not settled them.
	enlisted  deliveries
	partial   *partialMessage          // nil unless the window closed in the middle of a message
	abandoned bool                     // the session is ending, and its unsettled deliveries count
	returning map[*consumer]deliveries // nil until the session begins to end; see takeUnsettledLocked
	ended     bool
}

// begin handles a begin frame.
func (c *conn) begin(channel uint16, b *wire.Begin) error {
	switch {
	case channel >= maxSessions:
		return fail(wire.FramingError, "channel %d exceeds channel-max %d", channel, maxSessions-1)
	case c.sessions[channel] != nil, b.RemoteChannel.Set:
		return fail(wire.IllegalState,
			"channel %d already has a session, or responds to one that the broker did not begin", channel)
	}
	c.Account.Add(sessionBytes)
	c.sessions[channel] = &session{
		conn:         c,
		channel:      channel,
		links:        map[uint32]*link{},
		nextIncoming: b.NextOutgoingID,
		window:       b.Incoming,
	}
	window := wire.Window{Incoming: openWindow, Outgoing: openWindow}
	c.write(channel, &wire.Begin{RemoteChannel: wire.Some(uint32(channel)), Window: window})
	return nil
}

// endSessions ends sessions in an orderly way, with all their links.
func (c *conn) endSessions(sessions map[uint16]*session) {
	var links []*link
	abandoned := c.mayHaveSeenUnsettled()
	c.Lock()
	for _, s := range sessions {
		s.abandoned = abandoned
		s.returning = map[*consumer]deliveries{}
		links = slices.AppendSeq(links, maps.Values(s.links))
	}
	c.Unlock()
	if err := c.removeLinks(links...); err != nil {
		c.server.LogError("closing a link failed", err)
	}
	c.Lock()
	defer c.Unlock()
	for channel, s := range sessions {
		s.ended = true
		delete(c.sessions, channel)
		c.Account.Add(-sessionBytes)
	}
}

// takeUnsettledLocked removes and returns a consumer's deliveries that have no outcome. It also forgets its enlisted ones,
// which a rollback must then requeue. If the whole session is ending, one pass serves all its links.
func (s *session) takeUnsettledLocked(k *consumer) deliveries {
	if s.returning == nil {
		s.enlisted.takeOf(k)
		return s.unsettled.takeOf(k)
	}
	for _, d := range s.unsettled {
		s.returning[d.consumer] = append(s.returning[d.consumer], d)
	}
	s.unsettled = nil
	s.enlisted = nil
	defer delete(s.returning, k)
	return s.returning[k]
}

// flow handles a flow frame (part 2, sections 2.5.6 and 2.6.7).
func (s *session) flow(f *wire.Flow) (err error) {
	c := s.conn
	var l *link
	if f.Handle.Set {
		if l, err = s.link(f.Handle.N); err != nil {
			return err
		}
	}
	if l != nil && l.consumer != nil {
		l.consumer.prepareFlow(f)
	}
	c.Lock()
	defer c.Unlock()
	closed := s.window == 0
	s.window = wire.Remaining(f.Incoming, f.NextIncomingID.N, s.nextOutgoing)
	if l != nil && l.consumer != nil && !l.detached {
		l.consumer.flowLocked(f)
	}
	if closed && s.window > 0 {
		s.resumeLocked()
	}
	if f.Echo {
		s.writeFlowLocked(l, false)
	}
	return nil
}

// writeFlowLocked writes the flow state of the session and, unless it is nil, of a link.
func (s *session) writeFlowLocked(l *link, drain bool) {
	f := wire.Flow{
		NextIncomingID: wire.Some(s.nextIncoming),
		Window:         wire.Window{NextOutgoingID: s.nextOutgoing, Incoming: openWindow, Outgoing: openWindow},
	}
	if l != nil && !l.detached {
		f.Handle = wire.Some(l.handle)
		f.DeliveryCount = wire.Some(l.deliveryCount)
		f.Credit = wire.Some(l.credit)
		f.Drain = drain
	}
	s.conn.writeLocked(s.channel, &f)
}

// link returns the link with the given handle. If there is none, it ends the session (part 2, section 2.7.4), and then
// the connection.
func (s *session) link(handle uint32) (*link, error) {
	if l := s.links[handle]; l != nil {
		return l, nil
	}
	c := s.conn
	err := &wire.Error{
		Condition:   wire.UnattachedHandle,
		Description: fmt.Sprintf("channel %d has no link with the handle %d", s.channel, handle),
	}
	c.Lock()
	defer c.Unlock()
	c.writeLocked(s.channel, &wire.End{Error: *err})
	c.endLocked(err)
	return nil, err
}

// payload is the part of an encoded message that has not been written.
type payload struct {
	head []byte
	convert.Tail
	bodyWritten int // bytes of Body
}

func (p *payload) len() int { return len(p.head) + len(p.Body) - p.bodyWritten + len(p.Footer) }

// appendLocked moves the next n bytes to the connection's output.
func (p *payload) appendLocked(c *conn, b []byte, n int) []byte {
	head := min(n, len(p.head))
	body := min(n-head, len(p.Body)-p.bodyWritten)
	footer := n - head - body
	b = append(b, p.head[:head]...)
	b = c.AppendPartLocked(b, p.Body, p.bodyWritten, p.bodyWritten+body)
	b = append(b, p.Footer[:footer]...)
	p.head = p.head[head:]
	p.bodyWritten += body
	p.Footer = p.Footer[footer:]
	return b
}

// partialMessage is a message whose transfer frames have not all been written.
type partialMessage struct {
	delivery delivery
	transfer wire.Transfer
	rest     payload
	bytes    int // charged to the connection, in addition to rest.Body

	stall     *push.Timer // calls checkStall
	stallRest int         // rest.len() when the timer last started
}

// stallBytes is how much of a partial message a session's window must admit to count as progress.
const stallBytes = 64 << 10

// keepPartialLocked keeps the rest of a message until the window opens.
func (s *session) keepPartialLocked(m partialMessage) {
	m.rest.head = bytes.Clone(m.rest.head)
	m.bytes = len(m.rest.head) + len(m.rest.Footer)
	m.stallRest = m.rest.len()
	m.stall = push.AfterFunc(push.StallTimeout, func() { s.checkStall(&m) })
	s.partial = &m
	s.conn.Account.Hold(budget.Output, m.rest.Body, m.bytes)
}

// checkStall closes the connection if other deliveries are waiting for the memory of m. Otherwise the window may stay
// closed, as it does while a healthy client works on earlier messages.
func (s *session) checkStall(m *partialMessage) {
	c := s.conn
	c.Lock()
	defer c.Unlock()
	if s.partial != m || c.StoppedLocked() {
		return
	}
	if !c.Account.DelaysOthers() {
		m.stall.Reset(push.StallCheckInterval)
		return
	}
	reason := fail(wire.ResourceLimitExceeded,
		"memory is short, and the session window of channel %d has held up a message for %v",
		s.channel, push.StallTimeout)
	c.WarnStalledLocked(reason)
	c.HurryLocked()
	c.endLocked(reason)
}

// writeFramesLocked writes as many frames of a message as the window allows, and reports whether it has written the last.
func (s *session) writeFramesLocked(m *partialMessage) (finished bool) {
	c := s.conn
	frameLimit := min(s.conn.frameLimit, wire.MaxFrameBytes)
	frames := min(int64(s.window), int64(m.rest.len()/(frameLimit/2)+1))
	b := c.GrowLocked(int(min(int64(len(m.rest.head)), frames*int64(frameLimit)) + frames*transferOverhead))
	for ; s.window > 0 && !finished; finished = m.rest.len() == 0 {
		var n int
		b, n = c.encoder.AppendTransferHeader(b, s.channel, &m.transfer, m.rest.len(), frameLimit)
		b = m.rest.appendLocked(c, b, n)
		s.window--
		s.nextOutgoing++
	}
	c.WriteLocked(b)
	if finished && m.transfer.Settled && m.delivery.consumer.leased && !c.StoppedLocked() {
		c.written = append(c.written, writtenDelivery{m.delivery, c.outputEndLocked()})
	}
	return finished
}

// transferOverhead estimates the size of a transfer frame without its payload.
const transferOverhead = 32

// resumeLocked continues the session's deliveries after its window has opened. Only the reader may call it.
func (s *session) resumeLocked() {
	if m := s.partial; m != nil && s.writeFramesLocked(m) {
		s.dropPartialLocked()
		m.delivery.consumer.resumeDrainLocked()
	}
	if m := s.partial; m != nil && m.stallRest-m.rest.len() >= stallBytes {
		m.stallRest = m.rest.len()
		m.stall.Reset(push.StallTimeout)
	}
	for _, l := range s.links {
		if l.consumer != nil && l.credit > 0 {
			l.consumer.source.WakeLocked()
		}
	}
}

func (s *session) dropPartialLocked() {
	s.conn.Account.Release(budget.Output, s.partial.rest.Body, s.partial.bytes)
	s.partial.stall.Stop()
	s.partial = nil
}
