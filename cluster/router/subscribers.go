package router

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/errmatch"
)

// attachmentRef describes a subscriber in a call. The serving shard attaches the subscriber if the ID is new to it.
type attachmentRef struct {
	ID      uint64 // 0 if there is no subscriber
	Options core.AttachOptions
}

type attachCall struct {
	Queue      queueRef
	Attachment attachmentRef
	Paused     bool
}

type prefetchCall struct {
	ID       uint64
	Messages int
}

// subscriber is a core.Attachment of this node whose queue may have partitions on other shards.
type subscriber struct {
	attachmentRef
	attachment *core.Attachment
	client     *core.Client
	queue      queueRef
	internal   bool // the queue exists only on the home shard
}

// linkedSubscriber is the state of a subscriber on one link. It is guarded by conn.mu.
type linkedSubscriber struct {
	id     uint64
	paused bool
}

// subscriberRouter attaches subscribers to the partitions on other shards.
//
// A subscriber is attached to each reachable partition when it subscribes, and again whenever a link is replaced. Every
// receive also names its subscriber, which covers the partitions that were added later. Each partition ranks its own
// subscribers, and forgets those of a link when the link ends.
type subscriberRouter struct {
	router *Router

	mu  sync.Mutex
	all map[*core.Attachment]*subscriber
}

// register returns the subscriber for an attachment, and creates it if necessary. It returns nil if the attachment is nil
// or closed.
func (v *subscriberRouter) register(c *core.Client, name string, route core.Route, a *core.Attachment) *subscriber {
	if a == nil {
		return nil
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if a.Closed() {
		return nil
	}
	s := v.all[a]
	if s == nil {
		s = &subscriber{
			attachmentRef: attachmentRef{v.router.lastID.Add(1), a.Options()}, attachment: a, client: c,
			queue: queueRef{strings.Clone(name), route.UID}, internal: route.Config == v.router.homeRoute.Config,
		}
		v.all[a] = s
	}
	return s
}

// partitions returns the shards that hold the subscriber's queue now, without asking another shard.
func (v *subscriberRouter) partitions(s *subscriber) []int {
	if s.internal {
		return v.router.homeRoute.Partitions
	}
	route, _ := v.router.entries.Route(s.queue.Name) // a deleted queue has no partitions
	return route.Partitions
}

// linkLocked records that the next call attaches the subscriber, and returns its state. It returns nil if the subscriber
// has been closed, because no call may follow the one that detaches it.
func (k *conn) linkLocked(s *subscriber) *linkedSubscriber {
	if s.attachment.Closed() {
		return nil
	}
	l := k.subscribers[s.attachment]
	if l == nil {
		l = &linkedSubscriber{id: s.ID}
		k.subscribers[s.attachment] = l
	}
	return l
}

// Attach implements core.Router. It succeeds even if a partition is down.
func (v *subscriberRouter) Attach(c *core.Client, name string, a *core.Attachment) (prefetch int, err error) {
	r := v.router
	route, err := r.route(r.ctx, c, name)
	if err != nil {
		return 0, err
	}
	s := v.register(c, name, route, a)
	in := attachCall{Queue: s.queue, Attachment: s.attachmentRef}
	for _, shard := range route.Partitions {
		p := r.peers.all()[shard]
		if p == nil {
			continue
		}
		if k := p.current.Load(); k != nil {
			k.mu.Lock()
			k.linkLocked(s)
			k.mu.Unlock()
			n, err := attachMethod.callOrNotify(k, c, in)
			if err != nil && !errmatch.Any(err, core.ErrShardUnavailable, core.ErrOutcomeUnknown) {
				return 0, err
			}
			prefetch = max(prefetch, n)
		}
	}
	return prefetch, nil
}

// callOrNotify makes a small call and waits for its result. If the link is stalled or has no credit, it sends the call
// as a notification instead, and returns an error at once.
func (m method[In, Out]) callOrNotify(k *conn, c *core.Client, in In) (Out, error) {
	return core.Await(context.Background(), func(done func(Out, error)) error { // the end of the link ends the wait
		if k.peer.usable.Load() == k && m.start(k, c, in, done) == nil {
			return nil
		}
		m.notify(k, c, in)
		return unavailable(k.shard)
	})
}

// restore attaches the subscribers over a new link, oldest first. Each starts as paused, so that one without room for
// messages does not block those with a lower priority. A subscriber that has room is woken as soon as the link is usable,
// and its next receive ends the pause.
func (v *subscriberRouter) restore(k *conn) {
	v.mu.Lock()
	all := slices.Collect(maps.Values(v.all))
	v.mu.Unlock()
	slices.SortFunc(all, func(a, b *subscriber) int { return cmp.Compare(a.ID, b.ID) })
	for _, s := range all {
		if !slices.Contains(v.partitions(s), k.shard) {
			continue
		}
		k.mu.Lock()
		if l := k.linkLocked(s); l != nil {
			l.paused = true
			attachMethod.notify(k, s.client, attachCall{Queue: s.queue, Attachment: s.attachmentRef, Paused: true})
		}
		k.mu.Unlock()
	}
}

// Pause implements core.Router.
func (v *subscriberRouter) Pause(a *core.Attachment) {
	sessionRouter{v.router}.eachConn(func(k *conn) {
		if l := k.subscribers[a]; l != nil && !l.paused {
			l.paused = true
			pauseMethod.notify(k, v.router.broker, l.id)
		}
	})
}

// SetPrefetch implements core.Router.
func (v *subscriberRouter) SetPrefetch(a *core.Attachment, messages int) {
	sessionRouter{v.router}.eachConn(func(k *conn) {
		if l := k.subscribers[a]; l != nil {
			setPrefetchMethod.notify(k, v.router.broker, prefetchCall{l.id, messages})
		}
	})
}

// Detach implements core.Router.
func (v *subscriberRouter) Detach(a *core.Attachment, lastHere bool) (last bool) {
	r := v.router
	v.mu.Lock()
	s := v.all[a]
	delete(v.all, a)
	v.mu.Unlock()
	if s == nil {
		return lastHere
	}
	var linked []*conn
	sessionRouter{r}.eachConn(func(k *conn) {
		if k.subscribers[a] != nil {
			delete(k.subscribers, a)
			linked = append(linked, k)
		}
	})
	partitions := v.partitions(s)
	last = lastHere && slices.Contains(partitions, r.shard)
	for _, k := range linked {
		if !s.Options.Ranked {
			detachMethod.notify(k, r.broker, s.ID)
		} else if lastThere, _ := detachMethod.callOrNotify(k, r.broker, s.ID); lastThere {
			last = true
		}
	}
	if !last || len(partitions) == 1 {
		return last
	}
	// Two subscribers that leave together can each be the last on a different partition, and a subscriber may not have
	// reached a new partition yet. So ask all partitions again. One that is down may have subscribers of its own.
	return !slices.ContainsFunc(partitions, func(shard int) bool {
		count, err := v.Subscribers(s.queue.Name, shard)
		return err != nil || count.Ranked > 0
	})
}

// Subscribers implements core.Router.
func (v *subscriberRouter) Subscribers(name string, shard int) (core.SubscriberCount, error) {
	r := v.router
	if shard == r.shard {
		return r.options.Engine.Subscribers(name), nil
	}
	k := r.peers.leastBusy(shard)
	if k == nil {
		return core.SubscriberCount{}, unavailable(shard)
	}
	return subscribersMethod.callOrNotify(k, r.broker, name)
}

// servedAttachment is the serving side of a subscriber.
type servedAttachment struct {
	*core.Attachment
	uid core.QID
}

// attachment returns the attachment that a call describes, and creates it if necessary. It returns nil for ID 0.
func (s *inbound) attachment(c *core.Client, q queueRef, ref attachmentRef) (*core.Attachment, error) {
	old, exists := s.attachments[ref.ID]
	current := exists && old.uid == q.UID
	if ref.ID == 0 || current {
		return old.Attachment, nil
	}
	s.detach(ref.ID) // the queue may have been deleted and created again
	a, err := c.Attach(q.Name, ref.Options)
	if err == core.ErrNoQueue && !s.router.isHome() {
		return nil, unavailable(s.shard) // only the home shard can tell that a queue does not exist
	}
	if err == nil {
		s.attachments[ref.ID] = servedAttachment{a, q.UID}
	}
	return a, err
}

func (s *inbound) detach(id uint64) (last bool) {
	defer delete(s.attachments, id)
	return s.attachments[id].Close()
}

func handleSubscribers(h handlers) {
	attachMethod.handle(h, func(s *inbound, c *core.Client, in attachCall, respond func(int, error)) error {
		if _, err := s.route(in.Queue); err != nil {
			return err
		}
		a, err := s.attachment(c, in.Queue, in.Attachment)
		if err != nil {
			return err
		}
		if in.Paused {
			a.Pause()
		}
		respond(a.Prefetch(), nil)
		return nil
	})
	pauseMethod.handle(h, func(s *inbound, _ *core.Client, id uint64, _ func(none, error)) error {
		s.attachments[id].Pause()
		return nil
	})
	setPrefetchMethod.handle(h, func(s *inbound, _ *core.Client, in prefetchCall, _ func(none, error)) error {
		s.attachments[in.ID].SetPrefetch(in.Messages)
		return nil
	})
	detachMethod.handle(h, func(s *inbound, _ *core.Client, id uint64, respond func(bool, error)) error {
		respond(s.detach(id), nil)
		return nil
	})
	subscribersMethod.handle(h, func(
		s *inbound, _ *core.Client, name string, respond func(core.SubscriberCount, error),
	) error {
		respond(s.router.options.Engine.Subscribers(name), nil)
		return nil
	})
}
