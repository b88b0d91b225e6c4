package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/explain"
	"github.com/leasemq/broker/plugins"
)

// maxExplainedSubscriptions limits the subscriptions that one shard contributes to an explanation.
const maxExplainedSubscriptions = 1000

// pauseQueue returns a handler that pauses or resumes delivery. Repeating either request changes nothing.
func pauseQueue(pause bool) func(*backend, *http.Request) (adminapi.Queue, error) {
	return func(a *backend, r *http.Request) (adminapi.Queue, error) {
		name := r.PathValue("queue")
		_, err := a.client.Configure(r.Context(), name, func(c *settings.QueueConfig) error {
			if pause {
				c.PausedAt = cmp.Or(c.PausedAt, a.engine.Now())
			} else {
				c.PausedAt = 0
			}
			return nil
		})
		if err != nil {
			return adminapi.Queue{}, err
		}
		queue, err := a.describeQueue(r.Context(), name)
		return queue, err
	}
}

// explainQueue collects the facts of all shards. A fan-out request from another shard gets only this shard's facts.
func (s *Server) explainQueue(a *backend, r *http.Request) (adminapi.Explanation, error) {
	ctx := r.Context()
	name := r.PathValue("queue")
	hideGroups, err := queryFlag(r, "hide_groups")
	if err != nil {
		return adminapi.Explanation{}, err
	}
	own, err := s.shardFacts(ctx, a, name)
	if err != nil {
		return adminapi.Explanation{}, err
	}
	for i, f := range own.Plugins {
		if f.Content != "" && !hideGroups && s.revealContent(r) {
			own.Plugins[i].Text += " " + f.Content
		}
	}
	shards, missing := fanOut[explain.Shard](a, r)
	shards = append(shards, own)
	// The name of a group is message content, because senders often use a customer or an order number.
	hasGroups := slices.ContainsFunc(shards, func(shard explain.Shard) bool { return len(shard.Groups) > 0 })
	if hasGroups && (hideGroups || !s.revealContent(r)) {
		for _, shard := range shards {
			for i := range shard.Groups {
				shard.Groups[i].Name = ""
			}
		}
	}
	if isRepeated(r) {
		callerOf(r).alternative = shards[len(shards)-1]
		return adminapi.Explanation{}, nil
	}
	q, err := a.client.Queue(ctx, name)
	if err != nil {
		return adminapi.Explanation{}, err
	}
	described, err := a.describeQueue(ctx, name)
	if err != nil {
		return adminapi.Explanation{}, err
	}
	sources, err := a.client.Sources(ctx, name, "", 1)
	if err != nil {
		return adminapi.Explanation{}, err
	}
	slices.SortFunc(shards, func(x, y explain.Shard) int { return cmp.Compare(x.Number, y.Number) })
	st := described.Stats
	in := &explain.Queue{
		Name:        name,
		Config:      &q.Config,
		Now:         a.engine.Now(),
		DeadLetters: len(sources) > 0 || q.Config.ForDeadLetters || a.engine.Catalog().HoldsDeadLetters(name),
		Ready:       st.Ready,
		Blocked:     st.Blocked,
		InFlight:    st.InFlight,
		Delayed:     st.Delayed,
		Consumers:   described.Consumers,
		Polling:     described.Polling,
		Shards:      shards,
	}
	for _, shard := range q.Placement.Partitions {
		suspended := shard == own.Number && a.suspended()
		if slices.Contains(missing, shard) || suspended {
			in.Unreachable = append(in.Unreachable, shard)
		}
	}
	in.MissingTargets = a.missingTargets(ctx, q.Config.Forwarding)
	in.StoppedRules = a.engine.StoppedRules(name)
	var expiresAt int64
	for i := range shards {
		expiresAt = clock.Earliest(expiresAt, shards[i].NextExpiry)
	}
	flow := in.Flow()
	listed := pollers(in)
	holdsMessages := func(p adminapi.Poller) bool { return p.InFlight > 0 }
	isPolled := described.Polling || slices.ContainsFunc(listed, holdsMessages)
	return adminapi.Explanation{
		Findings:    explain.Explain(in),
		Pollers:     listed,
		MorePollers: isPolled && slices.ContainsFunc(shards, hasUnnamedHolders),
		ExpiresAt:   fromMillis(expiresAt),
		Producers:   flow.Producers,
		Traffic: adminapi.RecentTraffic{
			Seconds:      flow.Seconds,
			Published:    flow.Published,
			Acknowledged: flow.Acknowledged,
			DrainSeconds: in.DrainSeconds(),
		},
	}, nil
}

// missingTargets returns the queues in forwarding rules that are known not to exist.
func (a *backend) missingTargets(ctx context.Context, f settings.Forwarding) (missing []string) {
	for _, name := range append([]string{f.ForwardTo}, f.CopyTo...) {
		if name == "" {
			continue
		}
		if _, err := a.client.Queue(ctx, name); errors.Is(err, core.ErrNoQueue) {
			missing = append(missing, name)
		}
	}
	return missing
}

// shardFacts returns what this shard knows about a queue. It may have the queue's consumers without having the queue.
func (s *Server) shardFacts(ctx context.Context, a *backend, name string) (out explain.Shard, err error) {
	out.Number = a.engine.Shard()
	if s.options.ExplainQueue != nil {
		out.Plugins = s.options.ExplainQueue(name)
	}
	out.Plugins = append(out.Plugins, a.failureFindings(name)...)
	if !a.suspended() {
		out.Facts, err = a.engine.Explain(name)
		if err != nil && !errors.Is(err, core.ErrNoQueue) {
			return out, err
		}
	}
	queueMissing := err != nil

	internal := a.client.ReservedQueue(name)
	if !queueMissing && !internal && a.engine.Consumers(name) == 0 {
		return out, nil // no connection can have a subscription
	}
	out.Subscriptions = s.subscriptionsTo(a, name)
	if internal && out.Number == core.HomeShard {
		out.Offline, err = a.sessions.findOffline(ctx, name)
		return out, err
	}
	return out, nil
}

// subscriptionsTo returns up to maxExplainedSubscriptions subscriptions of this node's connections to a queue.
func (s *Server) subscriptionsTo(a *backend, queue string) (found []explain.Subscription) {
	isInternal := func(sub plugins.Subscription) bool { return a.client.ReservedQueue(sub.Queue) }
	for _, c := range s.conns.matching(clientFilter{}) {
		info, _ := c.Info() // a connection that cannot be described has no subscriptions
		// An MQTT session lists its queue once for each topic filter, with the counts in the first.
		listed := false
		for _, sub := range info.Subscriptions {
			duplicate := listed && sub.Description.ID == ""
			if sub.Queue != queue || duplicate || len(found) >= maxExplainedSubscriptions {
				continue
			}

			receiver := inspect.Client{
				Connection: c.ID(),
				Protocol:   c.Protocol(),
				User:       info.Principal.Name,
				ClientID:   inspect.ShortID(info.ClientID),
				Remote:     info.Remote,
			}
			found = append(found, explain.Subscription{
				Subscription: sub,
				Receiver:     receiver,
				Volatile:     slices.ContainsFunc(info.Subscriptions, isInternal),
			})
			listed = true
		}
	}
	return found
}

// findOffline returns the session with the given ID, or nil unless it exists and has no connection.
func (ss sessions) findOffline(ctx context.Context, id string) (found *plugins.Session, err error) {
	// Sessions starts after a given ID, so give it one that sorts just before.
	before := id[:len(id)-1] + string([]byte{id[len(id)-1] - 1, 0xff})
	for protocol, manager := range ss {
		err := manager.Sessions(ctx, before, func(s plugins.Session) bool {
			if s.ID == id && !s.Connected {
				found = &s
			}
			return s.ID < id
		})
		if err != nil {
			return nil, fmt.Errorf("list %s sessions: %w", protocol, err)
		}
	}
	return found, nil
}

// hasUnnamedHolders reports whether some receivers of a shard's messages are omitted, or unknown since a restart.
func hasUnnamedHolders(s explain.Shard) bool {
	return s.MoreHolders > 0 || slices.ContainsFunc(s.Holders, func(h inspect.Holder) bool { return h.Receiver == nil })
}

func pollers(q *explain.Queue) (list []adminapi.Poller) {
	entry := func(r *inspect.Client) *adminapi.Poller {
		i := slices.IndexFunc(list, func(p adminapi.Poller) bool { return p.Receiver == *r })
		if i < 0 {
			i = len(list)
			list = append(list, adminapi.Poller{Receiver: *r})
		}
		return &list[i]
	}
	if at, by := q.LastPoll(); by != nil {
		entry(by).PolledAt = fromMillis(at)
	}
	for i := range q.Shards {
		for _, h := range q.Shards[i].Holders {
			if h.Receiver != nil && h.Receiver.Connection == 0 {
				p := entry(h.Receiver)
				p.InFlight += h.Messages
				if p.HoldingSince.IsZero() || h.Since < p.HoldingSince.UnixMilli() {
					p.HoldingSince = fromMillis(h.Since)
				}
			}
		}
	}
	return list
}

// clientFor returns a client like a.client that names the sender of r as a receiver or producer.
func (a *backend) clientFor(r *http.Request) *core.Client {
	p := a.client.Principal()
	c := callerOf(r)
	p.Name = c.principal.Name
	p.Protocol = protocol
	p.Remote = c.remote
	return a.engine.Client(p)
}
