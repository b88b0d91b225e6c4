package router

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/bulk"
	"github.com/leasemq/broker/internal/errmatch"
)

type publishCall struct {
	Queue    queueRef
	Messages []core.Message
}

// publisher directs messages to a partition.
type publisher struct{ router *Router }

// Publish implements core.Router.
func (p publisher) Publish(
	ctx context.Context, c *core.Client, name string, msgs []core.Message, done func([]core.Published, error),
) error {
	r := p.router
	route, err := r.route(ctx, c, name)
	if err != nil {
		return err
	}
	shards, err := sendShards(name, route, msgs)
	if err != nil {
		return err
	}
	if done == nil {
		done = func([]core.Published, error) {}
	}
	s := send{router: r, client: c, call: publishCall{queueRef{name, route.UID}, msgs}, done: done}
	if k := r.fasterShard(shards); k != nil {
		if err := s.offload(k, route, shards); !returnsToLocal(err) {
			return err
		}
	}
	return s.startLocal(ctx, route, shards)
}

// sendShards returns the shards that may store a batch of messages. It returns one shard for a FIFO queue.
func sendShards(name string, route core.Route, msgs []core.Message) ([]int, error) {
	fifo := route.Config.Kind == settings.KindFIFO
	for i := range msgs {
		switch m := &msgs[i]; {
		case fifo && len(route.Sends) > 1 && m.Group != msgs[0].Group:
			return nil, fmt.Errorf("%w: the FIFO queue %q is partitioned by message group, "+
				"so an atomic batch can have only one group",
				core.ErrCrossShard, name)
		case !fifo && route.Partitioned() && m.Group != "" && m.StickyGroup:
			return nil, fmt.Errorf("%w: queue %q is partitioned, so it cannot keep a JMSXGroupID with one consumer; "+
				"use a FIFO queue or one shard",
				core.ErrCrossShard, name)
		}
	}
	if fifo && len(route.Sends) > 1 && len(msgs) > 0 {
		return []int{route.ShardOf(msgs[0].Group)}, nil
	}
	return route.Sends, nil
}

// divertible reports whether an error proves that nothing was stored, and another partition may have room.
func divertible(err error) bool {
	return errmatch.Any(err, core.ErrQueueFull, core.ErrDiskFull, core.ErrShardUnavailable)
}

// preferredRefusal chooses which of two shards' refusals the client gets. The earlier one, which may be nil, is kept
// unless it says only that its shard is unavailable.
func preferredRefusal(earlier, later error) error {
	if earlier == nil || errors.Is(earlier, core.ErrShardUnavailable) {
		return later
	}
	return earlier
}

// without returns a copy of shards with the given shard removed.
func without(shards []int, shard int) []int {
	return slices.DeleteFunc(slices.Clone(shards), func(other int) bool { return other == shard })
}

// acceptSend runs publish if this shard has a partition of the queue and is not draining. A partition that no longer
// takes sends still accepts them from a caller with an older placement, because consumers keep receiving from it.
func (r *Router) acceptSend(route core.Route, publish func() error) error {
	r.gate.RLock()
	defer r.gate.RUnlock()
	state := r.shards.state(r.shard)
	if state == Draining || state == Retired || !slices.Contains(route.Partitions, r.shard) {
		return fmt.Errorf("%w: shard %d takes no new messages for the queue", core.ErrShardUnavailable, r.shard)
	}
	return publish()
}

// send is a publish that is looking for a partition. Some methods have value receivers, so that a send that the local
// partition accepts stays on the stack.
type send struct {
	router  *Router
	client  *core.Client
	call    publishCall
	refusal error // the error to report if no partition accepts the messages
	done    func([]core.Published, error)
}

// startLocal stores the messages on this shard if it is one of the given shards and accepts them. Otherwise it sends them
// to another of the shards.
func (s send) startLocal(ctx context.Context, route core.Route, shards []int) error {
	r := s.router
	if slices.Contains(shards, r.shard) {
		publish := func(done func([]core.Published, error)) error {
			return r.acceptSend(route, func() error {
				return s.client.Local().PublishAsync(s.call.Queue.Name, s.call.Messages, done)
			})
		}
		if len(shards) == 1 {
			return publish(s.done)
		}
		if s.refusal = r.load.track(s.done, publish); !divertible(s.refusal) {
			return s.refusal
		}
		shards = without(shards, r.shard)
		if s.client.Chain != nil {
			return s.offerToEach(ctx, shards)
		}
	}
	if len(shards) > 1 {
		s.call = s.call.clone() // a refusal may arrive after the caller has reused its buffers
	}
	return new(s).start(ctx, shards)
}

// offload sends the messages to a shard that is faster than this one. After a refusal, the local partition gets them. If
// offload returns the refusal, the caller must call startLocal. If the refusal arrives later, offload does so itself.
func (s send) offload(k *conn, route core.Route, shards []int) error {
	r := s.router
	load := &k.peer.load
	if s.client.Chain != nil {
		err := load.track(s.done, func(done func([]core.Published, error)) error { return s.offer(k, done) })
		if err != nil {
			load.refused()
		}
		return err
	}
	s.call = s.call.clone()
	finish := func(out []core.Published, err error) {
		if !returnsToLocal(err) {
			s.done(out, err)
			return
		}
		r.work.Go(func() { // startLocal may block, which the link's goroutine must not
			if err := s.startLocal(r.ctx, route, shards); err != nil {
				s.done(nil, err)
			}
		})
	}
	// The call is not ordered with the client's later sends, most of which stay on this shard. Losing the call is
	// therefore no reason to interrupt the client.
	return load.track(finish, func(done func([]core.Published, error)) error {
		return k.inTurn(s.client, largest(s.call.Messages), func() error {
			return publishMethod.start(k, s.client, s.call, done)
		})
	})
}

// returnsToLocal reports whether the local partition should get an offloaded send that has failed. Any refusal counts,
// because the other shard's quotas or settings must not fail a send that this shard would accept.
func returnsToLocal(err error) bool {
	return err != nil && !errmatch.Any(err, core.ErrOutcomeUnknown, core.ErrRejected) // see errChainBroken
}

// offer sends the messages to a shard, and waits until that shard has accepted or refused them. A client with a
// core.PublishChain must learn of a refusal before it starts its next send, which the local partition could store.
func (s send) offer(k *conn, done func([]core.Published, error)) error {
	v := newVerdict()
	err := k.inTurn(s.client, largest(s.call.Messages), func() error {
		return publishMethod.startChained(k, s.client, s.call, false, func(out []core.Published, err error) {
			if !v.decide(err) {
				done(out, err)
			}
		})
	})
	if err != nil {
		return err
	}
	v.request(k, s.client)
	return <-v.refusal
}

// offerToEach offers messages that the local partition has refused to one shard after another, least busy first.
func (s send) offerToEach(ctx context.Context, shards []int) error {
	peers := &s.router.peers
	for len(shards) > 0 {
		k, err := peers.await(ctx, shards...)
		if err != nil {
			break
		}
		k.peer.awaitCopy(ctx, s.call.Queue)
		if err = peers.withConn(ctx, k.shard, func(k *conn) error { return s.offer(k, s.done) }); !divertible(err) {
			return err
		}
		shards = without(shards, k.shard)
		s.refusal = preferredRefusal(s.refusal, err)
	}
	return s.refusal
}

// start sends the messages to the least busy of the shards. If that shard refuses them, the others are tried.
func (s *send) start(ctx context.Context, shards []int) error {
	peers := &s.router.peers
	for {
		k, err := peers.await(ctx, shards...)
		if err != nil {
			return cmp.Or(s.refusal, err)
		}
		k.peer.awaitCopy(ctx, s.call.Queue)
		others := without(shards, k.shard)
		// Only a refusal that reaches the client breaks its chain. The client sees none if another partition may take the
		// messages, or if they are replies to a temporary queue, because refused replies are dropped.
		final := len(others) == 0 && !s.client.ReservedQueue(s.call.Queue.Name)
		write := func(k *conn) error {
			return k.inTurn(s.client, largest(s.call.Messages), func() error {
				return publishMethod.startChained(k, s.client, s.call, final, func(out []core.Published, err error) {
					s.finish(out, err, others)
				})
			})
		}
		if peers.leastBusy(others...) == nil {
			return peers.withConn(ctx, k.shard, write)
		}
		if err := write(k); !refusedByLink(err) {
			return err
		}
		shards = others
	}
}

// finish reports a shard's result, or diverts the messages to the other shards.
func (s *send) finish(out []core.Published, err error, others []int) {
	if !divertible(err) || len(others) == 0 {
		s.done(out, err)
		return
	}
	s.refusal = preferredRefusal(s.refusal, err)
	r := s.router
	r.work.Go(func() { // start may block, which the link's goroutine must not
		if err := s.start(r.ctx, others); err != nil {
			s.done(nil, err)
		}
	})
}

// largeMessageBytes is about the smallest size for which the store makes a message wait, at the lowest memory limit.
const largeMessageBytes = 256 << 10

// largest returns the size of the largest message.
func largest(msgs []core.Message) (size int) {
	for i := range msgs {
		size = max(size, msgs[i].CountedBytes())
	}
	return size
}

// inTurn runs write, which sends messages of up to the given size. If they are large, it first waits for the user's turn
// and for the other shard's store. That shard serves a link's calls in order, so a wait there would delay all users.
func (k *conn) inTurn(c *core.Client, size int, write func() error) error {
	if r := k.peer.router; size >= largeMessageBytes {
		end := r.turns.Take(c.Principal().Name, c.Done)
		if end == nil {
			return context.Canceled
		}
		defer end()
		_, _ = awaitStoreMethod.callOn(r.ctx, k, c, size) // write reports a link that has failed
	}
	return write()
}

func serveAwaitStore(ctx context.Context, s *inbound, _ *core.Client, size int) (none, error) {
	if await := s.router.options.AwaitStore; await != nil {
		await(ctx.Done(), size)
	}
	return none{}, nil
}

// startOrdered is like method.start, for a call that must not take effect if an earlier call of the same connection was lost.
// If the outcome is unknown, the client is interrupted, and its later calls are refused.
//
// If repeat is set and a stopping primary refuses the call, the call waits for the next primary. The callback can then
// also run on the peer's goroutine.
func (m method[In, Out]) startOrdered(k *conn, c *core.Client, in In, repeat bool, done func(Out, error)) error {
	return m.writeOrdered(k, c, &request[In]{As: principalOf(c), Body: in, Repeat: repeat}, done)
}

// writeOrdered is startOrdered for a request that has already been built.
func (m method[In, Out]) writeOrdered(k *conn, c *core.Client, req *request[In], done func(Out, error)) error {
	if c.Connection().Interrupted() {
		return fmt.Errorf("%w: the connection has lost a shard that it was using", core.ErrShardUnavailable)
	}
	return m.write(k, req, func(out Out, err error) {
		if errors.Is(err, core.ErrOutcomeUnknown) {
			c.Connection().Interrupt(err)
		}
		if err == nil || !m.hold(k.peer, c, err, done) {
			done(out, err)
		}
	})
}

// clone returns a copy that shares no memory with the publisher's network buffers.
func (p publishCall) clone() publishCall {
	p.Queue.Name = strings.Clone(p.Queue.Name)
	p.Messages = slices.Clone(p.Messages)
	for i := range p.Messages {
		p.Messages[i] = cloneMessage(p.Messages[i])
	}
	return p
}

func cloneMessage(m core.Message) core.Message {
	m.Body = bulk.Clone(m.Body)
	m.Attributes = slices.Clone(m.Attributes)
	for _, s := range []*string{&m.Group, &m.DedupID, &m.ContentType, &m.Topic} {
		*s = strings.Clone(*s)
	}
	for i := range m.Attributes {
		a := &m.Attributes[i]
		a.Name = strings.Clone(a.Name)
		a.Type = strings.Clone(a.Type)
		a.Value = bytes.Clone(a.Value)
	}
	return m
}

func servePublish(s *inbound, c *core.Client, in publishCall, respond func([]core.Published, error)) error {
	route, err := s.awaitRoute(in.Queue)
	if err != nil {
		return err
	}
	return s.router.acceptSend(route, func() error { return c.PublishAsync(in.Queue.Name, in.Messages, respond) })
}

// PublishTopic implements core.Router.
func (p publisher) PublishTopic(
	ctx context.Context, c *core.Client, in core.TopicPublish, done func([]core.TopicResult, error),
) error {
	if done == nil {
		done = func([]core.TopicResult, error) {}
	}
	return p.router.peers.withConn(ctx, core.HomeShard, func(k *conn) error {
		return k.inTurn(c, largest(in.Messages), func() error {
			return publishTopicMethod.startChained(k, c, in, true, done)
		})
	})
}
