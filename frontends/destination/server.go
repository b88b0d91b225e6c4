package destination

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/claim"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/wait"
	"github.com/leasemq/broker/plugins"
)

// sweepInterval is the interval between calls to [Options.Sweep] for one connection.
const sweepInterval = time.Second

// Frontend implements [plugins.QueueReserver] and [plugins.SessionManager]. Embed it in the frontend's plugin. The zero
// value is ready to use.
type Frontend struct {
	serving atomic.Pointer[Server] // nil unless this node is the primary
}

// ReservedQueuePrefixes returns the prefixes of internal queues for topic subscriptions and temporary destinations.
func (*Frontend) ReservedQueuePrefixes() []string { return []string{DurablePrefix, TemporaryPrefix} }

// Options describes a frontend to a [Server].
type Options struct {
	push.Options // Broker is required
	Frontend     *Frontend
	Origin       core.Origin // origin of the bindings that the frontend's clients create
	// Sweep enforces one connection's timeouts, such as ack_timeout. It is called once per second without the
	// connection's lock. The time is in Unix milliseconds.
	Sweep func(h push.Handler, now int64)
	// MaxTxMemory, if not 0, lets a test replace the node's limit on the memory of open transactions, in bytes. Only the
	// value of the node's first server counts.
	MaxTxMemory int64
}

// registry lists the node's running servers.
type registry struct {
	// temporaries counts each user's temporary destinations as quota.Queues, and their creation as publishes.
	temporaries quota.Ledger
	surveys     quota.Ledger  // counts the entries that are listed for each user as publishes; see surveyRate
	txMemory    *budget.Limit // shared by all open transactions

	mu      sync.Mutex
	servers map[string]*Server
}

func newRegistry(memory *budget.Pool, txMemory int64) *registry {
	r := &registry{servers: map[string]*Server{}, txMemory: budget.NewLimit(txMemory)}
	shares := &quota.Policy{Default: quota.Limits{quota.PublishRate: temporaryRate}}
	if memory != nil {
		shares.Default[quota.Queues] = memory.Stats().Capacity / budgetPerTemporary
	}
	r.temporaries.Source = func() *quota.Policy { return shares }
	surveys := &quota.Policy{Default: quota.Limits{quota.PublishRate: surveyRate}}
	r.surveys.Source = func() *quota.Policy { return surveys }
	return r
}

// Server serves one frontend's clients until this node stops being the primary.
type Server struct {
	*push.Server
	options Options
	client  *core.Client // exempt from the ACL
	shared  *registry

	storingCopy sync.Mutex // admits one large retained message at a time to stored queues while memory is short
}

// NewServer returns a server that shares client IDs and temporary destinations with the broker's other servers.
func NewServer(o Options) *Server {
	client := o.Broker.Client(core.Principal{Broker: true})
	txMemory := cmp.Or(o.MaxTxMemory, core.ScaleLimit(maxTxMemory, int64(client.MaxBodyBytes())))
	return &Server{
		Server: push.NewServer(o.Options), options: o,
		client: client,
		shared: plugins.Share(o.Host, func() *registry { return newRegistry(o.Host.Memory, txMemory) }),
	}
}

// Serve is like [push.Server.Serve]. While it runs, it also calls Options.Sweep, and Options.Frontend manages sessions.
func (s *Server) Serve(ctx context.Context, listeners map[string]net.Listener) error {
	s.register()
	defer s.unregister()
	var sweeper sync.WaitGroup
	defer crash.Wait(&sweeper)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	sweeper.Go(func() { s.sweep(ctx) })
	return s.Server.Serve(ctx, listeners)
}

// autoCreates reports whether a producer or consumer creates a missing queue.
func (s *Server) autoCreates() bool { return s.options.Host.Protocols.AutoCreate != "never" }

func (s *Server) register() {
	s.shared.mu.Lock()
	defer s.shared.mu.Unlock()
	s.shared.servers[s.options.Name] = s
	s.options.Frontend.serving.Store(s)
}

func (s *Server) unregister() {
	s.shared.mu.Lock()
	defer s.shared.mu.Unlock()
	if s.shared.servers[s.options.Name] == s {
		delete(s.shared.servers, s.options.Name)
	}
	s.options.Frontend.serving.CompareAndSwap(s, nil)
}

func (s *Server) sweep(ctx context.Context) {
	for wait.Tick(ctx.Done(), sweepInterval) {
		s.shared.temporaries.Sweep()
		s.shared.surveys.Sweep()
		now := s.options.Broker.Now()
		for _, c := range s.Conns() {
			s.options.Sweep(c.Handler, now)
		}
	}
}

// Queue attributes.
const (
	// AutoDeleteAttribute has the value "true" if the queue must be deleted when its last consumer leaves.
	AutoDeleteAttribute = "destination.auto-delete"
	ownerAttribute      = "destination.user"     // the user who created a durable subscription
	frontendAttribute   = "destination.frontend" // the frontend that created a durable subscription
)

// deleteIfAutoDelete deletes the queue if it has [AutoDeleteAttribute]. Call it when the queue has lost its last
// consumer. If a new consumer subscribes at the same moment, that consumer ends with core.ErrNoQueue.
//
// A failure is only logged, because the subscription has ended regardless.
func (s *Server) deleteIfAutoDelete(queue string) {
	ctx := context.Background()
	q, err := s.client.Queue(ctx, queue)
	if err == nil && q.Config.Attributes[AutoDeleteAttribute] == "true" {
		err = s.client.Delete(ctx, queue)
	}
	if ignoreNoQueue(err) != nil {
		s.LogError("deleting an auto-delete queue failed", err)
	}
}

func isNoQueue(err error) bool { return errors.Is(err, core.ErrNoQueue) }

func ignoreNoQueue(err error) error {
	if isNoQueue(err) {
		return nil
	}
	return err
}

// Sessions lists durable subscriptions. Each subscription is listed by exactly one of the node's servers. That is the
// server of the frontend that created the subscription, if this frontend is running.
func (f *Frontend) Sessions(ctx context.Context, after string, visit func(plugins.Session) bool) error {
	s := f.serving.Load()
	if s == nil {
		return core.ErrNotPrimary
	}
	for {
		names, err := s.client.Queues(ctx, DurablePrefix, after, 256)
		if err != nil || len(names) == 0 {
			return err
		}
		for _, name := range names {
			q, err := s.client.Queue(ctx, name)
			if isNoQueue(err) {
				continue
			} else if err != nil {
				return err
			}
			if !s.lists(q.Config.Attributes[frontendAttribute]) {
				continue
			}
			subscribers, err := s.client.Claims().List(ctx, subscriberSpace+name)
			if err != nil {
				return err
			}
			out := plugins.Session{ID: name, User: q.Config.Attributes[ownerAttribute], Connected: len(subscribers) > 0}
			if !strings.HasPrefix(name, globalPrefix(out.User)) {
				escaped, _, _ := strings.Cut(strings.TrimPrefix(name, DurablePrefix+userScope(out.User)), "/")
				// The broker always escapes client IDs correctly. Unescaping can fail only if an operator created the
				// queue by hand.
				out.ClientID, _ = url.PathUnescape(escaped)
			}
			if !visit(out) {
				return nil
			}
		}
		after = names[len(names)-1]
	}
}

// lists reports whether s lists the durable subscriptions that the named frontend created. If that frontend is not
// running, the server with the alphabetically first name lists them.
func (s *Server) lists(creator string) bool {
	s.shared.mu.Lock()
	defer s.shared.mu.Unlock()
	if _, running := s.shared.servers[creator]; running {
		return creator == s.options.Name
	}
	for name := range s.shared.servers {
		if name < s.options.Name {
			return false
		}
	}
	return true
}

// DeleteSession deletes a durable subscription and disconnects its subscribers, whichever frontend they use.
func (f *Frontend) DeleteSession(ctx context.Context, id string) error {
	if !strings.HasPrefix(id, DurablePrefix) {
		return plugins.ErrNoSession
	}
	s := f.serving.Load()
	if s == nil {
		return core.ErrNotPrimary
	}
	claims := s.client.Claims()
	subscribers, err := claims.List(ctx, subscriberSpace+id)
	if err != nil {
		return err
	}
	if err := s.client.Delete(ctx, id); isNoQueue(err) {
		return plugins.ErrNoSession
	} else if err != nil {
		return err
	}
	// Disconnect the subscribers explicitly. A subscriber at its prefetch limit does not read from the queue, and would
	// never notice the deletion.
	for _, session := range subscribers {
		if _, err := claims.Challenge(ctx, claim.Key{Space: subscriberSpace + id, Name: session}, "", 0); err != nil {
			return err
		}
	}
	return nil
}
