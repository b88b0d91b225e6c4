package replica

import (
	"context"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/jetstream"
)

// logBackend is a service that stores the log.
type logBackend interface {
	// generations lists the existing generations of this cluster's log.
	generations(ctx context.Context) ([]uint32, error)
	// open opens or creates a generation. If replaceEarlier is true, it may delete the records of earlier ones.
	open(ctx context.Context, generation uint32, replaceEarlier bool) (backendLog, error)
}

// backendLog is one open generation of the log. See [jetstream.Log] for the meaning of the methods.
type backendLog interface {
	cluster.Log
	State(ctx context.Context) (jetstream.State, error)
	Leader(ctx context.Context) (string, error)
	Replicas() map[string]string
	Durability() jetstream.Durability
	Close() error
}

// openedLog lets an atomic.Pointer hold a backendLog. It hides optional interfaces such as cluster.LeaderMover.
type openedLog struct{ backendLog }

func (l *logClient) backend() logBackend { return jetStreamBackend{l} }

// jetStreamBackend stores the log on the NATS servers to which the client is connected.
type jetStreamBackend struct{ client *logClient }

func (b jetStreamBackend) generations(ctx context.Context) ([]uint32, error) {
	return jetstream.Generations(ctx, b.client.conn, b.client.opts.Cluster)
}

func (b jetStreamBackend) open(ctx context.Context, generation uint32, replaceEarlier bool) (backendLog, error) {
	l := b.client
	o := jetstream.Options{
		Conn: l.conn, System: l.system, Server: l.server.Load(), Name: l.opts.Cluster,
		Generation: generation, ReplaceEarlier: replaceEarlier, MaxBytes: l.opts.LogSize,
		AllowUnsynced: l.opts.AllowUnsyncedLog, AckTimeout: l.opts.Lease, Logger: l.opts.Logger,
	}
	for _, member := range l.meta.get().Log {
		if member.Witness && o.Server != nil {
			o.Prefer = member.Node
		}
	}
	return jetstream.Open(ctx, o)
}
