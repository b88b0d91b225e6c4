package replica

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"path/filepath"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/cluster/internal/gossip"
	"github.com/leasemq/broker/cluster/internal/raftlog"
	"github.com/leasemq/broker/cluster/internal/raftlog/wal"
	"github.com/leasemq/broker/cluster/internal/recovery"
	"github.com/leasemq/broker/cluster/internal/transport"
	"github.com/leasemq/broker/internal/wait"
)

// embeddedBackend stores the log on the cluster's own nodes.
type embeddedBackend struct {
	opts    *Options
	client  *raftlog.Client
	replica *raftlog.Replica // nil on an added broker

	stop    context.CancelFunc
	running sync.WaitGroup
}

// connectEmbedded connects to the embedded log. This node may be either a log member or an added broker.
func (r *Replica) connectEmbedded(ctx context.Context) error {
	err := r.members.bootstrap(ctx)
	switch md := r.meta.get(); {
	case err != nil:
	case md.added() && r.opts.Witness:
		err = gossip.NotMemberError{Node: r.opts.Node, LogMembers: md.logMembers()}
	case md.added():
		r.logger.Info("joining as a broker without a log replica", "log_members", strings.Join(md.logMembers(), ", "))
	default:
		err = r.admission.await(ctx)
	}
	if err != nil {
		return err
	}
	b := newEmbeddedBackend(r.opts, r.meta, r.network)
	r.log.embedded.Store(b)
	if err := r.network.start(ctx, b.handlers()); err != nil {
		return err
	}
	b.start()
	return nil
}

// newEmbeddedBackend returns a backend that has not started. The metadata must list the log members.
func newEmbeddedBackend(opts *Options, meta *metadataFile, network *network) *embeddedBackend {
	md := meta.get()
	o := raftlog.Options{
		Node:    opts.Node,
		Members: md.logMembers(),
		Lease:   opts.Lease,
		Logger:  opts.Logger,
		Dial: func(ctx context.Context, member, protocol string) (net.Conn, error) {
			return network.dial(ctx, member, recovery.FindMember(meta.get().Log, member).LogAddr, protocol)
		},
	}
	for _, member := range md.Log {
		if member.Witness {
			o.Preferred = member.Node
		}
	}
	b := &embeddedBackend{opts: opts, stop: func() {}}
	if !md.added() {
		b.replica = raftlog.NewReplica(o, raftlog.Disk{
			Dir:        filepath.Join(opts.Dir, logDir),
			Owner:      md.ID,
			HasRoom:    opts.Storage.HasRoom,
			Quarantine: func() (string, error) { return quarantine(opts.Dir, logDir) },
		})
	}
	b.client = raftlog.NewClient(o, b.replica)
	return b
}

// handlers returns the handlers of the log's protocols.
func (b *embeddedBackend) handlers() map[string]func(*transport.Conn) {
	handlers := map[string]func(*transport.Conn){}
	if b.replica != nil {
		handlers[raftlog.ReplicaProtocol] = func(c *transport.Conn) { b.replica.ServeReplica(c.Node, c) }
		handlers[raftlog.ClientProtocol] = func(c *transport.Conn) { b.replica.ServeClient(c) }
	}
	return handlers
}

func (b *embeddedBackend) start() {
	ctx, stop := context.WithCancel(context.Background())
	b.stop = stop
	b.running.Go(func() { b.client.Run(ctx) })
	if b.replica != nil {
		b.running.Go(func() { b.replica.Run(ctx) })
	}
}

func (b *embeddedBackend) close() {
	b.stop()
	b.running.Wait()
}

func (b *embeddedBackend) generations(ctx context.Context) ([]uint32, error) {
	generation, err := b.client.Generation(ctx)
	return []uint32{generation}, err
}

func (b *embeddedBackend) open(ctx context.Context, generation uint32, replaceEarlier bool) (backendLog, error) {
	for first := true; ; first = false {
		log, err := b.client.Open(ctx, generation, replaceEarlier, b.opts.LogSize)
		if !errors.Is(err, raftlog.ErrOlder) {
			return raftLog{log}, err
		}
		if first {
			b.opts.Logger.Error("cannot use the log; check whether this node's data belongs to another cluster, "+
				"or stop all nodes and move their log directories aside", "error", err)
		}
		if err := wait.Sleep(ctx, generationPollInterval); err != nil {
			return nil, err
		}
	}
}

// raftLog implements backendLog. It embeds the concrete type, which keeps cluster.LeaderMover and cluster.LocalLog.
type raftLog struct{ *raftlog.Log }

// Close does nothing, because all generations share the backend's connections.
func (raftLog) Close() error { return nil }

// checkDiskSpace warns if the embedded log could outgrow the disk.
func checkDiskSpace(o *Options) {
	var used int64
	_ = filepath.WalkDir(filepath.Join(o.Dir, logDir), func(_ string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			if info, err := d.Info(); err == nil {
				used += info.Size()
			}
		}
		return nil // ignore errors, because the log directory may not exist yet
	})
	usage, err := vfs.Default.GetDiskUsage(o.Dir)
	if limit := o.LogSize + wal.SegmentBytes; err == nil && uint64(max(limit-used, 0)) > usage.AvailBytes {
		o.Logger.Warn("not enough disk space for a full log; lower cluster.log_size or free space",
			"log_bytes_max", limit, "log_bytes", used, "free_bytes", usage.AvailBytes)
	}
}
