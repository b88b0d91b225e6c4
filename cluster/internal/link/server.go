package link

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/cluster/natsapi"
	"github.com/leasemq/broker/internal/loglimit"
)

var (
	errFenced  = errors.New("replaced by a new link from the same shard")
	errStopped = errors.New("link server stopped")
)

// ServerOptions configures Serve.
type ServerOptions struct {
	Self Endpoint
	// Confirm checks that this node is still the primary; see core.Client.ConfirmPrimary. It is called after a frame's
	// content is fixed and before the frame is sent, including for ping responses and the handshake. It may block and is
	// called concurrently for different links. An error ends the link. If Confirm is nil, nothing is checked.
	Confirm func() error
	// Accept returns the handler for a new link. It is called after the Close of the previous link from the same shard
	// has returned.
	Accept         func(*Peer) Handler
	StartNATS      natsapi.StartFunc
	MaxUnsentBytes int64        // like DialOptions.MaxUnsentBytes, for the events of each link
	Logger         *slog.Logger // defaults to slog.Default()
}

// Handler handles the requests of one link.
type Handler interface {
	// Handle is called for each request, in order, on one goroutine per link. It may block to apply backpressure, but
	// must return when Peer.Context is canceled. It must call Request.Decode before it returns, or the request's value
	// is discarded. An error ends the link.
	Handle(*Request) error
	// Close is called once, after the last Handle. That can be up to 3 s after Peer.Context is canceled; see the package
	// comment.
	Close()
}

// Serve accepts links until ctx ends or ln fails. It then closes ln and all connections, and waits for all handlers. It
// returns nil if ctx ended. The listener must return only authenticated connections.
func Serve(ctx context.Context, ln net.Listener, o ServerOptions) error {
	o.Logger = loglimit.New(cmp.Or(o.Logger, slog.Default()))
	if o.Confirm == nil {
		o.Confirm = func() error { return nil }
	}
	s := &server{o: o, shards: map[int]*shardSlot{}}
	s.ctx, s.stop = context.WithCancelCause(ctx)
	s.running.Go(func() {
		<-s.ctx.Done()
		_ = ln.Close()
	})
	s.stop(s.accept(ln))
	s.shutdown()
	if ctx.Err() != nil {
		return nil
	}
	return fmt.Errorf("serve links: %w", context.Cause(s.ctx))
}

// server holds the state of one call of Serve.
type server struct {
	o       ServerOptions
	ctx     context.Context
	stop    context.CancelCauseFunc
	nats    natsapi.Server // nil until the first connection arrives
	client  *nats.Conn     // in-process connection that all links share
	running sync.WaitGroup

	mu     sync.Mutex
	shards map[int]*shardSlot
}

// shardSlot ensures that a remote shard has one handler at a time.
type shardSlot struct {
	latest *Peer         // the newest link, until its handler has been closed; guarded by server.mu
	open   chan struct{} // semaphore that a link holds from Accept until Close has returned
}

// accept joins the listener's connections to the NATS server until an error occurs.
func (s *server) accept(ln net.Listener) error {
	for {
		conn, err := ln.Accept()
		if err != nil {
			return err
		}
		if err := s.join(conn); err != nil {
			_ = conn.Close()
			return err
		}
	}
}

// start starts the NATS server and subscribes to handshakes.
func (s *server) start() (err error) {
	if s.nats, err = s.o.StartNATS(4 * maxFrameBytes); err != nil {
		return err
	}
	if s.client, err = connect(s.nats, s.stop); err != nil {
		return fmt.Errorf("connect to NATS server: %w", err)
	}
	if _, err := s.client.Subscribe(anyHelloSubject, s.handshake); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
	defer cancel()
	return s.client.FlushWithContext(ctx) // the subscription must exist before the first handshake arrives
}

// shutdown waits for all connections and links, and then stops the NATS server. s.ctx must have ended.
func (s *server) shutdown() {
	s.mu.Lock()
	s.shards = nil // waits for a concurrent admit, after which no goroutine is added to s.running
	s.mu.Unlock()
	s.running.Wait()
	if s.client != nil {
		s.client.Close()
	}
	if s.nats != nil {
		s.nats.Close()
	}
}

// join copies data between conn and the NATS server until one of them closes or conn falls silent.
func (s *server) join(conn net.Conn) error {
	if s.nats == nil {
		if err := s.start(); err != nil {
			return err
		}
	}
	local, err := s.nats.InProcessConn()
	if err != nil {
		return err
	}
	ctx, hangUp := context.WithCancel(s.ctx)
	s.running.Go(func() {
		<-ctx.Done()
		_ = local.Close()
		_ = conn.Close()
	})
	// Copy errors are ignored: both sides of the link detect a failed connection by themselves.
	s.running.Go(func() {
		defer hangUp()
		_, _ = io.Copy(local, timeoutReader{conn})
	})
	s.running.Go(func() {
		defer hangUp()
		_, _ = io.Copy(conn, local)
		_, _ = io.Copy(io.Discard, local) // after a failed write, a goodbye may still be waiting to be read from conn
	})
	return nil
}

// timeoutReader fails when its connection has been silent for longer than any handshake or live link can be.
type timeoutReader struct{ conn net.Conn }

// Read implements io.Reader.
func (r timeoutReader) Read(b []byte) (int, error) {
	_ = r.conn.SetReadDeadline(time.Now().Add(handshakeTimeout)) // if the connection is closed, Read reports that
	return r.conn.Read(b)
}

// handshake processes a request for a new link.
func (s *server) handshake(m *nats.Msg) {
	var h hello
	err := json.Unmarshal(m.Data, &h)
	if m.Subject != helloSubject {
		err = fmt.Errorf("shard %d uses link protocol %s, but the calling shard uses %s; run the same release on both",
			s.o.Self.Shard, version, strings.Split(m.Subject, ".")[1])
	}
	if err == nil {
		err = s.admit(h, m)
	}
	if err != nil {
		s.respond(m, h, err)
	}
}

// respond sends the handshake response. A nil refusal accepts the link.
func (s *server) respond(m *nats.Msg, h hello, refusal error) {
	w := welcome{Self: s.o.Self}
	if refusal != nil {
		w.Error = refusal.Error()
		if s.ctx.Err() == nil {
			s.o.Logger.Warn("link refused", "shard", h.From.Shard, "error", refusal)
		}
	}
	b, _ := json.Marshal(w) // cannot fail for this type
	_ = m.Respond(b)        // if the response is lost, both sides time out
}

// admit fences the shard's previous link and starts the new link's goroutine, or returns the reason for a refusal.
func (s *server) admit(h hello, m *nats.Msg) error {
	if h.Shard != s.o.Self.Shard {
		return fmt.Errorf("this node belongs to shard %d, not shard %d", s.o.Self.Shard, h.Shard)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		return errStopped
	}
	slot := s.shards[h.From.Shard]
	if slot == nil {
		slot = &shardSlot{open: make(chan struct{}, 1)}
		s.shards[h.From.Shard] = slot
	}
	if previous := slot.latest; previous != nil {
		if h.From.olderThan(previous.remote) {
			return fmt.Errorf("shard %d has a newer primary (generation %d, epoch %d)",
				h.From.Shard, previous.remote.Generation, previous.remote.Epoch)
		}
		previous.release(errFenced)
	}
	p := newPeer(s.ctx, h.From)
	p.stream.maxExempt = s.o.MaxUnsentBytes
	slot.latest = p
	s.running.Go(func() {
		if err := s.serveLink(p, slot, h, m); err != nil {
			p.release(err)
			s.respond(m, h, err)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		if slot.latest == p {
			slot.latest = nil
		}
	})
	return nil
}

// serveLink completes the handshake and runs the link until its handler has been closed. It returns an error only if
// the link was refused.
func (s *server) serveLink(p *Peer, slot *shardSlot, h hello, m *nats.Msg) error {
	select {
	case slot.open <- struct{}{}:
		defer func() { <-slot.open }()
	case <-p.stream.ctx.Done():
		return p.stream.err()
	case <-time.After(silenceTimeout):
		return errors.New("the previous link from the same shard is still closing")
	}
	if err := s.confirm(p); err != nil {
		return err
	}
	sub, err := s.client.Subscribe(h.subject()+requestDirection+anyContent, func(m *nats.Msg) { p.receive(m.Data) })
	if err != nil {
		return err
	}
	defer func() { _ = sub.Unsubscribe() }() // fails only if the connection is closed
	handler := s.o.Accept(p)
	defer handler.Close()
	p.resetSilence()
	s.respond(m, h, nil)

	s.running.Go(p.watch)
	s.running.Go(func() { s.send(p, h.subject()+responseDirection) })
	if h.KeepAlive {
		s.running.Go(func() { s.keepAlive(p, h.subject()+responseDirection) })
	}
	p.stream.end(p.dispatch(handler))
	s.o.Logger.Debug("incoming link ended", "shard", h.From.Shard, "reason", p.stream.err())
	<-p.released.Done()
	return nil
}

// keepAlive keeps a link open while its ping responses wait for Confirm. It returns when the link ends.
func (s *server) keepAlive(p *Peer, subject string) {
	for tick := time.Tick(stallThreshold); ; {
		select {
		case <-tick:
			if b := p.stream.keepAlive(); b != nil {
				_ = s.client.Publish(subject+controlContent, b) // if the frame is lost, the pings time out
			}
		case <-p.stream.ctx.Done():
			return
		}
	}
}

// confirm checks that this node is still the primary, and then that p's link has not ended.
func (s *server) confirm(p *Peer) error {
	if err := s.o.Confirm(); err != nil {
		return err
	}
	return p.stream.err()
}

// send publishes a link's frames until the link ends, and then tells the dialing side the reason.
func (s *server) send(p *Peer, subject string) {
	p.stream.send(subject, func() error { return s.confirm(p) }, s.client.Publish)
	_ = s.client.Publish(subject+controlContent, p.stream.goodbye()) // if the goodbye is lost, the pings time out
}
