package gossip

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/loglimit"
	"github.com/leasemq/broker/internal/wait"
)

// Errors returned by a Gossip.
var (
	ErrConflict = errors.New("another node has the same id or name (if it has just stopped, " +
		"try again in a few seconds)")
	ErrClosed = errors.New("gossip is closed")
)

// maxGone is the number of departed members to remember.
const maxGone = 64

// Gossip is this node's membership in the cluster.
type Gossip struct {
	o       Options
	timing  timing
	log     *slog.Logger
	list    *memberlist.Memberlist
	ctx     context.Context // canceled by Leave or Close
	cancel  context.CancelFunc
	loops   sync.WaitGroup
	updated chan struct{} // signals changed metadata; capacity 1
	urgent  chan struct{} // signals that this node has become a primary; capacity 1
	tried   chan struct{} // see SeedsTried

	senders  sync.WaitGroup // goroutines that send requests or handle them
	handlers atomic.Int32   // number of requests being handled

	closing sync.Mutex // serializes Leave and Close
	closed  bool

	mu            sync.Mutex
	node          Node
	encoded       []byte // encoding of node
	members       map[string]Member
	changed       chan struct{}          // closed and replaced to announce a change in the members
	conflict      string                 // address of the last node that claimed this node's ID
	conflictUntil time.Time              // when Gossip.Conflict stops reporting the ID conflict
	reached       map[string]bool        // the seeds that have responded
	otherSecret   []string               // see noteOtherSecret
	calls         map[string]chan []byte // pending calls by ID
	handle        func([]byte) []byte    // see Serve

	onDatagram atomic.Pointer[func([]byte)]
}

// Start binds the gossip port and joins in the background, without waiting for other members.
func Start(o Options) (*Gossip, error) {
	if err := o.check(); err != nil {
		return nil, err
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	g := &Gossip{
		o: o, timing: o.timing(), log: o.Logger,
		updated: make(chan struct{}, 1), urgent: make(chan struct{}, 1), tried: make(chan struct{}),
		members: make(map[string]Member), changed: make(chan struct{}),
		reached: make(map[string]bool), calls: make(map[string]chan []byte),
	}
	g.ctx, g.cancel = context.WithCancel(context.Background())
	var err error
	if g.encoded, err = o.Node.encode(); err != nil {
		return nil, err
	}
	g.node = clone(o.Node)
	ring, err := newKeyring(o.Keys)
	if err != nil {
		return nil, err
	}
	c := o.config(log.New(logWriter{loglimit.New(o.Logger)}, "", 0), ring)
	d := &delegate{g}
	c.Delegate = d
	c.Events = d
	c.Conflict = d
	if c.Transport, err = newTransport(c); err == nil {
		g.list, err = memberlist.Create(c)
	}
	if err != nil {
		return nil, fmt.Errorf("start gossip on %v: %w", o.Bind, err)
	}
	g.loops.Go(g.join)
	g.loops.Go(g.publishLoop)
	return g, nil
}

// Self returns this node's member entry.
func (g *Gossip) Self() Member {
	g.mu.Lock()
	defer g.mu.Unlock()
	m := g.members[g.o.ID]
	m.Node = clone(g.node)
	return m
}

// Members returns the known members of this node's shard, sorted by ID. They include this node and departed ones. A
// node that was moved or replaced has had several IDs, and only its current entry is returned.
func (g *Gossip) Members() []Member {
	members, _ := g.Watch()
	return members
}

// Watch returns the known members, as Members does, and a channel that is closed when they next change.
func (g *Gossip) Watch() ([]Member, <-chan struct{}) {
	members, changed := g.WatchAll()
	return slices.DeleteFunc(members, g.inOtherShard), changed
}

func (g *Gossip) inOtherShard(m Member) bool { return m.Node.Shard != g.o.Node.Shard }

// WatchAll is like Watch, but returns the members of all shards.
func (g *Gossip) WatchAll() ([]Member, <-chan struct{}) {
	g.mu.Lock()
	defer g.mu.Unlock()
	members := make([]Member, 0, len(g.members))
	for _, m := range g.members {
		if g.replacedLocked(m) {
			continue
		}
		m.Node = clone(m.Node)
		members = append(members, m)
	}
	slices.SortFunc(members, func(a, b Member) int { return strings.Compare(a.ID, b.ID) })
	return members, g.changed
}

// clone returns a deep copy of n.
func clone(n Node) Node {
	n.Clients = maps.Clone(n.Clients)
	n.Roles = slices.Clone(n.Roles)
	n.LogMembers = slices.Clone(n.LogMembers)
	n.Removed = slices.Clone(n.Removed)
	n.Features = slices.Clone(n.Features)
	n.Proposal = slices.Clone(n.Proposal)
	n.Advertised = maps.Clone(n.Advertised)
	return n
}

// Update changes this node's metadata with the edit function, which must not call methods of g. Peers learn of the
// change asynchronously, and several quick changes may be sent as one. On error the metadata is unchanged.
func (g *Gossip) Update(edit func(*Node)) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	n := clone(g.node)
	edit(&n)
	encoded, err := n.encode()
	if err != nil || bytes.Equal(encoded, g.encoded) {
		return err
	}
	if sent, _ := decode(encoded); len(sent.Advertised) < len(n.Advertised) && n.Proposal == nil {
		g.log.Warn(
			"clients cannot learn this node's addresses, which exceed the size limit of gossip; " +
				"shorten node.advertise_host")
	}
	signal := g.updated
	if n.PrimaryEpoch != 0 && n.PrimaryEpoch != g.node.PrimaryEpoch {
		signal = g.urgent
	}
	g.node = clone(n)
	g.encoded = encoded
	wait.Signal(signal)
	return nil
}

// Conflict returns an error wrapping ErrConflict while another node has this node's ID or name.
//
// Copying a data directory causes a conflict. A temporary conflict also arises if a node restarts at a new address
// before its peers have declared the old process dead.
func (g *Gossip) Conflict() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if time.Now().Before(g.conflictUntil) {
		return fmt.Errorf("%w: id %s is also used by the node at %s", ErrConflict, g.o.ID, g.conflict)
	}
	for _, m := range g.members {
		if m.ID != g.o.ID && m.State == Alive && m.Node.Name == g.node.Name {
			return fmt.Errorf("%w: name %s is also used by %s at %v", ErrConflict, g.node.Name, m.ID, m.Address)
		}
	}
	return nil
}

// Namesakes returns the addresses of the other live members with this node's name, including those that Members omits.
func (g *Gossip) Namesakes() (addresses []netip.AddrPort) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, m := range g.members {
		if m.State == Alive && m.Node.Name == g.node.Name && m.Address != g.members[g.o.ID].Address {
			addresses = append(addresses, m.Address)
		}
	}
	return addresses
}

// Leave announces this node's departure and closes g. An error means that peers may have missed the
// announcement.
func (g *Gossip) Leave() error {
	g.closing.Lock()
	defer g.closing.Unlock()
	if g.closed {
		return nil
	}
	g.stop()
	g.loops.Wait()
	err := g.Update(func(n *Node) { n.Leaving = true })
	if err == nil {
		err = g.list.UpdateNode(g.timing.leave)
	}
	err = errors.Join(err, g.list.Leave(g.timing.leave), g.close())
	if err != nil {
		return fmt.Errorf("leave gossip: %w", err)
	}
	return nil
}

// Close stops gossiping without an announcement, so peers will declare this node dead. It does nothing after
// Leave.
func (g *Gossip) Close() error {
	g.closing.Lock()
	defer g.closing.Unlock()
	if g.closed {
		return nil
	}
	g.stop()
	err := g.close() // close first, to interrupt calls that are waiting for a peer
	g.loops.Wait()
	return err
}

func (g *Gossip) close() error {
	g.closed = true
	defer crash.Wait(&g.senders)
	return g.list.Shutdown()
}

// publish hands the current metadata to memberlist. Calls must not overlap.
//
// Memberlist silently drops an update if this node refutes a suspicion at the same moment, so publish retries.
func (g *Gossip) publish() {
	const maxTries = 1000 // a forged suspicion with the highest incarnation number can make every try fail
	before := g.list.LocalNode().Meta
	for range maxTries {
		changed := !bytes.Equal(before, (&delegate{g}).NodeMeta(0))
		_ = g.list.UpdateNode(time.Millisecond) // a timeout only means that the update is still propagating
		if !changed || !bytes.Equal(before, g.list.LocalNode().Meta) {
			return
		}
	}
	g.log.Warn("cannot publish this node's gossip metadata")
}

// publishLoop propagates the changes made by Update. It pauses after each update, but a promotion is published at once.
func (g *Gossip) publishLoop() {
	updated := g.updated // nil during the pause
	var pause <-chan time.Time
	for {
		promoted := false
		select {
		case <-pause:
			updated = g.updated
			continue
		case <-updated:
		case <-g.urgent:
			promoted = true
		case <-g.ctx.Done():
			return
		}
		g.publish()
		if promoted {
			g.pushToOtherShards()
		}
		// Choosing the log members takes several rounds of metadata updates (see Bootstrap). Skip the pause until they
		// are chosen, so that the cluster forms quickly.
		if n := g.Self().Node; n.Expect == 0 || n.LogMembers != nil {
			updated = nil
			pause = time.After(g.timing.publish)
		}
	}
}

// pushToOtherShards sends this node's view directly to the brokers of the other shards. Those brokers cannot read this
// shard's log, so they would otherwise learn of a new primary only after several rounds of gossip.
func (g *Gossip) pushToOtherShards() {
	members, _ := g.WatchAll()
	for _, m := range members {
		if g.inOtherShard(m) && m.State == Alive && m.Node.Relay != "" {
			// On failure, gossip delivers the update.
			g.loops.Go(func() { _, _ = g.list.Join([]string{m.Address.String()}) })
		}
	}
}

// join contacts the seeds, with backoff after failures.
//
// To recover from network partitions, it keeps contacting the seeds at a slow rate after joining. Gossip alone would
// not recover, because nodes stop gossiping with peers that they have declared dead.
func (g *Gossip) join() {
	markTried := sync.OnceFunc(func() { close(g.tried) })
	if len(g.o.Seeds) == 0 {
		markTried()
		return
	}
	pause := g.timing.retryMin
	var warnAt time.Time // zero while a seed is reachable
	for {
		reached, err := g.joinOnce()
		markTried()
		if reached > 0 {
			warnAt = time.Time{}
		} else if warnAt.IsZero() {
			warnAt = time.Now().Add(g.timing.retryMax) // the seeds may be starting too
		}
		delay := g.timing.rejoin
		switch {
		case g.ctx.Err() != nil:
			return
		case reached == 0: // retry soon: the seeds or their DNS records may appear at any moment
			delay = min(pause, g.timing.retryAlone)
			pause = min(2*pause, g.timing.retryMax)
			if err != nil && time.Now().After(warnAt) {
				g.log.Warn("cannot reach any gossip seed", "error", err, "retry_in", delay)
				warnAt = time.Now().Add(g.timing.retryMax)
			}
		case err != nil:
			delay = pause
			pause = min(2*pause, g.timing.retryMax)
		default:
			pause = g.timing.retryMin
		}
		if !wait.For(g.ctx.Done(), delay) {
			return
		}
	}
}

// SeedsTried returns a channel that is closed once every seed has been tried. The members then include those that the
// responding seeds know.
func (g *Gossip) SeedsTried() <-chan struct{} { return g.tried }

// joinOnce tries every address of every seed. It returns how many addresses it reached, and any errors.
func (g *Gossip) joinOnce() (reached int, err error) {
	var errs []error
	var otherSecret []string
	own := g.Self().Address
	for _, seed := range g.o.Seeds {
		addresses, err := g.resolve(seed)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		for _, a := range addresses {
			if a == own {
				continue
			}
			if g.ctx.Err() != nil {
				return reached, g.ctx.Err()
			}
			n, err := g.list.Join([]string{a.String()})
			reached += n
			if n > 0 {
				g.mu.Lock()
				g.reached[seed] = true
				g.mu.Unlock()
			}
			if err != nil && strings.Contains(err.Error(), undecryptable) {
				otherSecret = append(otherSecret, a.String())
				errs = append(errs, fmt.Errorf("this node and the node at %v have different cluster secrets", a))
			} else if err != nil {
				errs = append(errs, errors.New(strings.Join(strings.Fields(err.Error()), " ")))
			}
		}
	}
	g.noteOtherSecret(otherSecret)
	return reached, errors.Join(errs...)
}

// MissingSeeds returns the seeds that this node has not heard from since it started. Such a seed may be a stopped member
// that has data. The call may look up names in DNS.
func (g *Gossip) MissingSeeds() (missing []string) {
	known, _ := g.WatchAll()
	for _, seed := range g.o.Seeds {
		g.mu.Lock()
		reached := g.reached[seed]
		g.mu.Unlock()
		if reached {
			continue
		}
		addresses, _ := g.resolve(seed) // a seed that does not resolve is missing
		if !slices.ContainsFunc(known, func(m Member) bool { return slices.Contains(addresses, m.Address) }) {
			missing = append(missing, seed)
		}
	}
	return missing
}

// resolve looks up the current addresses of a seed.
func (g *Gossip) resolve(seed string) ([]netip.AddrPort, error) {
	host, port, err := splitSeed(seed)
	if err != nil {
		return nil, err
	}
	if ip, err := netip.ParseAddr(host); err == nil {
		return []netip.AddrPort{netip.AddrPortFrom(ip.Unmap(), port)}, nil
	}
	ctx, cancel := context.WithTimeout(g.ctx, g.timing.resolve)
	defer cancel()
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return nil, err
	}
	addresses := make([]netip.AddrPort, len(ips))
	for i, ip := range ips {
		addresses[i] = netip.AddrPortFrom(ip.Unmap(), port)
	}
	return addresses, nil
}
