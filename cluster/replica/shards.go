package replica

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"

	"github.com/leasemq/broker/cluster/internal/gossip"
	"github.com/leasemq/broker/cluster/internal/identity"
	"github.com/leasemq/broker/cluster/relay"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
)

// ShardListener is the listener name under which a primary accepts the connections of [Replica.DialShard].
const ShardListener = "_shard"

// ShardNodes is the gossip view of one shard.
type ShardNodes struct {
	Shard   int
	Primary string      // empty if no live node announces that it is the primary
	Nodes   []ShardNode // sorted by name
}

// ShardNode is the gossip view of one node.
type ShardNode struct {
	Node           string
	Alive, Witness bool
	Addresses      map[string]string // by listener name; nil if the addresses exceed the size limit of gossip
}

// logName returns the name of this shard's log, peer subjects and database tables. For shard 0, that
// is the cluster name. For other shards, a hash keeps the name distinct from those of other clusters, even though a
// long cluster name is shortened.
func (o *Options) logName() string {
	if o.Shard == 0 {
		return o.Cluster
	}
	sum := sha256.Sum256([]byte(o.Cluster))
	return fmt.Sprintf("%.40s-shard%d-%x", o.Cluster, o.Shard, sum[:4])
}

// Endpoint returns the log generation and the epoch in which this node is the primary. The result is valid from the call
// to Host.OpenTerm until that term ends.
func (r *Replica) Endpoint() (generation, epoch uint32) {
	both := r.endpoint.Load()
	return uint32(both >> 32), uint32(both)
}

// Continues reports whether the term that is opening follows an earlier term that this process has seen running, as in
// a failover or handover.
func (r *Replica) Continues() bool {
	generation, epoch := r.Endpoint()
	r.shards.mu.Lock()
	defer r.shards.mu.Unlock()
	last, seen := r.shards.announced[r.opts.Shard]
	announced := seen && last.Generation == generation && last.PrimaryEpoch < epoch
	// After a quick restart of the whole shard, the other shards' nodes still pass on the former primary's announcement.
	return announced && r.continues.Load()
}

// DialShard connects to the [ShardListener] of a shard's primary. It waits up to relay.DefaultPrimaryWait for a
// reachable primary. The connection is closed as soon as another primary or epoch of that shard is known.
func (r *Replica) DialShard(ctx context.Context, shard int) (net.Conn, error) {
	forwarder, err := r.shards.forwarder(shard)
	if err != nil {
		return nil, err
	}
	conn, err := forwarder.Dial(ctx, ShardListener)
	if err != nil {
		return nil, fmt.Errorf("connect to shard %d: %w", shard, err)
	}
	return conn, nil
}

// Shards returns the shards that gossip has found, including this node's, sorted by number. It omits removed brokers,
// and does not block.
func (r *Replica) Shards() (list []ShardNodes) {
	members, _ := r.members.gossip.WatchAll()
	slices.SortFunc(members, func(a, b gossip.Member) int { return strings.Compare(a.Node.Name, b.Node.Name) })
	byShard := map[int][]ShardNode{}
	for _, m := range members {
		n := m.Node
		removedHere := n.Shard == r.opts.Shard && r.members.removed(m)
		if n.Name != "" && !removedHere && !removalAnnounced(m, members) && !r.members.forgotten(m) {
			byShard[n.Shard] = append(byShard[n.Shard], ShardNode{
				n.Name, m.State == gossip.Alive, !isBroker(m), n.Clients,
			})
		}
	}
	primaries := announcedPrimaries(members)
	for _, shard := range slices.Sorted(maps.Keys(byShard)) {
		list = append(list, ShardNodes{shard, primaries[shard].Name, byShard[shard]})
	}
	return list
}

// checkOwnShard fails if the named node belongs to another shard. Cluster operations act only on this node's shard.
func (r *Replica) checkOwnShard(name string) error {
	members, _ := r.members.gossip.WatchAll()
	for _, m := range members {
		n := m.Node
		if name != "" && n.Name == name && n.Shard != r.opts.Shard && !slices.Contains(r.members.brokers(), name) {
			return fmt.Errorf("%w: %s belongs to shard %d, but this node belongs to shard %d; "+
				"send the request to a node of shard %[3]d",
				core.ErrInvalidArgument, name, n.Shard, r.opts.Shard)
		}
	}
	return nil
}

// announcedPrimaries returns, for each shard, the live node that announces the latest term as its primary.
func announcedPrimaries(members []gossip.Member) map[int]gossip.Node {
	primaries := map[int]gossip.Node{}
	for _, m := range members {
		n := m.Node
		best := primaries[m.Node.Shard]
		later := cmp.Or(cmp.Compare(n.Generation, best.Generation), cmp.Compare(n.PrimaryEpoch, best.PrimaryEpoch)) > 0
		if m.State == gossip.Alive && n.PrimaryEpoch > 0 && later {
			primaries[n.Shard] = n
		}
	}
	return primaries
}

// shardDialer keeps one relay.Forwarder for each shard, directed at the primary that the shard announces by gossip.
type shardDialer struct {
	id     *identity.Identity
	memory *budget.Pool
	logger *slog.Logger
	home   *relay.Forwarder // the forwarder of shard 0

	mu         sync.Mutex
	forwarders map[int]*relay.Forwarder
	announced  map[int]gossip.Node // the last primary of each shard
}

func newShardDialer(id *identity.Identity, memory *budget.Pool, logger *slog.Logger) (d *shardDialer, err error) {
	d = &shardDialer{
		id:         id,
		memory:     memory,
		logger:     logger,
		forwarders: map[int]*relay.Forwarder{},
		announced:  map[int]gossip.Node{},
	}
	d.home, err = d.forwarder(0)
	return d, err
}

func (d *shardDialer) forwarder(shard int) (*relay.Forwarder, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if f := d.forwarders[shard]; f != nil {
		return f, nil
	}
	f, err := relay.NewForwarder(relay.ForwarderOptions{
		TLS:    d.id.Client(),
		Memory: d.memory,
		Logger: d.logger.With("to_shard", shard),
	})
	if err == nil {
		d.forwarders[shard] = f
	}
	return f, err
}

// watch follows the shards' primaries until ctx is canceled.
//
// A shard that announces no primary keeps its last one, and so do its connections. That node may still be sending its
// last responses, or gossip may have declared it dead by mistake.
func (d *shardDialer) watch(ctx context.Context, g *gossip.Gossip) {
	for ctx.Err() == nil {
		members, changed := g.WatchAll()
		for shard, n := range announcedPrimaries(members) {
			d.mu.Lock()
			d.announced[shard] = n
			d.mu.Unlock()
			if f, err := d.forwarder(shard); err == nil { // DialShard reports the error
				f.SetPrimary(relay.Primary{Node: n.Name, Address: n.Relay, Epoch: n.PrimaryEpoch})
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}
