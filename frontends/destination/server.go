package destination

import (
	"context"
	"errors"
	"net/url"
	"strings"
	"sync"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/plugins"
)

// Options describes a frontend to a [Server].
type Options struct {
	Name   string      // plugin name
	Origin core.Origin // origin of the bindings that the frontend's clients create
	Host   plugins.Host
	Broker plugins.Broker

	AutoCreate   bool // create a missing queue on first use
	StickyGroups bool // assign each message group to one consumer; see push.ConsumeOptions.Sticky
	// TopicMessages and TopicSize limit the memory queue of a non-durable subscription or a temporary queue. The size
	// is in bytes. A limit of 0 selects the core's default.
	TopicMessages, TopicSize int64
	// CloseSlow ends a connection when one of its memory queues overflows. Otherwise, the oldest messages are dropped.
	CloseSlow bool
}

// registry lists the node's running servers.
type registry struct {
	mu      sync.Mutex
	servers map[string]*Server
}

func newRegistry() *registry { return &registry{servers: map[string]*Server{}} }

// Server holds one frontend's settings until this node stops being the primary. It implements
// [plugins.SessionManager]. Those two methods return core.ErrNotPrimary if the Server is nil.
type Server struct {
	options Options
	client  *core.Client // exempt from the ACL
	shared  *registry
}

// NewServer returns a server that shares client IDs and temporary destinations with the broker's other servers.
func NewServer(o Options) *Server {
	s := &Server{options: o, client: o.Broker.Client(core.Principal{Broker: true}), shared: plugins.Share(o.Host, newRegistry)}
	s.shared.mu.Lock()
	defer s.shared.mu.Unlock()
	s.shared.servers[o.Name] = s
	return s
}

// Close tells the node's other servers that this frontend has stopped.
func (s *Server) Close() {
	s.shared.mu.Lock()
	defer s.shared.mu.Unlock()
	if s.shared.servers[s.options.Name] == s {
		delete(s.shared.servers, s.options.Name)
	}
}

// Queue attributes.
const (
	// AutoDeleteAttribute has the value "true" if the queue must be deleted when its last consumer leaves.
	AutoDeleteAttribute = "destination.auto-delete"
	ownerAttribute      = "destination.user"     // the user who created a durable subscription
	frontendAttribute   = "destination.frontend" // the frontend that created a durable subscription
)

// DeleteIfAutoDelete deletes the queue if it has [AutoDeleteAttribute]. Call it when the queue has lost its last
// consumer. If a new consumer subscribes at the same moment, that consumer ends with core.ErrNoQueue.
func (s *Server) DeleteIfAutoDelete(queue string) error {
	ctx := context.Background()
	q, err := s.client.Queue(ctx, queue)
	if err == nil && q.Config.Attributes[AutoDeleteAttribute] == "true" {
		err = s.client.Delete(ctx, queue)
	}
	return ignoreNoQueue(err)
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
func (s *Server) Sessions(ctx context.Context, after string, visit func(plugins.Session) bool) error {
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
			if !strings.HasPrefix(name, SharedPrefix) {
				escaped, _, _ := strings.Cut(strings.TrimPrefix(name, DurablePrefix), "/")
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
func (s *Server) DeleteSession(ctx context.Context, id string) error {
	if !strings.HasPrefix(id, DurablePrefix) {
		return plugins.ErrNoSession
	}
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
		if _, err := claims.Challenge(ctx, core.ClaimKey{Space: subscriberSpace + id, Name: session}, "", 0); err != nil {
			return err
		}
	}
	return nil
}
