package router

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/leasemq/broker/cluster/internal/link"
	"github.com/leasemq/broker/core"
)

// A method is a kind of call between shards. Its value identifies it on a link; see methods.go.
type method[In, Out any] link.Op

// An event is a kind of message that a shard sends to a router that calls it. It carries a T and has no response.
type event[T any] link.Op

// send writes the event to a link without blocking.
func (e event[T]) send(p *link.Peer, value T) { p.Event(link.Op(e), value) }

// receive decodes the event's value and passes it to f.
func (event[T]) receive(decode func(any) error, f func(T)) error {
	var value T
	err := decode(&value)
	if err == nil {
		f(value)
	}
	return err
}

// none is the argument or result of a method that has none.
type none struct{}

type request[In any] struct {
	As     principal
	Body   In
	Chain  chainRef
	Repeat bool // a stopping primary returns the request with its refusal; see stepdown.go
}

type response[Out any] struct {
	Body     Out
	Err      *wireError
	Stopping bool   // the call was refused because the primary is stopping
	Request  []byte // see stoppingError
}

// principal is the form of core.Principal that crosses a link. The calling node has authenticated it, and the serving
// shard authorizes it.
type principal struct {
	Name, ClientID, Protocol  string
	Remote                    string
	Groups, OwnedPrefixes     string // lists; see joinNames
	Expires                   int64
	Connection                uint64 // see core.Connection.SetID
	Label                     string // see core.Connection.SetLabel
	Broker, Operator, FromJWT bool
	Revocable                 bool // core.Principal.Valid is set
}

const nameSeparator = "\x00"

// joinNames turns a list into a string, which keeps a principal comparable.
func joinNames(names []string) (joined string) {
	for _, name := range names {
		if !strings.Contains(name, nameSeparator) { // such a name would turn into several
			joined += name + nameSeparator
		}
	}
	return joined
}

func splitNames(joined string) []string {
	if joined == "" {
		return nil
	}
	return strings.Split(strings.TrimSuffix(joined, nameSeparator), nameSeparator)
}

func principalOf(c *core.Client) principal {
	p := c.Principal()
	w := principal{
		Name:          p.Name,
		ClientID:      p.ClientID,
		Protocol:      p.Protocol,
		Expires:       p.Expires,
		Broker:        p.Broker,
		FromJWT:       p.FromJWT,
		Operator:      p.Operator,
		Revocable:     p.Valid != nil,
		Groups:        joinNames(p.Groups),
		OwnedPrefixes: joinNames(p.OwnedPrefixes),
		Connection:    c.Connection().ID(),
		Label:         c.Connection().Label(),
	}
	if p.Remote != nil {
		w.Remote = p.Remote.String()
	}
	return w
}

func (w principal) decode() core.Principal {
	p := core.Principal{
		Name:          w.Name,
		ClientID:      w.ClientID,
		Protocol:      w.Protocol,
		Expires:       w.Expires,
		Broker:        w.Broker,
		FromJWT:       w.FromJWT,
		Operator:      w.Operator,
		Groups:        splitNames(w.Groups),
		OwnedPrefixes: splitNames(w.OwnedPrefixes),
	}
	if w.Remote != "" {
		p.Remote = clientAddress(w.Remote)
	}
	if w.Revocable {
		p.Valid = func() bool { return true } // the calling node disconnects a client whose credential is revoked
	}
	return p
}

// clientAddress is the address of a client that is connected to another shard.
type clientAddress string

var _ net.Addr = clientAddress("")

func (clientAddress) Network() string  { return "tcp" }
func (a clientAddress) String() string { return string(a) }

// start writes a call to a link without blocking. If it returns nil, done runs exactly once, on the link's goroutine.
// Otherwise the call was not written, and the error wraps core.ErrShardUnavailable and the link's error.
func (m method[In, Out]) start(k *conn, c *core.Client, in In, done func(Out, error)) error {
	return m.write(k, &request[In]{As: principalOf(c), Body: in}, done)
}

func (m method[In, Out]) write(k *conn, req *request[In], done func(Out, error)) error {
	if err := k.checkUnderstood(&req.Body); err != nil {
		return err
	}
	out := new(response[Out])
	err := k.link.Call(link.Op(m), req, out, func(err error) {
		if err != nil {
			var zero Out
			done(zero, fmt.Errorf("%w: the connection to shard %d was lost", core.ErrOutcomeUnknown, k.shard))
			return
		}
		err = out.Err.decode()
		if out.Stopping {
			k.link.Drain()
			k.peer.usable.CompareAndSwap(k, nil)
			err = &stoppingError{err, out.Request}
		}
		done(out.Body, err)
	})
	if errors.Is(err, link.ErrClosed) {
		k.peer.usable.CompareAndSwap(k, nil)
	}
	if err != nil {
		return fmt.Errorf("%w: cannot call shard %d: %w", core.ErrShardUnavailable, k.shard, err)
	}
	return nil
}

// notify writes a call that gets no response. It does nothing if the link has ended.
func (m method[In, Out]) notify(k *conn, c *core.Client, in In) {
	// The shard discards a link's state when it ends.
	_ = k.link.Notify(link.Op(m), &request[In]{As: principalOf(c), Body: in})
}

// call waits until the shard is reachable and its link has credit, sends a call, and waits for the result. If the link
// ends before the result arrives, the error wraps core.ErrOutcomeUnknown. A call that a stopping primary refuses is
// repeated.
func (m method[In, Out]) call(ctx context.Context, r *Router, shard int, c *core.Client, in In) (Out, error) {
	for began := time.Now(); ; {
		out, err := core.Await(ctx, func(done func(Out, error)) error {
			return r.peers.withConn(ctx, shard, func(k *conn) error { return m.start(k, c, in, done) })
		})
		if asStopping(err) == nil || time.Since(began) > r.options.Patience {
			return out, err
		}
	}
}

// callOn is like call, but uses the given link, and fails at once if that link refuses the call.
func (m method[In, Out]) callOn(ctx context.Context, k *conn, c *core.Client, in In) (Out, error) {
	return core.Await(ctx, func(done func(Out, error)) error { return m.start(k, c, in, done) })
}

// query is like call, for a call that is safe to repeat. It repeats the call once if the link ends.
func (m method[In, Out]) query(ctx context.Context, r *Router, shard int, c *core.Client, in In) (out Out, err error) {
	for range 2 {
		if out, err = m.call(ctx, r, shard, c, in); !errors.Is(err, core.ErrOutcomeUnknown) {
			return out, err
		}
	}
	return out, r.peers.unavailable(shard)
}

// handlers holds the function that serves each method.
type handlers map[link.Op]func(*inbound, *link.Request) error

// handle serves a method in the order of the calls. The function gets a client for this shard only. It must either
// call respond exactly once, at any time, or return an error, which means that nothing was applied.
func (m method[In, Out]) handle(h handlers, f func(s *inbound, c *core.Client, in In, respond func(Out, error)) error) {
	if h[link.Op(m)] != nil {
		panic(fmt.Sprintf("router: two methods have the number %d", m))
	}
	h[link.Op(m)] = func(s *inbound, r *link.Request) error {
		var req request[In]
		if err := r.Decode(&req); err != nil {
			return err
		}
		s.completeCall(&req.Body)
		respond := func(out Out, err error) {
			r.Respond(&response[Out]{Body: out, Err: encodeError(s.shard, err, core.ErrOutcomeUnknown)})
		}
		serve := func() error {
			if err := s.router.Suspended(); err != nil && !servedWhileSuspended(r.Op) {
				return err
			}
			return f(s, s.client(req.As), req.Body, respond)
		}
		if err := s.chained(req.Chain, func() error { return s.unlessStopping(serve) }); err != nil {
			r.Respond(m.refusal(s, &req, err))
		}
		return nil
	}
}

// servedWhileSuspended reports whether a suspended shard serves a method. Those that only release a caller's state are
// refused too, because the link is about to end.
func servedWhileSuspended(op link.Op) bool {
	return op == link.Op(helloMethod) || op == link.Op(confirmMethod) ||
		op == link.Op(barrierMethod) || op == link.Op(conflictsMethod)
}

// handleBlocking serves a method whose function may wait. Each call gets its own goroutine.
func (m method[In, Out]) handleBlocking(
	h handlers, f func(ctx context.Context, s *inbound, c *core.Client, in In) (Out, error),
) {
	m.handle(h, func(s *inbound, c *core.Client, in In, respond func(Out, error)) error {
		s.running.Go(func() { respond(f(s.peer.Context(), s, c, in)) })
		return nil
	})
}

// handlePaged is like handleBlocking, for a method whose response can hold megabytes. Only a few calls of each user run at
// a time, and none starts while the link has no room for its response.
func (m method[In, Out]) handlePaged(
	h handlers, f func(ctx context.Context, s *inbound, c *core.Client, in In) (Out, error),
) {
	m.handle(h, func(s *inbound, c *core.Client, in In, respond func(Out, error)) error {
		s.running.Go(func() {
			defer s.pages.admit(c.Principal().Name).release()
			respond(f(s.peer.Context(), s, c, in))
		})
		return nil
	})
}
