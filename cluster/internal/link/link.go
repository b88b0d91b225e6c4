package link

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
)

var (
	errClosedLocally = errors.New("closed by the dialing side")
	errDrained       = errors.New("closed after its last response")
)

// DialOptions configures a Link.
type DialOptions struct {
	From  Endpoint
	Shard int // the expected remote shard
	// OnEvent receives the server's events on the link's reader goroutine, in order with responses. It can be called
	// before Dial returns. The function decode is valid until OnEvent returns, and the value is discarded if decode is
	// not called. An error ends the link. If OnEvent is nil, events are discarded.
	OnEvent func(op Op, decode func(any) error) error
	// UsesReserve lists the operations whose calls may use a small reserve while other calls have taken all credit.
	UsesReserve []Op
	// OnEnd, if set, is the link's last callback. It runs before the server is told that the link has ended, so it can
	// stop the users of any state that the server then discards.
	OnEnd          func()
	MaxUnsentBytes int64        // limit on unsent notifications, beyond which the link ends; defaults to 64 MiB
	Logger         *slog.Logger // defaults to slog.Default()
}

// Stats holds the counters of a Link.
type Stats struct {
	Calls         uint64 // calls written
	Frames        uint64 // data frames sent
	BytesSent     uint64 // excluding frame headers
	BytesReceived uint64 // excluding frame headers
	BufferedBytes int    // bytes that are currently waiting to be sent or decoded
}

// Link is the dialing side of a link. Its methods are safe for concurrent use. Callbacks may call any method except
// AwaitCredit and Close, both of which can wait for the reader goroutine.
type Link struct {
	remote  Endpoint
	stream  *stream
	pinger  *pinger
	onEnd   func() // DialOptions.OnEnd
	done    chan struct{}
	running sync.WaitGroup

	usesReserve []Op

	// writeMu keeps records in the order in which they were encoded. It is separate from the other locks so that
	// encoding a large value does not delay pings and responses.
	writeMu sync.Mutex
	encoder encoder

	mu       sync.Mutex
	calls    uint64          // also the ID of the latest call
	pending  map[uint64]call // by ID
	credited chan struct{}   // closed when credit is available again; nil if no goroutine is waiting
	reserved int             // sum of call.reserved
	draining bool            // see Drain
}

// call is a call that is waiting for its response.
type call struct {
	out      any
	done     func(error)
	reserved int // bytes of the reserve that the call holds
}

// Dial opens a link over conn, which must lead to a listener passed to [Serve]. Dial owns conn and closes it on
// failure. The context applies only to the handshake, which takes at most 5 s.
func Dial(ctx context.Context, conn net.Conn, o DialOptions) (*Link, error) {
	l := &Link{stream: newStream(context.Background()), done: make(chan struct{}), pending: map[uint64]call{}}
	l.pinger = newPinger(l.stream)
	l.onEnd = o.OnEnd
	l.usesReserve = o.UsesReserve
	l.stream.maxExempt = o.MaxUnsentBytes
	h := hello{From: o.From, Shard: o.Shard, ID: rand.Uint64(), KeepAlive: true}

	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	nc, err := connect(existingConn{conn}, l.stream.end)
	if err == nil {
		err = l.handshake(ctx, nc, h)
	}
	if !stop() {
		err = ctx.Err()
	}
	if err != nil {
		_ = conn.Close()
		if nc != nil {
			nc.Close()
		}
		return nil, fmt.Errorf("open link to shard %d: %w", o.Shard, err)
	}

	l.pinger.start()
	sent := make(chan struct{})
	l.running.Go(func() { l.read(o.OnEvent) })
	l.running.Go(func() {
		defer close(sent)
		subject := h.subject() + requestDirection
		l.stream.send(subject, l.stream.err, nc.Publish)
		<-l.done // the goodbye lets the server release leases, so no callback may run after it
		// If the goodbye is lost, the server waits for silenceTimeout instead.
		_ = nc.Publish(subject+controlContent, l.stream.goodbye())
	})
	l.running.Go(func() {
		l.pinger.run(func() bool { return l.Pending() > 0 })
		cmp.Or(o.Logger, slog.Default()).Debug("outgoing link ended", "shard", o.Shard, "reason", l.stream.err())
		select {
		case <-sent:
		case <-time.After(goodbyeTimeout):
		}
		_ = conn.Close() // interrupts a blocked write, which would also block nc.Close
		nc.Close()
	})
	return l, nil
}

// existingConn gives the NATS client a connection that is already open.
type existingConn struct{ conn net.Conn }

// InProcessConn implements nats.InProcessConnProvider.
func (c existingConn) InProcessConn() (net.Conn, error) { return c.conn, nil }

// handshake subscribes to the server's frames and asks the server to accept the link.
func (l *Link) handshake(ctx context.Context, nc *nats.Conn, h hello) error {
	_, err := nc.Subscribe(h.subject()+responseDirection+anyContent, func(m *nats.Msg) {
		if err := l.receive(m.Data); err != nil {
			l.stream.end(err)
		}
	})
	if err != nil {
		return err
	}
	request, err := json.Marshal(h)
	if err != nil {
		return err
	}
	response, err := nc.RequestWithContext(ctx, helloSubject, request)
	if err != nil {
		return err
	}
	var w welcome
	if err := json.Unmarshal(response.Data, &w); err != nil {
		return fmt.Errorf("malformed handshake response: %w", err)
	}
	if w.Error != "" {
		return fmt.Errorf("refused: %s", w.Error)
	}
	l.remote = w.Self
	return nil
}

// receive processes a frame from the server. It runs on a goroutine of the NATS client and never waits for callbacks.
func (l *Link) receive(b []byte) error {
	f, err := parseFrame(b)
	if err != nil {
		return err
	}
	if f.goodbye {
		return fmt.Errorf("ended by the remote shard: %s", f.payload)
	}
	if f.keepAlive {
		return l.pinger.keepAlive(f.ping)
	}
	if err := l.pinger.receive(f.ping); err != nil {
		return err
	}
	if err := l.stream.receive(f); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.announceCredit()
	return nil
}

// read is the reader goroutine. It runs the callbacks until the link ends, and then fails the pending calls in order.
func (l *Link) read(onEvent func(Op, func(any) error) error) {
	defer close(l.done)
	l.stream.end(l.dispatch(onEvent))
	l.mu.Lock()
	pending := l.pending
	l.pending = nil
	l.mu.Unlock()
	// The reason is not wrapped. It can be ErrClosed or ErrNoCredit from OnEvent, and those errors allow a retry.
	err := fmt.Errorf("%w: %s", ErrUnknown, l.stream.err().Error())
	for _, id := range slices.Sorted(maps.Keys(pending)) {
		pending[id].done(err)
	}
	if l.onEnd != nil {
		l.onEnd()
	}
}

// dispatch passes responses and events to their callbacks until an error occurs.
func (l *Link) dispatch(onEvent func(Op, func(any) error) error) error {
	d := &decoder{stream: l.stream}
	decode := d.decode
	for {
		r, err := d.next()
		switch {
		case err != nil:
		case r.id != 0:
			err = l.complete(r.id, d)
		case onEvent != nil:
			err = onEvent(r.op, decode)
		}
		if err != nil {
			return err
		}
	}
}

// complete decodes a response and runs the call's callback. After an error, the call is still pending.
func (l *Link) complete(id uint64, d *decoder) error {
	l.mu.Lock()
	c, ok := l.pending[id]
	l.mu.Unlock()
	if !ok {
		return fmt.Errorf("response to unknown call %d", id)
	}
	if err := d.decode(c.out); err != nil {
		return err
	}
	l.mu.Lock()
	delete(l.pending, id)
	l.reserved -= c.reserved
	l.announceCredit()
	l.endIfDrained()
	l.mu.Unlock()
	c.done(nil)
	return nil
}

// Remote returns the server's endpoint.
func (l *Link) Remote() Endpoint { return l.remote }

// Call sends a request. It encodes in before it returns and never waits for the network.
//
// If Call returns nil, done runs exactly once, on the link's reader goroutine. Its argument is nil if the response has
// been decoded into out, and otherwise wraps [ErrUnknown]. Application errors travel inside out. Because gob omits zero
// fields, out should point to a zero value. A nil in sends no value, and a nil out discards the response's value.
//
// An error from Call wraps [ErrClosed] or [ErrNoCredit]; the call was not written, and done does not run. A value that
// gob cannot encode ends the link.
func (l *Link) Call(op Op, in, out any, done func(error)) error {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	l.mu.Lock()
	id := l.calls + 1
	err := l.checkCredit()
	fromReserve := err == ErrNoCredit && l.reserved < reserveBytes && slices.Contains(l.usesReserve, op)
	l.mu.Unlock()
	if err != nil && !fromReserve {
		return err
	}
	b, err := l.encoder.encode(record{op, id}, in)
	if err != nil {
		l.stream.end(err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.Err(); err != nil { // checked under l.mu, so that the reader goroutine fails every registered call
		return err
	}
	c := call{out: out, done: done}
	if fromReserve {
		c.reserved = max(len(b), reserveBytes/maxPendingCalls) // also limits the number of calls
		l.reserved += c.reserved
	}
	l.calls = id
	l.pending[id] = c
	l.stream.write(b)
	return nil
}

// Notify sends a small request that has no response. It is ordered with calls, needs no credit and never waits for the
// network. An error wraps [ErrClosed]. The notification can be lost if the link ends.
func (l *Link) Notify(op Op, in any) error {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	l.stream.writeExempt(func() { l.encoder.write(l.stream, record{op: op}, in) })
	return l.Err()
}

// AwaitCredit waits until a Call may succeed. It returns an error that wraps [ErrClosed] if the link ends first, or the
// context's error. It reserves nothing, so other callers can use up the credit.
func (l *Link) AwaitCredit(ctx context.Context) error {
	l.mu.Lock()
	if err := l.checkCredit(); !errors.Is(err, ErrNoCredit) || errors.Is(err, ErrClosed) {
		l.mu.Unlock()
		return err
	}
	if l.credited == nil {
		l.credited = make(chan struct{})
	}
	credited := l.credited
	l.mu.Unlock()
	select {
	case <-credited:
	case <-l.stream.ctx.Done():
	case <-ctx.Done():
		return ctx.Err()
	}
	return l.Err()
}

// checkCredit returns nil if a call can be written. The caller must hold l.mu.
func (l *Link) checkCredit() error {
	if err := l.Err(); err != nil {
		return err
	}
	if l.draining {
		return ErrClosed
	}
	if len(l.pending) >= maxPendingCalls || !l.stream.hasCredit() {
		return ErrNoCredit
	}
	return nil
}

// announceCredit wakes the goroutines in AwaitCredit if a call can be written. The caller must hold l.mu.
func (l *Link) announceCredit() {
	if l.credited != nil && l.checkCredit() == nil {
		close(l.credited)
		l.credited = nil
	}
}

// Pending returns the number of calls without a response.
func (l *Link) Pending() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.pending)
}

// Health reports whether the link is stalled: a ping is overdue and nothing has arrived for 250 ms, or the link has ended.
// The channel is closed when that state changes.
func (l *Link) Health() (stalled bool, changed <-chan struct{}) { return l.pinger.health() }

// Done returns a channel that is closed after the link has ended and every callback has run.
func (l *Link) Done() <-chan struct{} { return l.done }

// Err returns nil until the link ends. Then it returns an error that wraps [ErrClosed] and the reason.
func (l *Link) Err() error {
	if reason := l.stream.err(); reason != nil {
		return fmt.Errorf("%w: %w", ErrClosed, reason)
	}
	return nil
}

// Close ends the link, discards unsent requests and waits for the link's goroutines. It may be called more than once,
// but not from a callback. A link that ends by itself frees its resources without Close.
func (l *Link) Close() {
	l.stream.end(errClosedLocally)
	l.running.Wait()
}

// Drain makes later calls fail with [ErrClosed], and ends the link once every pending call has its response. It does not
// wait.
func (l *Link) Drain() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.draining = true
	l.endIfDrained()
}

// endIfDrained completes Drain. The caller must hold l.mu, so that no call is registered in between.
func (l *Link) endIfDrained() {
	if l.draining && len(l.pending) == 0 {
		l.stream.end(errDrained)
	}
}

// Stats returns the link's counters.
func (l *Link) Stats() Stats {
	stats := l.stream.stats()
	l.mu.Lock()
	defer l.mu.Unlock()
	stats.Calls = l.calls
	return stats
}
