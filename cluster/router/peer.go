package router

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/cluster/internal/link"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/internal/errmatch"
)

// Timing of the attempts to connect to a shard.
const (
	dialTimeout    = 3 * time.Second
	minRedialPause = 20 * time.Millisecond
	maxRedialPause = 500 * time.Millisecond
)

// peerSet holds the other shards that this router calls.
type peerSet struct {
	router  *Router
	byShard atomic.Pointer[map[int]*peer] // replaced, never modified; a peer is never removed
	changed signal                        // a peer has been added, or has become usable or unusable
	turn    atomic.Uint32                 // breaks ties between equally busy peers
}

// peer keeps a link to the primary of one other shard.
type peer struct {
	router *Router
	shard  int
	load   sendLoad
	copier *copier // nil unless this is the home shard
	// dialing has capacity 1, and holds a value while no other link may be opened. A new link ends the previous one.
	dialing chan struct{}

	current   atomic.Pointer[conn]      // nil while there is no link
	usable    atomic.Pointer[conn]      // like current, but also nil while the link is stalled
	lostAt    atomic.Pointer[time.Time] // when the shard became unusable; nil while it is usable
	key       atomic.Pointer[message.ReceiptKey]
	tried     atomic.Bool          // an attempt to connect has ended
	foreign   atomic.Bool          // the latest attempt ended with errForeignShard
	outdated  atomic.Bool          // the latest attempt ended with errOutdatedShard
	suspended atomic.Pointer[conn] // the link, if the shard is suspended; current is then nil

	mu      sync.Mutex
	waiting map[*core.Watch]struct{} // watches to wake when the shard becomes usable
	held    []heldCall               // refused by a stopping primary, in order; limited by the credit of one link
}

func newPeer(r *Router, shard int) *peer {
	return &peer{router: r, shard: shard, dialing: make(chan struct{}, 1), waiting: map[*core.Watch]struct{}{}}
}

// all returns the peers by shard. The map must not be modified.
func (ps *peerSet) all() map[int]*peer {
	if m := ps.byShard.Load(); m != nil {
		return *m
	}
	return nil
}

// add makes a shard a peer, unless it already is one, and starts connecting to it once start is closed. The caller
// holds shardList.mu.
func (ps *peerSet) add(shard int, start <-chan struct{}) {
	r := ps.router
	if shard == r.shard || ps.all()[shard] != nil {
		return
	}
	p := newPeer(r, shard)
	p.lostAt.Store(new(time.Now()))
	if r.isHome() {
		p.copier = newCopier(r.catalog, p)
	}
	next := map[int]*peer{shard: p}
	maps.Copy(next, ps.all())
	ps.byShard.Store(&next)
	r.work.Go(func() {
		<-start
		p.run()
	})
	ps.changed.broadcast()
}

// leastBusy returns the usable link with the fewest pending calls among the given shards, or nil.
func (ps *peerSet) leastBusy(shards ...int) (best *conn) {
	all := ps.all()
	first := 0
	if len(shards) > 1 {
		first = int(ps.turn.Add(1) % uint32(len(shards)))
	}
	for i := range shards {
		if p := all[shards[(first+i)%len(shards)]]; p != nil {
			if k := p.usable.Load(); k != nil && (best == nil || k.link.Pending() < best.link.Pending()) {
				best = k
			}
		}
	}
	return best
}

// patienceLeft returns how much longer a call may wait for one of the shards. The wait is counted from the moment that
// a shard became unusable, so that calls to a shard that stays down fail at once instead of piling up.
func (ps *peerSet) patienceLeft(shards ...int) (left time.Duration) {
	patience := ps.router.options.Patience
	for _, shard := range shards {
		var lostAt *time.Time
		if p := ps.all()[shard]; p != nil {
			lostAt = p.lostAt.Load()
		}
		if lostAt == nil {
			return patience
		}
		left = max(left, patience-time.Since(*lostAt))
	}
	return left
}

// unavailable returns the error for a shard that has no usable link. The error gives the reason if it is known.
func (ps *peerSet) unavailable(shard int) error {
	if p := ps.all()[shard]; p != nil {
		if k := p.suspended.Load(); k != nil {
			return fmt.Errorf("%w: %s", core.ErrShardUnavailable, k.hello.Suspended)
		}
		if p.foreign.Load() {
			return fmt.Errorf("%w: %w", unavailable(shard), errForeignShard)
		}
		if p.outdated.Load() {
			return fmt.Errorf("%w: %w", unavailable(shard), errOutdatedShard)
		}
	}
	return unavailable(shard)
}

// await returns the least busy usable link to one of the shards. If there is none, it waits for a limited time.
func (ps *peerSet) await(ctx context.Context, shards ...int) (*conn, error) {
	if k := ps.leastBusy(shards...); k != nil {
		return k, nil
	}
	timeout := time.NewTimer(ps.patienceLeft(shards...))
	defer timeout.Stop()
	for {
		changed := ps.changed.wait()
		if k := ps.leastBusy(shards...); k != nil {
			return k, nil
		}
		select {
		case <-changed:
		case <-timeout.C:
			return nil, ps.unavailable(shards[0])
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-ps.router.ctx.Done():
			return nil, core.ErrStopped
		}
	}
}

// withConn runs write with a link to the shard. It tries again for a limited time if the link refuses the call. That time
// starts again while the link is busy transferring data, because one large message can take all credit for longer.
func (ps *peerSet) withConn(ctx context.Context, shard int, write func(*conn) error) error {
	k, err := ps.await(ctx, shard)
	if err != nil {
		return err
	}
	for err = write(k); refusedByLink(err); {
		before := k.transferred()
		err = ps.retry(ctx, k, err, write)
		if ctx.Err() != nil || k.transferred()-before < busyLinkBytes {
			break
		}
	}
	return err
}

// retry repeats a write that k has refused with the given error, for at most Options.Patience.
func (ps *peerSet) retry(ctx context.Context, k *conn, err error, write func(*conn) error) error {
	ctx, cancel := context.WithTimeout(ctx, ps.router.options.Patience)
	defer cancel()
	for shard := k.shard; refusedByLink(err); {
		_ = k.link.AwaitCredit(ctx)
		if ctx.Err() != nil {
			break
		}
		if k, err = ps.await(ctx, shard); err == nil {
			err = write(k)
		}
		if errors.Is(err, context.DeadlineExceeded) {
			return unavailable(shard)
		}
	}
	return err
}

// drainForeign ends each link to a shard with another origin, once its pending calls have returned. Such links exist only
// after this shard's origin has changed. It does not block.
func (ps *peerSet) drainForeign() {
	for _, p := range ps.all() {
		for _, k := range []*conn{p.current.Load(), p.suspended.Load()} {
			if k != nil && ps.router.foreign(k.origin) {
				k.link.Drain()
			}
		}
	}
}

// refusedByLink reports whether a call was not written, and may succeed later or on another link.
func refusedByLink(err error) bool { return errmatch.Any(err, link.ErrClosed, link.ErrNoCredit) }

// busyLinkBytes is how much a link must transfer within Options.Patience to count as busy and not as stuck.
const busyLinkBytes = 1 << 20

// transferred returns the bytes that the link has carried in both directions.
func (k *conn) transferred() uint64 {
	stats := k.link.Stats()
	return stats.BytesSent + stats.BytesReceived
}

// run connects to the shard again whenever the link ends, until the router is closed.
func (p *peer) run() {
	r := p.router
	defer p.failHeld()
	for pause := minRedialPause; r.ctx.Err() == nil; pause = min(2*pause, maxRedialPause) {
		// Only the home shard still calls a retired shard, to keep its catalog entries current.
		if !r.isHome() && r.shards.state(p.shard) == Retired {
			return
		}
		k, err := p.connect()
		if foreign := errors.Is(err, errForeignShard); !p.foreign.Swap(foreign) && foreign {
			r.log.Warn("refusing shard", "shard", p.shard, "reason", err)
		}
		if outdated := errors.Is(err, errOutdatedShard); !p.outdated.Swap(outdated) && outdated {
			r.log.Error("refusing shard", "shard", p.shard, "reason", err)
		}
		p.tried.Store(true)
		r.peers.changed.broadcast()
		switch {
		case err == nil && k.hello.Suspended != "":
			p.awaitResume(k)
			pause = minRedialPause
		case err == nil:
			p.use(k)
			pause = minRedialPause
		case r.shards.state(p.shard) != Retired:
			r.log.Debug("connecting to shard failed", "shard", p.shard, "error", err)
		}
		if r.peers.patienceLeft(p.shard) <= 0 {
			p.failHeld()
		}
		r.sleep(r.ctx, pause)
	}
}

func (p *peer) connect() (*conn, error) {
	r := p.router
	p.dialing <- struct{}{}
	defer func() { <-p.dialing }()
	k, err := p.dial()
	if err != nil {
		return nil, err
	}
	r.identity.check(p.shard, k.hello)
	// Refuse the link only after both shards have compared their write histories. That comparison suspends a shard that has
	// started with the wrong data, so that it accepts no messages.
	if r.foreign(k.hello.Origin) || r.foreign(k.origin) {
		k.link.Close()
		return nil, errForeignShard
	}
	return k, nil
}

// dial opens a link and exchanges the hellos, whatever origin the shard has.
func (p *peer) dial() (*conn, error) {
	r := p.router
	ctx, cancel := context.WithTimeout(r.ctx, dialTimeout)
	defer cancel()
	socket, err := r.options.Dial(ctx, p.shard)
	if err != nil {
		return nil, err
	}
	k := newConn(p)
	k.link, err = link.Dial(ctx, socket, link.DialOptions{
		From:           r.endpoint(),
		Shard:          p.shard,
		OnEvent:        k.onEvent,
		OnEnd:          k.interruptSessions,
		MaxUnsentBytes: r.options.maxUnsentBytes(),
		Logger:         r.log,
		// A receive does not wait for credit, so producers could lock it out.
		UsesReserve: []link.Op{link.Op(receiveMethod)},
	})
	if err != nil {
		return nil, err
	}
	own := r.identity.greeting(p.shard)
	k.origin = own.Origin
	greeting := hello{
		Yours:        own.Yours,
		Origin:       own.Origin,
		MayBeForeign: own.MayBeForeign,
		Revision:     own.Revision,
	}
	if k.hello, err = helloMethod.callOn(ctx, k, r.broker, greeting); err != nil {
		k.link.Close()
		return nil, err
	}
	if !k.hello.Format8 {
		k.link.Close()
		return nil, errOutdatedShard
	}
	return k, nil
}

// awaitResume keeps a link to a suspended shard until it ends. To all callers but Router.Confirm, the shard is down.
func (p *peer) awaitResume(k *conn) {
	r := p.router
	r.log.Error("another shard is suspended", "shard", p.shard, "reason", k.hello.Suspended)
	p.suspended.Store(k)
	defer p.suspended.Store(nil)
	defer k.link.Close()
	p.failHeld()
	select {
	case <-k.leaving:
		k.leave()
	case <-k.link.Done():
	case <-r.ctx.Done():
	}
}

// use offers a link to callers until the link ends.
func (p *peer) use(k *conn) {
	r := p.router
	r.log.Info("connected to shard", "shard", p.shard, "epoch", k.link.Remote().Epoch)
	p.key.Store(&k.hello.Key)
	r.identity.record(p.shard, k.origin, k.hello.Mine)
	p.current.Store(k)
	p.repeatHeld(k)
	r.subscribers.restore(k)
	var helpers sync.WaitGroup
	if p.copier != nil {
		helpers.Go(func() { p.copier.run(k) })
		defer k.copyDirectory()()
	}
	for open := true; open; {
		stalled, changed := k.link.Health()
		if stalled {
			p.setUsable(nil)
		} else {
			p.setUsable(k)
		}
		select {
		case <-changed:
		case <-k.stamped:
			r.identity.record(p.shard, k.origin, *k.stamp.Load())
		case <-k.leaving:
			helpers.Go(k.leave)
		case <-k.link.Done():
			open = false
		case <-r.ctx.Done():
			open = false
		}
	}
	p.setUsable(nil)
	p.current.Store(nil)
	k.link.Close()
	k.end()
	helpers.Wait()
	if r.ctx.Err() == nil && r.shards.state(p.shard) != Retired {
		r.log.Warn("connection to shard lost", "shard", p.shard, "error", k.link.Err())
	}
}

func (p *peer) setUsable(k *conn) {
	defer p.router.peers.changed.broadcast()
	p.usable.Store(k)
	if k == nil {
		p.lostAt.CompareAndSwap(nil, new(time.Now()))
		return
	}
	p.lostAt.Store(nil)
	p.mu.Lock()
	waiting := p.waiting
	p.waiting = map[*core.Watch]struct{}{}
	p.mu.Unlock()
	for w := range waiting {
		w.Wake()
	}
}

// awaitCopy waits for a limited time until the shard has the latest catalog entries of the queues. It does nothing
// unless this is the home shard; see inbound.awaitRoute.
func (p *peer) awaitCopy(ctx context.Context, queues ...queueRef) {
	for _, q := range queues {
		if x := p.copier; x != nil && !x.confirmed(q.Name) {
			// The shard refuses a call that it cannot serve.
			_ = x.await(ctx, true, func() bool { return x.confirmed(q.Name) })
		}
	}
}

// wakeWhenUsable wakes a watch once the shard is usable. The watch may be nil.
func (p *peer) wakeWhenUsable(w *core.Watch) {
	if w == nil {
		return
	}
	p.mu.Lock()
	p.waiting[w] = struct{}{}
	p.mu.Unlock()
	if p.usable.Load() != nil {
		w.Wake()
	}
}

func (p *peer) cancelWatch(w *core.Watch) {
	p.mu.Lock()
	delete(p.waiting, w)
	p.mu.Unlock()
	if k := p.current.Load(); k != nil {
		k.cancelWatch(w)
	}
}
