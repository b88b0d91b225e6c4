// Package linktest provides an in-memory network with fault injection for tests that use package link.
//
// It works under testing/synctest if the Network is created inside the bubble. Its connections carry only the NATS
// protocol, which they parse to find frames.
package linktest

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
)

// Network connects shards. Its methods are safe for concurrent use.
//
// A fault applies to the current and future connections that the shard from dials to the shard to. Connections that are
// dialed in the opposite direction are not affected.
type Network struct {
	mu        sync.Mutex // guards all state of the network, including its listeners and connections
	listeners map[int]*listener
	routes    map[[2]int]*route
}

// route holds the faults and connections from one shard to another.
type route struct {
	cut, paused                 bool
	dropRequests, dropResponses int
	pipes                       []*pipe
}

// NewNetwork returns a network without listeners or faults.
func NewNetwork() *Network {
	return &Network{listeners: map[int]*listener{}, routes: map[[2]int]*route{}}
}

// Listen returns a listener that receives all new connections to the shard. The shard's previous listener and its
// connections stay open, like those of a primary that has not noticed a failover.
func (n *Network) Listen(shard int) net.Listener {
	n.mu.Lock()
	defer n.mu.Unlock()
	ln := &listener{shard: shard, changed: sync.NewCond(&n.mu)}
	n.listeners[shard] = ln
	return ln
}

// Dial connects to the listener of the shard to. It fails if there is no open listener or the route is cut.
func (n *Network) Dial(ctx context.Context, from, to int) (net.Conn, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	ln := n.listeners[to]
	r := n.route(from, to)
	if ln == nil || ln.closed || r.cut {
		return nil, fmt.Errorf("dial from shard %d to shard %d: connection refused", from, to)
	}
	requests := &pipe{route: r, drop: &r.dropRequests, changed: sync.NewCond(&n.mu)}
	responses := &pipe{route: r, drop: &r.dropResponses, changed: sync.NewCond(&n.mu)}
	r.pipes = append(slices.DeleteFunc(r.pipes, func(p *pipe) bool { return p.readerClosed }), requests, responses)
	ln.pending = append(ln.pending, &conn{mu: &n.mu, in: requests, out: responses, local: to, remote: from})
	ln.changed.Broadcast()
	return &conn{mu: &n.mu, in: responses, out: requests, local: from, remote: to}, nil
}

// Cut closes the connections, discards their undelivered bytes and refuses new connections.
func (n *Network) Cut(from, to int) {
	n.update(from, to, func(r *route) {
		r.cut = true
		for _, p := range r.pipes {
			p.closeReader()
		}
	})
}

// Pause holds all bytes in both directions. Neither side notices if the other side closes a paused connection.
func (n *Network) Pause(from, to int) { n.update(from, to, func(r *route) { r.paused = true }) }

// DropFrames loses the next count data frames. It applies to the frames that the server sends if responses is true, and
// to the frames that the dialing side sends otherwise. Frames that carry only a ping or credit are delivered.
func (n *Network) DropFrames(from, to, count int, responses bool) {
	n.update(from, to, func(r *route) {
		if responses {
			r.dropResponses = count
		} else {
			r.dropRequests = count
		}
	})
}

// Heal removes all faults and delivers the bytes that Pause has held.
func (n *Network) Heal(from, to int) {
	n.update(from, to, func(r *route) { *r = route{pipes: r.pipes} })
}

// update changes a route and wakes the readers of its connections.
func (n *Network) update(from, to int, change func(*route)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	r := n.route(from, to)
	change(r)
	for _, p := range r.pipes {
		p.changed.Broadcast()
	}
}

// route returns a route, which it creates if necessary. The caller must hold n.mu.
func (n *Network) route(from, to int) *route {
	key := [2]int{from, to}
	if n.routes[key] == nil {
		n.routes[key] = &route{}
	}
	return n.routes[key]
}

type listener struct {
	shard   int
	changed *sync.Cond // uses Network.mu
	pending []*conn
	closed  bool
}

// Accept implements net.Listener.
func (ln *listener) Accept() (net.Conn, error) {
	ln.changed.L.Lock()
	defer ln.changed.L.Unlock()
	for !ln.closed && len(ln.pending) == 0 {
		ln.changed.Wait()
	}
	if ln.closed {
		return nil, net.ErrClosed
	}
	c := ln.pending[0]
	ln.pending = ln.pending[1:]
	return c, nil
}

// Close implements net.Listener.
func (ln *listener) Close() error {
	ln.changed.L.Lock()
	defer ln.changed.L.Unlock()
	for _, c := range ln.pending {
		c.closePipes()
	}
	ln.closed = true
	ln.pending = nil
	ln.changed.Broadcast()
	return nil
}

// Addr implements net.Listener.
func (ln *listener) Addr() net.Addr { return address(ln.shard) }

// address is a shard number as a net.Addr.
type address int

// Network implements net.Addr.
func (address) Network() string { return "linktest" }

// String implements net.Addr.
func (a address) String() string { return fmt.Sprintf("shard-%d", int(a)) }
