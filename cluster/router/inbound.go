package router

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/leasemq/broker/cluster/internal/link"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/internal/wait"
)

// maxCached limits each of an inbound link's caches. A full cache is emptied.
const maxCached = 1024

// inbound serves the calls of one link, and holds the state that the calling router has on this shard. It implements
// link.Handler.
type inbound struct {
	router   *Router
	shard    int // this shard
	peer     *link.Peer
	refused  bool           // the link arrived after Router.Leave
	running  sync.WaitGroup // calls that have their own goroutine
	watches  servedWatches
	receives *receiveBudget
	pages    *receiveBudget // see handlePaged; separate, so that a slow search delays no receive

	caller atomic.Pointer[hello] // nil until the caller's hello has arrived

	// Used only by Handle and Close.
	clients      map[principal]*core.Client // cached, because a client remembers its permissions
	selectors    map[string]*selector.Selector
	owners       map[uint64]*core.Owner
	consumers    map[uint64]*core.StickyConsumer
	attachments  map[uint64]servedAttachment
	brokenChains map[uint64]bool
	claims       map[uint64]*servedClaims
	directory    directoryCopy
	stopping     error // the first refusal that was caused by this primary stopping; see stepdown.go
}

func newInbound(r *Router, p *link.Peer) *inbound {
	return &inbound{
		router:       r,
		shard:        r.shard,
		peer:         p,
		refused:      !r.callers.add(p),
		watches:      servedWatches{byID: map[uint64]*servedWatch{}},
		clients:      map[principal]*core.Client{},
		selectors:    map[string]*selector.Selector{},
		owners:       map[uint64]*core.Owner{},
		consumers:    map[uint64]*core.StickyConsumer{},
		attachments:  map[uint64]servedAttachment{},
		brokenChains: map[uint64]bool{},
		receives:     newReceiveBudget(p),
		pages:        newReceiveBudget(p),
	}
}

func newHandlers() handlers {
	h := handlers{}
	helloMethod.handleBlocking(h, serveHello)
	addShardMethod.handleBlocking(h, func(ctx context.Context, s *inbound, _ *core.Client, shard int) (none, error) {
		return none{}, s.router.Add(ctx, shard)
	})
	confirmMethod.handleBlocking(h, func(
		ctx context.Context, s *inbound, _ *core.Client, in confirmCall,
	) ([]string, error) {
		return s.router.confirm(ctx, in.Apply, in.Preview)
	})
	publishMethod.handle(h, servePublish)
	awaitStoreMethod.handleBlocking(h, serveAwaitStore)
	forgetChainMethod.handle(h, serveForgetChain)
	receiveMethod.handle(h, serveReceive)
	settleMethod.handle(h, serveSettle)
	handleTransactions(h)
	handleSessions(h)
	handleSubscribers(h)
	handleQueues(h)
	handleBacklog(h)
	handleMoves(h)
	handleStatus(h)
	handleDrain(h)
	handleMonitoring(h)
	handleHome(h)
	handleClaims(h)
	handleCatalog(h)
	return h
}

func serveHello(ctx context.Context, s *inbound, _ *core.Client, in hello) (out hello, err error) {
	if s.refused {
		return out, core.ErrDraining
	}
	r := s.router
	shard := s.peer.Remote().Shard
	r.identity.check(shard, in)
	s.caller.Store(&in)
	r.conflicts.addCaller(shard)
	// A suspension takes effect only on a shard that knows of another one.
	if r.isHome() && (!r.foreign(in.Origin) || r.Suspended() != nil) {
		err = r.shards.join(ctx, shard)
		wait.Signal(r.identity.wake) // the suspension can now be stored
	}
	return r.identity.greeting(shard), err
}

// origin returns the caller's origin, or "" if it is unknown.
func (s *inbound) origin() string {
	if caller := s.caller.Load(); caller != nil {
		return caller.Origin
	}
	return ""
}

// Handle implements link.Handler.
func (s *inbound) Handle(r *link.Request) error {
	if s.router.foreign(s.origin()) && r.Op != link.Op(conflictsMethod) {
		return errForeignShard // this shard's origin may have changed since the link opened
	}
	if s.router.peers.outdated(s.peer.Remote().Shard) {
		return errOutdatedShard // a caller's own hello does not say which formats it reads
	}
	if handle := s.router.handlers[r.Op]; handle != nil {
		return handle(s, r)
	}
	// The caller runs a newer version. Skip the arguments, and refuse only this call.
	if err := r.Decode(new(struct{ As principal })); err != nil {
		return err
	}
	err := fmt.Errorf("%w: shard %d runs a version that does not support this operation",
		core.ErrShardUnavailable, s.shard)
	r.Respond(&struct{ Err *wireError }{encodeError(s.shard, err, nil)})
	return nil
}

// Close implements link.Handler. It requeues the messages that the caller's sessions hold, without counting a failure.
func (s *inbound) Close() {
	s.router.callers.remove(s.peer)
	s.running.Wait()
	s.router.hold.linkClosed(s)
	s.watches.cancelAll()
	for id := range s.owners {
		_ = s.releaseOwner(id, nil) // fails only if the engine has stopped, which also ends every lease
	}
	for _, k := range s.consumers {
		k.Close()
	}
	for id := range s.attachments { // after the owners, so that the next exclusive subscriber gets their messages first
		s.detach(id)
	}
	s.closeClaims() // last, so that a client that takes over a client ID finds its messages requeued
}

// client returns a client of this shard for the principal of a call.
func (s *inbound) client(p principal) *core.Client {
	c := s.clients[p]
	if c == nil {
		if len(s.clients) >= maxCached {
			clear(s.clients)
		}
		c = s.router.options.Engine.Client(p.decode()).Local()
		c.Connection().SetID(p.Connection)
		c.Connection().SetLabel(p.Label)
		s.clients[p] = c
		c.Serial = true
	}
	return c
}

// selector returns the parsed form of a selector, or nil for the empty string.
func (s *inbound) selector(text string) (parsed *selector.Selector, err error) {
	if parsed = s.selectors[text]; parsed != nil || text == "" {
		return parsed, nil
	}
	if parsed, err = selector.Parse(text); err != nil {
		return nil, fmt.Errorf("%w: %w", core.ErrInvalidArgument, err)
	}
	if len(s.selectors) >= maxCached {
		clear(s.selectors)
	}
	s.selectors[text] = parsed
	return parsed, nil
}

// queueRef names a queue in a call. The UID keeps a call from reaching an earlier or a later queue of the same name.
type queueRef struct {
	Name string
	UID  core.QID // 0 for an internal queue
}

// route returns this shard's route of the queue that a call names. It refuses the call if the two shards disagree
// about the queue, because one of them has not received the latest catalog entry yet.
func (s *inbound) route(q queueRef) (core.Route, error) { return s.router.servedRoute(q) }

// awaitRoute is like route, but first fetches the catalog entry if this shard has no partition of the queue. A new or
// moved queue reaches the shards one after another, and a refusal would end a producer's connection.
//
// A call from the home shard must not wait here, because the catalog entry arrives over the same link; see
// peer.awaitCopy.
func (s *inbound) awaitRoute(q queueRef) (core.Route, error) {
	r := s.router
	route, err := s.route(q)
	current := err == nil && slices.Contains(route.Partitions, r.shard)
	if current || r.isHome() || s.peer.Remote().Shard == core.HomeShard || !r.Reaches(core.HomeShard) {
		return route, err
	}
	ctx, cancel := context.WithTimeout(s.peer.Context(), r.options.Patience)
	defer cancel()
	_, _ = lookUpMethod.call(ctx, r, core.HomeShard, r.broker, q.Name) // after a failure, route refuses the call
	return s.route(q)
}

// servedRoute is inbound.route for callers that have no link, such as a transaction that commits on its own shard.
func (r *Router) servedRoute(q queueRef) (core.Route, error) {
	if r.broker.ReservedQueue(q.Name) {
		return r.homeRoute, nil
	}
	route, err := r.entries.Route(q.Name)
	missing := err == core.ErrNoQueue && (!r.isHome() || q.UID == 0)
	replaced := err == nil && route.UID != q.UID
	if missing || replaced {
		err = fmt.Errorf("%w: shard %d has another definition of queue %q", core.ErrShardUnavailable, r.shard, q.Name)
	}
	return route, err
}
