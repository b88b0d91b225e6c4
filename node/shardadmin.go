package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/cluster/router"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/metric"
)

// shardAdmin implements admin.Shards for a cluster node.
type shardAdmin struct{ node *Node }

// router returns the router of the current term.
func (a shardAdmin) router() (*router.Router, error) {
	if t := a.node.term.Load(); t != nil {
		return t.router, nil
	}
	return nil, core.ErrNotPrimary
}

// List combines the router's status with the nodes that gossip has found.
func (a shardAdmin) List(ctx context.Context) (adminapi.ShardList, error) {
	r, err := a.router()
	if err != nil {
		return adminapi.ShardList{}, err
	}
	status, err := r.Status(ctx)
	if err != nil {
		return adminapi.ShardList{}, err
	}

	shards := map[int]adminapi.Shard{}
	for _, s := range status.Shards {
		out := adminapi.Shard{
			Shard: s.Shard, State: string(s.State), Reachable: s.Reachable,
			Suspended: s.Suspended, FailuresTolerated: s.FailuresTolerated, Problems: s.Problems,
		}
		if c := s.Contents; c != nil {
			out.Partitions = &c.Partitions
			out.Messages = &c.Messages
			for _, b := range c.Largest {
				out.Largest = append(out.Largest, adminapi.ShardBacklog(b))
			}
		}
		shards[s.Shard] = out
	}
	a.addDiscovered(shards)

	return adminapi.ShardList{
		Shard: status.Shard,
		Shards: slices.SortedFunc(maps.Values(shards), func(a, b adminapi.Shard) int {
			return cmp.Compare(a.Shard, b.Shard)
		}),
		Problems: append(status.Problems, digestMismatches(r.Digests(ctx))...),
		Warnings: status.Warnings,
	}, nil
}

// addDiscovered adds what gossip has found to shards: their primaries, and the shards that are still starting.
func (a shardAdmin) addDiscovered(shards map[int]adminapi.Shard) {
	for _, found := range a.node.replica.Shards() {
		s := shards[found.Shard]
		for _, n := range found.Nodes {
			if n.Alive {
				s.Shard = found.Shard
				s.State = cmp.Or(s.State, adminapi.ShardStarting)
			}
			// Gossip keeps announcing a dead primary for a while, so name only the primary of a shard that responds.
			// A starting shard is an exception, because no shard calls it yet.
			showPrimary := s.Reachable || s.State == adminapi.ShardStarting
			if n.Node == found.Primary && showPrimary {
				s.Primary = n.Node
				s.Admin = adminapi.Address(n.Addresses)
			}
		}
		if s.State != "" {
			shards[s.Shard] = s
		}
	}
}

// secretDigest is the key of a digest that depends only on the cluster secret.
const secretDigest = "cluster.secret"

// shardDigests returns the digests that the primaries of different shards compare.
func (n *Node) shardDigests() map[string]string {
	digests := map[string]string{secretDigest: n.digest(secretDigest, nil)}
	maps.Copy(digests, n.accessDigests())
	delete(digests, "queues") // only the home shard applies them
	return digests
}

// digestMismatches describes each shard whose own settings, such as tokens, differ from those of shard 0. Clients would
// then be treated differently depending on the shard that they reach.
func digestMismatches(byShard map[int]map[string]string) (problems []string) {
	home := byShard[core.HomeShard]
	for _, shard := range slices.Sorted(maps.Keys(byShard)) {
		own := byShard[shard]
		if own[secretDigest] != home[secretDigest] {
			continue // shard 0 has not responded, or the secret is being rotated
		}
		differing := maps.Clone(own)
		maps.Copy(differing, home)
		maps.DeleteFunc(differing, func(setting, _ string) bool { return own[setting] == home[setting] })
		if len(differing) > 0 {
			problems = append(problems, fmt.Sprintf("configuration mismatch: shard %d differs from shard 0 in %s",
				shard, strings.Join(slices.Sorted(maps.Keys(differing)), ", ")))
		}
	}
	return problems
}

func (a shardAdmin) Add(ctx context.Context, shard int) error {
	return a.change(ctx, shard, (*router.Router).Add)
}

func (a shardAdmin) Drain(ctx context.Context, shard int) error {
	return a.change(ctx, shard, (*router.Router).Drain)
}

func (a shardAdmin) Confirm(
	ctx context.Context, shard int, apply bool, preview string,
) (out adminapi.ShardConfirmation, err error) {
	err = a.change(ctx, shard, func(r *router.Router, ctx context.Context, shard int) (err error) {
		out.Effects, err = r.Confirm(ctx, shard, apply, preview)
		return err
	})
	out.Preview = router.PreviewID(out.Effects)
	return out, err
}

func (a shardAdmin) Suspended() bool {
	r, err := a.router()
	return err == nil && r.Suspended() != nil
}

func (a shardAdmin) change(ctx context.Context, shard int, f func(*router.Router, context.Context, int) error) error {
	r, err := a.router()
	if err == nil {
		err = f(r, ctx, shard)
	}
	if errors.Is(err, router.ErrState) {
		return fmt.Errorf("%w: %s", admin.ErrClusterState,
			strings.TrimPrefix(err.Error(), router.ErrState.Error()+": "))
	}
	return err
}

// Peers also lists the shards that hold no partitions, as long as they have a primary that may be serving clients.
func (a shardAdmin) Peers() map[int]bool {
	r, err := a.router()
	if err != nil || !r.Sharded() {
		return nil
	}
	peers := map[int]bool{}
	for _, s := range a.node.replica.Shards() {
		if s.Primary != "" && s.Shard != a.node.config.Cluster.Shard {
			peers[s.Shard] = true
		}
	}
	for _, l := range r.Links() {
		peers[l.Shard] = l.Reachable
	}
	return peers
}

func (a shardAdmin) Reports(ctx context.Context, names []string) map[int][]core.QueueReport {
	r, err := a.router()
	if err != nil || !r.Sharded() {
		return nil
	}
	return r.Reports(ctx, names)
}

func (a shardAdmin) Dial(ctx context.Context, shard int) (net.Conn, error) {
	if err := a.node.confirmDefinitions(ctx); err != nil {
		return nil, err
	}
	return a.node.replica.DialShardAdmin(ctx, shard)
}

// collectShards emits the broker_shard_* metrics of a primary. It emits nothing for a cluster with one shard.
func collectShards(ch chan<- prometheus.Metric, r *router.Router, shard int) {
	if r == nil || !r.Sharded() {
		return
	}
	emit := func(name, help string, kind prometheus.ValueType, value float64, labels prometheus.Labels) {
		ch <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, labels), kind, value)
	}
	emit("broker_shard_info",
		"Always 1; the labels give the number and state of this primary's shard.", prometheus.GaugeValue, 1,
		prometheus.Labels{"number": strconv.Itoa(shard), "state": string(r.State())})
	suspended := 0
	if r.Suspended() != nil {
		suspended = 1
	}
	metric.Gauge(ch, "broker_shard_suspended",
		"1 while this shard has returned empty or older and waits for an operator.", suspended)
	for _, l := range r.Links() {
		peer := strconv.Itoa(l.Shard)
		up := 0.0
		if l.Reachable {
			up = 1
		}
		emit("broker_shard_link_up",
			"1 if the link to another shard works.", prometheus.GaugeValue, up, prometheus.Labels{"peer": peer})
		emit("broker_shard_link_calls_total", "Requests made to another shard.",
			prometheus.CounterValue, float64(l.Calls), prometheus.Labels{"peer": peer})
		transferred := map[string]float64{"sent": float64(l.BytesSent), "received": float64(l.BytesReceived)}
		for direction, bytes := range transferred {
			emit("broker_shard_link_bytes_total",
				"Bytes of the requests to another shard and of its responses.", prometheus.CounterValue, bytes,
				prometheus.Labels{"peer": peer, "direction": direction})
		}
	}
}
