package node

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"

	"github.com/leasemq/broker/cluster/replica"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/fsync"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/node/offline"
	"github.com/leasemq/broker/storage"
)

// logRateVariable names the environment variable with which "broker-bench shards" limits the log's bytes per second. It
// is not a setting, because it has no use in production.
const logRateVariable = "LEASEMQ_TEST_LOG_RATE"

// openReplica prepares the node to join its cluster. It does not wait for peers.
func (n *Node) openReplica() error {
	c := n.config.Cluster
	dir := n.config.Storage.Dir
	if err := offline.CheckFormat(dir); err != nil {
		return err
	}
	if err := fsync.MkdirAll(dir); err != nil {
		return err
	}
	// The replication log does not lock its files, so lock the whole data directory.
	lock, err := storage.Lock(dir)
	if err != nil {
		return err
	}
	n.dirLock = lock
	n.store.options.Reserve.ReleaseForStart()
	name := n.config.Node.Name
	if c.Witness {
		name = ""
	}
	if err := offline.CheckShardFile(dir, c.Shard); err != nil {
		return err
	}
	if err := offline.CheckRestored(dir, name); err != nil {
		return err
	}
	if offline.HasStore(dir) && replica.CheckStandalone(dir) == nil {
		return fmt.Errorf("data directory %s belongs to a standalone broker; "+
			"use another directory, or copy the data with 'broker restore --node'", dir)
	}
	if n.opts.StartNATS == nil {
		return errors.New("a program that embeds a cluster node, or a broker on a database, must import " +
			"github.com/leasemq/broker/cluster/natsserver and pass broker.WithClustering(natsserver.Start) to broker.Run")
	}
	n.declared.version.open(n.config, n.log)
	if err := n.admission.openDir(dir); err != nil {
		return err
	}
	o := replica.Options{
		Cluster:       c.Name,
		Node:          n.config.Node.Name,
		Shard:         c.Shard,
		Version:       n.opts.Version,
		Witness:       c.Witness,
		Dir:           dir,
		Secret:        n.files.secret,
		Join:          c.Join,
		DatabaseURL:   string(c.DatabaseURL),
		LogSize:       c.LogSize,
		Sync:          c.Ack,
		Lease:         c.Lease,
		TrimAfter:     c.TrimAfter,
		Connections:   n.conns.countByProtocol,
		Usage:         n.usage,
		TimeOffset:    n.timeOffset,
		Warnings:      n.warnings,
		Addrs:         n.addrs,
		Sockets:       n.clientSockets,
		Host:          replicaHost{n},
		Storage:       n.store,
		StartNATS:     n.opts.StartNATS,
		Logger:        n.log,
		Digests:       n.accessDigests,
		ExtraSecret:   n.files.extraSecret,
		Memory:        n.memory.clients,
		HomeListeners: n.homeListeners,
	}
	o.RefreshDatabaseURL = n.reloads.database.refresh
	if o.ThrottleBytes, _ = strconv.Atoi(os.Getenv(logRateVariable)); o.ThrottleBytes > 0 {
		n.log.Warn("the replication log is throttled for a benchmark",
			"variable", logRateVariable, "bytes_per_second", o.ThrottleBytes)
	}
	if err := n.findClusterAddresses(&o); err != nil {
		return err
	}
	o.Advertised = n.advertisedAddresses(cmp.Or(strings.Trim(c.Advertise, "[]"), o.HostAddr.String()))
	if n.replica, err = replica.New(n.ctx, o); err == nil {
		n.clock.Store(n.replica)
		removeIncompleteBackups(dir, n.log)
	}
	return err
}

// replicaHost implements replica.Host.
type replicaHost struct{ node *Node }

func (h replicaHost) OpenTerm(ctx context.Context, o core.Options) (replica.Term, error) {
	return h.node.openTerm(ctx, o)
}

func (h replicaHost) ServeAdmin(ctx context.Context, ln net.Listener) error {
	return h.node.admin.ServeRelay(ctx, ln)
}

func (h replicaHost) Shutdown() {
	h.node.cancel()
	h.node.clientSockets.close()
}

// clusterAdmin implements admin.Cluster.
type clusterAdmin struct{ node *Node }

func (a clusterAdmin) Status(ctx context.Context) (status.Cluster, error) {
	return a.node.replica.Status(ctx), nil
}

func (a clusterAdmin) Handover(ctx context.Context, to string) error {
	return adminError(a.node.replica.Handover(ctx, to))
}

func (a clusterAdmin) Remove(ctx context.Context, node string) error {
	return adminError(a.node.replica.Remove(ctx, node))
}

func (a clusterAdmin) Replace(ctx context.Context, node, confirm string) error {
	return adminError(a.node.replica.Replace(ctx, node, confirm))
}

func (a clusterAdmin) Reseed(ctx context.Context, confirm string) error {
	return adminError(a.node.replica.Reseed(ctx, confirm))
}

func (a clusterAdmin) Verify(ctx context.Context) (adminapi.ClusterVerify, error) {
	digests, equal, err := a.node.replica.Verify(ctx)
	out := adminapi.ClusterVerify{Equal: equal}
	for _, d := range digests {
		out.Sequence = max(out.Sequence, d.At.Seq)
		out.Nodes = append(out.Nodes, adminapi.ClusterDigest{
			Node:     d.Node,
			Sequence: d.At.Seq,
			SHA256:   hex.EncodeToString(d.Sum[:]),
		})
	}
	return out, adminError(err)
}

// adminError translates replica.ErrState to admin.ErrClusterState and keeps the details.
func adminError(err error) error {
	if !errors.Is(err, replica.ErrState) {
		return err
	}
	return fmt.Errorf("%w: %s", admin.ErrClusterState, strings.TrimPrefix(err.Error(), replica.ErrState.Error()+": "))
}
