package router

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/broker/cluster/internal/link"
)

// Timing of [Router.Leave].
const (
	leaveTimeout = time.Second            // limits the whole wait
	ackGrace     = 200 * time.Millisecond // time for sessions to acknowledge the messages that they hold
	ackPollPause = 2 * time.Millisecond
)

// callerSet holds the links that other shards have to this one.
type callerSet struct {
	mu      sync.Mutex
	links   map[*link.Peer]struct{}
	leaving bool
}

// add records a new link. It returns false if this primary is leaving, and the link must not be used.
func (cs *callerSet) add(p *link.Peer) bool {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if !cs.leaving {
		cs.links[p] = struct{}{}
	}
	return !cs.leaving
}

func (cs *callerSet) remove(p *link.Peer) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	delete(cs.links, p)
}

func (cs *callerSet) all() []*link.Peer {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return slices.Collect(maps.Keys(cs.links))
}

// Leave asks the other shards to finish their pending calls and to hold new ones for this shard's next primary, so that
// a planned stop fails none of their requests. Call it between core.Engine.Drain and core.Engine.Close. It waits for
// at most a second.
func (r *Router) Leave() {
	cs := &r.callers
	cs.mu.Lock()
	cs.leaving = true
	cs.mu.Unlock()
	links := cs.all()
	for _, p := range links {
		leaveEvent.send(p, none{})
	}
	ctx, cancel := context.WithTimeout(r.ctx, leaveTimeout)
	defer cancel()
	for _, p := range links {
		select {
		case <-p.Context().Done():
		case <-ctx.Done():
		}
	}
}

// leave ends a link to a primary that is leaving. That primary delivers nothing more to sessions, so a session that
// acknowledges its messages promptly is not interrupted.
//
// New and held calls wait for the next link, so pending calls get only a limited time to finish.
func (k *conn) leave() {
	r := k.peer.router
	for began := time.Now(); k.holdsLeases() && time.Since(began) < ackGrace && r.sleep(r.ctx, ackPollPause); {
	}
	k.link.Drain()
	select {
	case <-k.link.Done():
	case <-time.After(r.options.Patience):
		k.link.Close()
	}
}

func (k *conn) holdsLeases() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.holders) > 0
}
