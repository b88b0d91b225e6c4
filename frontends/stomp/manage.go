package stomp

import (
	"context"
	"net/url"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/plugins"
)

// Sessions implements [plugins.SessionManager]. It lists the durable subscriptions.
func (p *Plugin) Sessions(ctx context.Context, after string, visit func(plugins.Session) bool) error {
	s := p.server.Load()
	if s == nil {
		return core.ErrNotPrimary
	}
	active := s.activeDurables()
	for {
		names, err := s.client.Queues(ctx, durablePrefix, after, 256)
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
			out := plugins.Session{ID: name, User: q.Config.Attributes[ownerAttribute], Connected: len(active[name]) > 0}
			if !strings.HasPrefix(name, sharedPrefix) {
				escaped, _, _ := strings.Cut(strings.TrimPrefix(name, durablePrefix), "/")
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

// DeleteSession implements [plugins.SessionManager].
func (p *Plugin) DeleteSession(ctx context.Context, id string) error {
	if !strings.HasPrefix(id, durablePrefix) {
		return plugins.ErrNoSession
	}
	s := p.server.Load()
	if s == nil {
		return core.ErrNotPrimary
	}
	subscribers := s.activeDurables()[id]
	if err := s.client.Delete(ctx, id); isNoQueue(err) {
		return plugins.ErrNoSession
	} else if err != nil {
		return err
	}
	// Disconnect the subscribers explicitly. A subscriber at its prefetch limit does not read from the queue, and would
	// never notice the deletion.
	for _, c := range subscribers {
		c.end(fail("Queue was deleted", "An operator deleted the durable subscription."))
	}
	return nil
}

// activeDurables returns the connections that consume from each durable subscription, keyed by queue name.
func (s *server) activeDurables() map[string][]*conn {
	active := map[string][]*conn{}
	for _, base := range s.Conns() {
		c := base.Handler.(*conn)
		c.Lock()
		for _, sub := range c.subs {
			if sub.kind == kindDurable {
				active[sub.queue] = append(active[sub.queue], c)
			}
		}
		c.Unlock()
	}
	return active
}
