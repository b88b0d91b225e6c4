package router

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/leasemq/broker/cluster/internal/link"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/internal/wait"
)

// conn is one link to another shard, with the state that this node's clients have on that shard. The shard discards
// the state when the link ends.
type conn struct {
	peer    *peer
	shard   int
	link    *link.Link
	claims  linkClaims
	leaving chan struct{}         // capacity 1; receives a value for a leaveEvent
	origin  string                // this shard's origin when the link opened
	hello   hello                 // the shard's response; set before the link is offered
	stamped chan struct{}         // capacity 1; receives a value for a stampEvent
	stamp   atomic.Pointer[stamp] // from the latest stampEvent

	// mu is also held while writing a call that refers to this state, so that the shard sees the changes in order.
	mu          sync.Mutex
	ended       bool
	watches     map[*core.Watch]*remoteWatch
	watchByID   map[uint64]*remoteWatch
	sessions    map[*core.Owner]*session
	holders     map[core.Seq]*session // the session that holds each lease
	memory      map[string]memoryQueue
	consumers   map[*core.StickyConsumer]uint64
	subscribers map[*core.Attachment]*linkedSubscriber
	receiving   map[string]int // size of each user's pending receives
}

// session is the calling side of a core.Owner on another shard.
type session struct {
	id     uint64
	client *core.Client
	leases map[core.Seq]struct{}
	queues map[string]struct{} // memory queues
}

type memoryQueue struct {
	session    *session
	onOverflow func() // may be nil
}

func newConn(p *peer) *conn {
	return &conn{
		peer: p, shard: p.shard, leaving: make(chan struct{}, 1), stamped: make(chan struct{}, 1),
		watches: map[*core.Watch]*remoteWatch{}, watchByID: map[uint64]*remoteWatch{},
		sessions: map[*core.Owner]*session{}, holders: map[core.Seq]*session{}, memory: map[string]memoryQueue{},
		consumers: map[*core.StickyConsumer]uint64{}, subscribers: map[*core.Attachment]*linkedSubscriber{},
		receiving: map[string]int{},
	}
}

// interruptSessions ends the client connections that hold leases, memory queues or required claims through the link.
// It runs before the shard learns that the link has ended.
func (k *conn) interruptSessions() {
	reason := fmt.Errorf("%w: the connection to shard %d was lost", core.ErrShardUnavailable, k.shard)
	var interrupted []*core.Client
	k.mu.Lock()
	for _, s := range k.sessions {
		if len(s.leases)+len(s.queues) > 0 {
			interrupted = append(interrupted, s.client)
		}
	}
	k.mu.Unlock()
	for _, c := range interrupted {
		c.Connection().Interrupt(reason)
	}
	k.claims.end(reason)
}

// end runs after the link has ended. It wakes all watches, so that their consumers receive over the next link.
func (k *conn) end() {
	k.mu.Lock()
	k.ended = true
	watches := k.watches
	k.watches = nil
	k.watchByID = nil
	k.mu.Unlock()
	for w := range watches {
		w.Wake()
	}
}

func (k *conn) onEvent(op link.Op, decode func(any) error) error {
	switch op {
	case link.Op(wakeEvent):
		return wakeEvent.receive(decode, k.wake)
	case link.Op(overflowEvent):
		return overflowEvent.receive(decode, func(name string) {
			k.mu.Lock()
			defer k.mu.Unlock()
			if f := k.memory[name].onOverflow; f != nil {
				k.peer.router.work.Go(f)
			}
		})
	case link.Op(evictedEvent):
		return evictedEvent.receive(decode, func(id uint64) {
			if c := k.clientOf(id); c != nil {
				c.Connection().Interrupt(fmt.Errorf("shard %d: %w", k.shard, budget.ErrExhausted))
			}
		})
	case link.Op(stampEvent):
		return stampEvent.receive(decode, func(s stamp) {
			k.stamp.Store(&s)
			wait.Signal(k.stamped)
		})
	case link.Op(leaveEvent):
		wait.Signal(k.leaving)
	case link.Op(challengeEvent):
		return challengeEvent.receive(decode, k.onChallenge)
	}
	return decode(nil)
}

func (k *conn) clientOf(sessionID uint64) *core.Client {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, s := range k.sessions {
		if s.id == sessionID {
			return s.client
		}
	}
	return nil
}

// sessionLocked returns the session of an owner, and creates it if necessary. It returns nil if the owner has been
// released.
func (k *conn) sessionLocked(c *core.Client, o *core.Owner) *session {
	if o.Released() {
		return nil
	}
	s := k.sessions[o]
	if s == nil {
		s = &session{
			id:     k.peer.router.lastID.Add(1),
			client: c,
			leases: map[core.Seq]struct{}{},
			queues: map[string]struct{}{},
		}
		k.sessions[o] = s
	}
	return s
}

// startReceive sends a receive, and records the watch and the leases that result from it.
func (k *conn) startReceive(p *pendingReceive, o *core.ReceiveOptions) error {
	in := receiveCall{
		Queue: p.queue, Max: o.Max, MaxBytes: o.MaxBytes, Visibility: o.Visibility, AttemptID: o.AttemptID,
		MoreCredit: o.MoreCredit, ReplayOnly: o.ReplayOnly, OfferLarge: p.offerLarge, Attended: p.attended,
		Groups: o.Groups,
	}
	if o.Selector != nil {
		in.Selector = o.Selector.Text()
	}

	k.mu.Lock()
	if k.ended {
		k.mu.Unlock()
		k.peer.wakeWhenUsable(o.Watch)
		return errSkipped
	}
	defer k.mu.Unlock()

	var holder *session
	if o.Owner != nil {
		holder = k.sessionLocked(p.client, o.Owner)
		if holder == nil {
			return context.Canceled
		}
		in.Owner = holder.id
	}
	if o.Consumer != nil && !o.Consumer.Closed() {
		if k.consumers[o.Consumer] == 0 {
			k.consumers[o.Consumer] = k.peer.router.lastID.Add(1)
		}
		in.Consumer = k.consumers[o.Consumer]
	}
	if sub := p.subscriber; sub != nil {
		l := k.linkLocked(sub)
		if l == nil {
			return context.Canceled
		}
		in.Attachment = sub.attachmentRef
		l.paused = false
	}
	remote := new(remoteWatch) // a placeholder if the receive has no watch
	if o.Watch != nil {
		remote = k.watchLocked(o.Watch)
		in.Watch = remote.id
	}

	dropsWatch := in.dropsWatch()
	err := k.callReceiveLocked(p.client, in, func(received []delivery, err error) {
		p.finish(received, err, func(delivered bool) {
			if !delivered {
				holder = nil // the session holds no leases from this receive
			}
			k.received(holder, remote, dropsWatch, received, err)
		})
	})
	if err != nil {
		if remote.watch != nil {
			k.refuseLocked(remote)
		}
		return errSkipped
	}
	remote.state = watchReceiving
	remote.woken = false
	remote.served = true
	return nil
}

// callReceiveLocked writes a receive to the link, unless the client's user has used its share.
func (k *conn) callReceiveLocked(c *core.Client, in receiveCall, done func([]delivery, error)) error {
	p := c.Principal()
	user := p.Name
	size := receiveCallBytes + len(in.Selector) + len(in.Queue.Name) + len(in.AttemptID) + len(p.Name) + len(p.ClientID)
	if k.receiving[user] >= maxPendingReceiveBytes {
		return link.ErrNoCredit
	}
	err := receiveMethod.start(k, c, in, func(received []delivery, err error) {
		k.mu.Lock()
		k.receiving[user] -= size
		if k.receiving[user] == 0 {
			delete(k.receiving, user)
		}
		k.mu.Unlock()
		done(received, err)
	})
	if err == nil {
		k.receiving[user] += size
	}
	return err
}

// received updates a session, which may be nil, and a watch with the response to a receive.
func (k *conn) received(s *session, rw *remoteWatch, dropsWatch bool, received []delivery, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	switch {
	case rw.watch == nil:
	case errmatch.Any(err, core.ErrShardUnavailable, core.ErrOutcomeUnknown):
		k.refuseLocked(rw)
	case err == nil && len(received) == 0 && !rw.woken:
		rw.state = watchParked
	default:
		rw.state = watchReady
		rw.served = len(received) == 0 || !dropsWatch
	}
	if rw.canceled {
		k.cancelWatchLocked(rw)
	}
	if s == nil || s.leases == nil {
		return // the receive has no session, or the session has ended and the shard releases the messages
	}
	for i := range received {
		seq := received[i].Receipt.Ref.Seq
		k.forgetLeaseLocked(seq)
		s.leases[seq] = struct{}{}
		k.holders[seq] = s
	}
}

// forgetLeasesLocked records that settlements are about to end session leases.
func (k *conn) forgetLeasesLocked(settlements []core.Settlement) {
	for i := range settlements {
		k.forgetLeaseLocked(settlements[i].Receipt.Ref.Seq)
	}
}

func (k *conn) forgetLeaseLocked(seq core.Seq) {
	if s := k.holders[seq]; s != nil {
		delete(s.leases, seq)
		delete(k.holders, seq)
	}
}

// forgetMemoryQueue records that a memory queue no longer exists.
func (k *conn) forgetMemoryQueue(name string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if q, ok := k.memory[name]; ok {
		delete(q.session.queues, name)
		delete(k.memory, name)
	}
}

type releaseCall struct {
	Owner  uint64
	Failed []core.Seq // the deliveries that count as failures
}

type closeGroupCall struct {
	Consumer uint64
	Receipt  core.Receipt
	Group    string
}

type declareMemoryCall struct {
	Name   string
	Config settings.QueueConfig
	Owner  uint64
}

// sessionRouter maintains the state of sessions on other shards.
type sessionRouter struct{ router *Router }

// eachConn calls f for every open link, with the link's state locked.
func (v sessionRouter) eachConn(f func(k *conn)) {
	for _, p := range v.router.peers.all() {
		if k := p.current.Load(); k != nil {
			k.mu.Lock()
			f(k)
			k.mu.Unlock()
		}
	}
}

// ReleaseOwner implements core.Router. It does not wait: each shard releases the session before any later call from
// this node.
func (v sessionRouter) ReleaseOwner(o *core.Owner, failed func(core.MessageKey) bool) {
	v.eachConn(func(k *conn) {
		s := k.sessions[o]
		if s == nil {
			return
		}
		in := releaseCall{Owner: s.id}
		for seq := range s.leases {
			delete(k.holders, seq)
			key := core.MessageKey{Shard: uint16(k.shard), Seq: seq}
			if failed != nil && !s.client.Connection().Interrupted() && failed(key) {
				in.Failed = append(in.Failed, seq)
			}
		}
		for name := range s.queues {
			delete(k.memory, name)
		}
		delete(k.sessions, o)
		s.leases = nil
		s.queues = nil
		releaseOwnerMethod.notify(k, v.router.broker, in)
	})
}

// CancelWatch implements core.Router.
func (v sessionRouter) CancelWatch(w *core.Watch) {
	for _, p := range v.router.peers.all() {
		p.cancelWatch(w)
	}
}

// CloseConsumer implements core.Router.
func (v sessionRouter) CloseConsumer(consumer *core.StickyConsumer) {
	v.eachConn(func(k *conn) {
		if id := k.consumers[consumer]; id != 0 {
			delete(k.consumers, consumer)
			closeConsumerMethod.notify(k, v.router.broker, id)
		}
	})
}

// CloseGroup implements core.Router.
func (v sessionRouter) CloseGroup(consumer *core.StickyConsumer, r core.Receipt, group string) {
	v.eachConn(func(k *conn) {
		if id := k.consumers[consumer]; id != 0 && k.shard == int(r.Shard) {
			closeGroupMethod.notify(k, v.router.broker, closeGroupCall{id, r, group})
		}
	})
}

// DeclareMemory implements core.Router.
func (v sessionRouter) DeclareMemory(
	c *core.Client, name string, cfg settings.QueueConfig, o *core.Owner, closed func(),
) (core.Queue, error) {
	r := v.router
	return core.Await(r.ctx, func(done func(core.Queue, error)) error {
		return r.peers.withConn(r.ctx, core.HomeShard, func(k *conn) error {
			k.mu.Lock()
			defer k.mu.Unlock()
			s := k.sessionLocked(c, o)
			if s == nil {
				return context.Canceled
			}
			return declareMemoryMethod.start(k, c, declareMemoryCall{name, cfg, s.id}, func(q core.Queue, err error) {
				k.mu.Lock()
				if err == nil && s.queues != nil {
					s.queues[q.Name] = struct{}{}
					k.memory[q.Name] = memoryQueue{s, closed}
				}
				k.mu.Unlock()
				done(q, err)
			})
		})
	})
}

// owner returns the session with the given ID, and creates it if necessary. It returns nil for ID 0.
func (s *inbound) owner(c *core.Client, id uint64) *core.Owner {
	if id != 0 && s.owners[id] == nil {
		o := c.NewOwner()
		o.Account = s.router.options.Memory.Open(0, func() { evictedEvent.send(s.peer, id) })
		o.Account.SetUser(c.Principal().Name)
		s.owners[id] = o
	}
	return s.owners[id]
}

func (s *inbound) releaseOwner(id uint64, failed []core.Seq) error {
	o := s.owners[id]
	if o == nil {
		return nil
	}
	delete(s.owners, id)
	defer o.Account.Close()
	return o.Release(func(k core.MessageKey) bool { return slices.Contains(failed, k.Seq) })
}

// consumer returns the consumer with the given ID, and creates it if necessary. It returns nil for ID 0.
func (s *inbound) consumer(c *core.Client, id uint64) *core.StickyConsumer {
	if id != 0 && s.consumers[id] == nil {
		s.consumers[id] = c.NewStickyConsumer()
	}
	return s.consumers[id]
}

func handleSessions(h handlers) {
	cancelWatchMethod.handle(h, func(s *inbound, _ *core.Client, id uint64, _ func(none, error)) error {
		s.watches.cancel(id)
		return nil
	})
	releaseOwnerMethod.handle(h, func(s *inbound, _ *core.Client, in releaseCall, _ func(none, error)) error {
		return s.releaseOwner(in.Owner, in.Failed)
	})
	closeConsumerMethod.handle(h, func(s *inbound, _ *core.Client, id uint64, _ func(none, error)) error {
		if k := s.consumers[id]; k != nil {
			delete(s.consumers, id)
			k.Close()
		}
		return nil
	})
	closeGroupMethod.handle(h, func(s *inbound, _ *core.Client, in closeGroupCall, _ func(none, error)) error {
		if k := s.consumers[in.Consumer]; k != nil {
			k.CloseGroup(in.Receipt, in.Group)
		}
		return nil
	})
	declareMemoryMethod.handle(h, func(
		s *inbound, c *core.Client, in declareMemoryCall, respond func(core.Queue, error),
	) error {
		q, err := c.DeclareMemory(in.Name, in.Config, s.owner(c, in.Owner), func() {
			overflowEvent.send(s.peer, in.Name)
		})
		if err == nil {
			respond(q, nil)
		}
		return err
	})
}
