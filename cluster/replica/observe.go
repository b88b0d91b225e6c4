package replica

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/peers"
	"github.com/leasemq/broker/cluster/internal/recovery"
	"github.com/leasemq/broker/cluster/internal/sqllog"
	"github.com/leasemq/broker/internal/wait"
)

// logProbeTimeout is how long a reseed waits for the log's leader, and a starting broker for the others to open the
// log. It allows for several elections on slow disks.
const logProbeTimeout = 15 * time.Second

// recoveryState describes this broker to package recovery. The store must be open.
func (r *Replica) recoveryState() recovery.State {
	return recovery.State{
		Node: r.opts.Node, At: r.store().Applied(), Generation: r.meta.get().Generation,
		Database: r.log.database != nil, Seeds: len(r.opts.Join), Brokers: r.members.brokers(),
	}
}

func recoveryPeer(s peers.Status) recovery.Peer {
	p := recovery.Peer{Node: s.Node, Opened: s.Opened(), At: s.Position()}
	switch s.Role {
	case peers.RolePrimary:
		p.Role = recovery.Primary
	case peers.RoleStandby:
		p.Role = recovery.Standby
	case peers.RoleWitness:
		p.Role = recovery.Witness
	default:
		p.Role = recovery.Starting
	}
	return p
}

func recoveryPeers(all []peers.Status) (list []recovery.Peer) {
	for _, s := range all {
		list = append(list, recoveryPeer(s))
	}
	return list
}

// observe executes recovery.ProbeLog or recovery.WatchLog for a reseed.
//
// With a database, a log that is in use can belong to a cluster that this node does not know.
func (l *logClient) observe(ctx context.Context, action recovery.Action) recovery.LogView {
	v := l.probe(ctx)
	if action == recovery.WatchLog && v.Err == nil && v.Last > 0 {
		before := v.Last
		wait.For(ctx.Done(), 2*l.opts.Lease) // longer than a failover
		v = l.probe(ctx)
		v.InUse = v.Err == nil && v.Last != before
	}
	v.Asked = action
	return v
}

// probe asks which generations exist, and where the open one ends. It retries for up to logProbeTimeout.
func (l *logClient) probe(ctx context.Context) (v recovery.LogView) {
	ctx, cancel := context.WithTimeout(ctx, logProbeTimeout)
	defer cancel()
	for log := l.current.Load(); ; {
		found, err := l.backend().generations(ctx)
		if err != nil {
			return recovery.LogView{Err: err}
		}
		v.Newest = slices.Max(append(found, 0))
		v.Last, v.Err = cluster.LastSeq(ctx, log)
		unlisted := v.Err != nil && !slices.Contains(found, log.Generation())
		v.Missing = unlisted || errors.Is(v.Err, sqllog.ErrMissing)
		if v.Err == nil || v.Missing || !wait.For(ctx.Done(), retryInterval) {
			return v
		}
	}
}
