package router

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/cluster/internal/link"
	"github.com/leasemq/broker/cluster/natsapi"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/settings"
)

// DefaultPatience is the default of Options.Patience. It is twice the default lease of a primary.
const DefaultPatience = 4 * time.Second

// retryInterval is the pause before background work is tried again.
const retryInterval = 250 * time.Millisecond

// Options configures a Router.
type Options struct {
	Engine *core.Engine // must have been opened with core.Options.HoldDiscards
	// Generation and Epoch identify the engine's term within its shard. Other shards prefer links from later terms.
	Generation, Epoch uint32
	// Dial connects to the listener that another shard's primary has passed to [Router.Serve].
	// The connection must be authenticated.
	Dial func(ctx context.Context, shard int) (net.Conn, error)
	// StartNATS starts the server to which the links from other shards connect.
	StartNATS natsapi.StartFunc
	// Shards makes the home shard add the shards from 1 to Shards-1, unless they have been added before. The other
	// shards ignore this option.
	Shards int
	// Running lists the shards that are known to have a primary. The home shard calls them even if its list of
	// shards lacks them, in case it has lost data.
	Running []int
	// Continues is set if the term follows another term of a running shard, as in a failover. Otherwise the shard may have
	// returned with older data, and Open waits for up to a second until another shard has checked it.
	Continues bool
	// Health, if set, returns how many more node failures this shard can survive, and its nodes' problems and warnings.
	Health func(context.Context) (failuresTolerated int, problems, warnings []string)
	// Patience is how long a call waits for a shard that has become unreachable.
	Patience time.Duration
	// Memory, if set, is charged for the leases and memory queues that the clients of other shards have on this one.
	Memory *budget.Pool
	// AwaitStore is the engine's core.Options.AwaitStore. It is called for the clients of other shards.
	AwaitStore func(cancel <-chan struct{}, messageBytes int)
	// Digests, if set, returns hashes of the settings that should be the same on all shards. See [Router.Digests].
	Digests func() map[string]string
	// Origin, if set, tells which cluster's data this shard holds. Shards with different origins do not call each other.
	Origin DefinitionStore
	// SyncPolicies, if set, is called on a shard other than the home shard. When it succeeds, each of the two has applied
	// the other's latest policies. Until then, their queue settings discard nothing.
	SyncPolicies func(context.Context) error
	// Provision, if set, is called when more queues can be created: on the home shard after [Router.Add] has made a shard
	// active, and on any shard when it is no longer suspended.
	Provision func(context.Context)
	Logger    *slog.Logger // defaults to slog.Default()
}

// Router connects one engine to the other shards. It is safe for concurrent use.
//
// On the home shard, a Router does nothing until another shard is added or connects.
type Router struct {
	options   Options
	shard     int
	log       *slog.Logger
	broker    *core.Client // acts as the broker itself, on this shard only
	entries   core.Catalog
	homeRoute core.Route // route of the queues that exist only on the home shard: internal and memory queues

	shards      shardList
	peers       peerSet
	callers     callerSet
	catalog     *catalog
	identity    *identity
	hold        discardHold
	drainer     drainer
	mover       mover
	subscribers subscriberRouter
	producers   *producers
	receiver    *receiver
	handlers    handlers
	load        sendLoad      // of this shard
	turns       budget.Turns  // see conn.inTurn
	searches    budget.Turns  // by user and partitions; taken before the turns of the core
	lastID      atomic.Uint64 // source of the IDs of watches, sessions and consumers

	directoryCurrent atomic.Bool // this shard has all announced claims, and is receiving their changes

	partitions partitionCount

	// gate is held for reading from the check that this shard takes sends until the engine has accepted the send.
	// Locking gate for writing therefore waits for every send that has already passed the check.
	gate sync.RWMutex

	confirming sync.Mutex // held while a confirmation is checked and applied
	conflicts  conflicts
	activation sync.Once
	ctx        context.Context // canceled by Close
	cancel     context.CancelFunc
	work       sync.WaitGroup
}

// coreRouter implements core.Router. Each field implements one part of that interface.
type coreRouter struct {
	publisher
	*receiver
	settler
	committer
	sessionRouter
	*subscriberRouter
	queueRouter
	backlogRouter
	*mover
	homeRouter
	claimRouter
	*catalog
	*identity
}

// Open starts a router for an engine. Call it before the engine serves clients, and then call [Router.Serve].
func Open(ctx context.Context, o Options) (*Router, error) {
	o.Patience = cmp.Or(o.Patience, DefaultPatience)
	o.Origin = cmp.Or[DefinitionStore](o.Origin, unknownOrigin{})
	home := []int{core.HomeShard}
	r := &Router{
		options: o,
		shard:   o.Engine.Shard(),
		log:     cmp.Or(o.Logger, slog.Default()),
		entries: o.Engine.Catalog(),
		broker:  o.Engine.Client(core.Principal{Broker: true, OwnedPrefixes: []string{""}}).Local(),
		homeRoute: core.Route{
			Placement: settings.Placement{Sends: home, Partitions: home},
			Config:    new(settings.QueueConfig),
		},
	}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	r.shards.router = r
	r.peers.router = r
	r.catalog = newCatalog(r)
	r.handlers = newHandlers()
	r.subscribers = subscriberRouter{router: r, all: map[*core.Attachment]*subscriber{}}
	r.producers = newProducers(r)
	r.callers.links = map[*link.Peer]struct{}{}
	r.drainer.router = r
	r.mover = mover{router: r, active: map[string]struct{}{}}
	r.identity = newIdentity(r)
	r.receiver = newReceiver(r)
	r.hold.router = r
	err := r.identity.load(ctx)
	if err == nil {
		err = r.catalog.loadTombstones(ctx)
	}
	if err == nil {
		err = r.shards.load(ctx)
	}
	if err != nil {
		r.Close()
		return nil, fmt.Errorf("load the list of shards: %w", err)
	}
	r.identity.start(ctx)
	r.hold.edit(func() { r.hold.started = true })
	return r, nil
}

// Serve accepts links from other shards on ln until the router is closed. It does not block, and closes ln at the end.
func (r *Router) Serve(ln net.Listener) {
	r.work.Go(func() {
		err := link.Serve(r.ctx, ln, link.ServerOptions{
			Self:           r.endpoint(),
			StartNATS:      r.options.StartNATS,
			Confirm:        r.broker.ConfirmPrimary,
			MaxUnsentBytes: r.options.maxUnsentBytes(),
			Logger:         r.log,
			Accept:         func(p *link.Peer) link.Handler { return newInbound(r, p) },
		})
		if err != nil && r.ctx.Err() == nil {
			r.log.Error("accepting links from other shards failed", "error", err)
		}
	})
}

// Close ends all links and waits for the router's goroutines. Later operations that need another shard fail.
func (r *Router) Close() {
	r.cancel()
	r.work.Wait()
}

// Sharded reports whether the cluster has more than one shard.
func (r *Router) Sharded() bool { return r.shards.current() != nil || !r.isHome() }

// Suspended returns an error that wraps core.ErrShardUnavailable if this shard has returned empty or older, and waits for
// [Router.Confirm]. It does not block.
func (r *Router) Suspended() error { return r.identity.Suspended() }

func (r *Router) isHome() bool { return r.shard == core.HomeShard }

func (r *Router) endpoint() link.Endpoint {
	return link.Endpoint{Shard: r.shard, Generation: r.options.Generation, Epoch: r.options.Epoch}
}

// activate attaches the router to its engine.
func (r *Router) activate() {
	r.activation.Do(func() {
		r.options.Engine.SetRouter(coreRouter{
			publisher{r},
			r.receiver,
			settler{r},
			committer{r},
			sessionRouter{r},
			&r.subscribers,
			queueRouter{r},
			backlogRouter{r},
			&r.mover,
			homeRouter{r},
			claimRouter{r},
			r.catalog,
			r.identity,
		})
		r.work.Go(r.catalog.maintain)
		r.work.Go(r.catalog.keepReviewed)
		if r.isHome() {
			r.work.Go(r.mover.run)
		} else {
			r.work.Go(r.drainer.run)
		}
	})
}

// sleep waits for d, and reports whether ctx and the router are still running.
func (r *Router) sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
	case <-r.ctx.Done():
	}
	return false
}

// signal tells any number of goroutines that some state has changed. Call wait before reading the state.
type signal struct {
	mu sync.Mutex
	ch chan struct{}
}

// wait returns a channel that the next broadcast closes.
func (s *signal) wait() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ch == nil {
		s.ch = make(chan struct{})
	}
	return s.ch
}

func (s *signal) broadcast() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ch != nil {
		close(s.ch)
		s.ch = nil
	}
}

// Reaches reports whether a shard is responding to calls.
func (r *Router) Reaches(shard int) bool { return shard == r.shard || r.peers.leastBusy(shard) != nil }

// maxUnsentBytes returns the limit on a link's unsent notifications or events, or 0 for the default. Their number grows with
// the number of sessions, and so with the client budget.
func (o *Options) maxUnsentBytes() int64 {
	if o.Memory == nil {
		return 0
	}
	return o.Memory.Stats().Capacity / 2
}
