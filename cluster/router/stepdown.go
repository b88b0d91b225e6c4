package router

import (
	"bytes"
	"context"
	"encoding/gob"
	"errors"
	"fmt"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/errmatch"
)

// A primary that stops without a handover refuses the calls that still reach it. Those calls wait for the next primary:
//
//  1. After its first such refusal, the shard refuses every later call on the link, so that none overtakes a refused one.
//  2. The caller ends the link. New calls then wait for the next link, as in any failover.
//  3. A caller that is waiting for its result repeats the call itself.
//  4. A caller that does not wait may have reused its buffers, so the shard returns the request with the refusal. The peer
//     holds such calls, and repeats them in order before any other call can use the next link.

// stoppingError is a refusal by a primary that is stopping. It wraps core.ErrShardUnavailable.
type stoppingError struct {
	error
	request []byte // the call's request in gob encoding, if its field Repeat was set
}

func (e *stoppingError) Unwrap() error { return e.error }

// asStopping returns the stoppingError in err, or nil.
func asStopping(err error) *stoppingError {
	e, _ := errors.AsType[*stoppingError](err)
	return e
}

// unlessStopping runs serve, unless this primary is stopping or has already refused a call of the link for that reason.
func (s *inbound) unlessStopping(serve func() error) error {
	if s.stopping != nil {
		return s.stopping
	}
	r := s.router
	err := r.options.Engine.CheckServing()
	if errors.Is(err, core.ErrNotPrimary) && r.broker.ConfirmPrimary() == nil {
		err = r.options.Engine.CheckServing() // the lease may have been renewed late, for example after a pause
	}
	if err == nil {
		err = serve()
	}
	if errmatch.Any(err, core.ErrStopped, core.ErrNotPrimary) {
		s.stopping = err
		leaveEvent.send(s.peer, none{}) // makes the caller end the link; see conn.leave
	}
	return err
}

// refusal returns the response to a call that this shard has refused.
func (m method[In, Out]) refusal(s *inbound, req *request[In], err error) *response[Out] {
	out := &response[Out]{Err: encodeError(s.shard, err, core.ErrShardUnavailable)}
	out.Stopping = errors.Is(err, s.stopping)
	if out.Stopping && req.Repeat {
		var b bytes.Buffer
		if gob.NewEncoder(&b).Encode(req) == nil {
			out.Request = b.Bytes()
		}
	}
	return out
}

// heldCall is a call that waits for a shard's next primary.
type heldCall struct {
	write func(*conn) error
	fail  func(error)
}

// hold keeps an ordered call for the next link if a stopping primary has returned the call's request in err. It reports
// whether the call is now held, in which case done runs later.
func (m method[In, Out]) hold(p *peer, c *core.Client, err error, done func(Out, error)) bool {
	e := asStopping(err)
	if e == nil {
		return false
	}
	req := new(request[In])
	if gob.NewDecoder(bytes.NewReader(e.request)).Decode(req) != nil {
		return false // the shard has not returned the request
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.held = append(p.held, heldCall{
		write: func(k *conn) error { return m.repeat(k, c, req, done) },
		fail:  func(err error) { done(*new(Out), err) },
	})
	return true
}

// repeat writes a held call to a new link, unless the call must no longer take effect.
func (m method[In, Out]) repeat(k *conn, c *core.Client, req *request[In], done func(Out, error)) error {
	p := c.Principal()
	revoked := p.Valid != nil && !p.Valid()
	expired := p.Expires != 0 && k.peer.router.wallTime() >= p.Expires
	if revoked || expired {
		return fmt.Errorf("%w: the credential was revoked or expired while shard %d was unavailable",
			core.ErrForbidden, k.shard)
	}
	if req.Chain.ID != 0 { // the new primary may already have refused an earlier held call; see startChained
		c.Chain.Lock()
		defer c.Chain.Unlock()
		if c.Chain.Broken {
			return errChainBroken
		}
	}
	return m.writeOrdered(k, c, req, done)
}

func (p *peer) takeHeld() (held []heldCall) {
	p.mu.Lock()
	defer p.mu.Unlock()
	held = p.held
	p.held = nil
	return held
}

// repeatHeld writes the held calls to a new link, which no other caller may use yet.
func (p *peer) repeatHeld(k *conn) {
	ctx, cancel := context.WithTimeout(p.router.ctx, p.router.options.Patience)
	defer cancel()
	for _, call := range p.takeHeld() {
		_ = k.link.AwaitCredit(ctx) // if the wait fails, so does the write
		if err := call.write(k); err != nil {
			call.fail(err)
		}
	}
}

// failHeld ends the held calls with an error.
func (p *peer) failHeld() {
	for _, call := range p.takeHeld() {
		call.fail(unavailable(p.shard))
	}
}
