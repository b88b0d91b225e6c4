package gossip

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"net/netip"

	"github.com/hashicorp/memberlist"
)

const (
	maxCallBytes = 16 << 10 // size limit of an encoded request or response
	maxHandlers  = 32       // requests handled at once; further requests are dropped
)

// callMessage is a request or a response. Each travels over its own TCP connection to the receiver's gossip port.
type callMessage struct {
	ID      string         `json:"id"`                // random; the same in a request and its response
	ReplyTo netip.AddrPort `json:"reply_to,omitzero"` // unset in a response
	Body    []byte         `json:"body"`
}

// Serve makes handle respond to the requests that other nodes send with Call. Until then, requests are dropped. The
// function must be safe for concurrent use.
func (g *Gossip) Serve(handle func(request []byte) (response []byte)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.handle = handle
}

// Call sends a request to the node at the given gossip address, and returns its response. It needs neither a log replica
// nor a quorum. A lost request or response is not retried, so ctx should have a deadline.
func (g *Gossip) Call(ctx context.Context, to netip.AddrPort, request []byte) ([]byte, error) {
	m := callMessage{ID: rand.Text(), ReplyTo: g.Self().Address, Body: request}
	response := make(chan []byte, 1)
	failed := make(chan error, 1)
	g.mu.Lock()
	g.calls[m.ID] = response
	if g.ctx.Err() == nil {
		g.senders.Go(func() {
			if err := g.send(to, m); err != nil {
				failed <- err
			}
		})
	}
	g.mu.Unlock()
	defer func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		delete(g.calls, m.ID)
	}()
	select {
	case body := <-response:
		return body, nil
	case err := <-failed:
		return nil, err
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-g.ctx.Done():
		return nil, ErrClosed
	}
}

func (g *Gossip) send(to netip.AddrPort, m callMessage) error {
	b, err := json.Marshal(m)
	if err != nil {
		return err
	}
	return g.list.SendReliable(&memberlist.Node{Addr: to.Addr().AsSlice(), Port: to.Port()}, b)
}

// receive passes a response to its caller, or starts a goroutine that handles a request. It does not block.
func (g *Gossip) receive(b []byte) {
	if handle := g.onDatagram.Load(); handle != nil && len(b) > 0 && b[0] == datagramMark {
		(*handle)(b[1:])
		return
	}
	var m callMessage
	if len(b) > maxCallBytes || json.Unmarshal(b, &m) != nil {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	switch handle := g.handle; {
	case !m.ReplyTo.IsValid():
		select {
		case g.calls[m.ID] <- m.Body:
		default: // the caller has given up
		}
	case handle != nil && g.ctx.Err() == nil && g.handlers.Load() < maxHandlers:
		g.handlers.Add(1)
		g.senders.Go(func() {
			defer g.handlers.Add(-1)
			_ = g.send(m.ReplyTo, callMessage{ID: m.ID, Body: handle(m.Body)}) // on failure, the caller times out
		})
	}
}

// stop cancels g.ctx. It holds the lock, so that Call and receive start no goroutine once stop has returned.
func (g *Gossip) stop() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.cancel()
}
