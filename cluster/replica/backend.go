package replica

import (
	"context"
	"fmt"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/gossip"
)

// logBackend is a service that stores the log.
type logBackend interface {
	// generations lists the existing generations of this cluster's log.
	generations(ctx context.Context) ([]uint32, error)
	// open opens or creates a generation. If replaceEarlier is true, the records of earlier generations may be deleted.
	open(ctx context.Context, generation uint32, replaceEarlier bool) (backendLog, error)
}

// backendLog is one open generation of the log.
type backendLog interface {
	cluster.Log
	// Leader returns the name of the node or of the database that orders the appends.
	Leader(ctx context.Context) (string, error)
	// Replicas returns each replica's state by name as of a recent call to Info, or nil. It does not block.
	Replicas() map[string]string
	Close() error
}

// openedLog wraps a backendLog so that it can be stored in an atomic.Pointer. The wrapper has only the methods of
// backendLog. To test for an optional interface such as cluster.LeaderMover, apply the type assertion to the embedded
// backendLog, not to the wrapper.
type openedLog struct{ backendLog }

func (l *logClient) backend() logBackend {
	if l.database != nil {
		return l.database
	}
	return l.embedded.Load()
}

// backendEmbedded is the name of the log that the cluster's own nodes store.
const backendEmbedded = "Raft"

// backendName returns the name of the log backend. It is saved in the node's metadata and shown to operators.
func (o *Options) backendName() string {
	if driver, _ := o.database(); driver != nil {
		return driver.Name()
	}
	return backendEmbedded
}

// checkBackend fails if the data directory has been used with another log backend. Switching backends could lose data,
// because any records that this node has not applied yet exist only in the old backend.
func checkBackend(o *Options, md *metadata) error {
	used := md.Backend
	// A list of log members or a log directory shows that the node has used the embedded log. They can exist without md.Backend,
	// which is saved only once the log is open.
	if md.Log != nil || hasLog(o.Dir) {
		used = backendEmbedded
	}
	if used == "" || used == o.backendName() {
		return nil
	}
	return fmt.Errorf("data directory %s belongs to a cluster whose log is in %s, "+
		"but this node is configured for %s: correct cluster.database_url, "+
		"or move the data to a new cluster with 'broker backup download' and 'broker restore'",
		o.Dir, used, o.backendName())
}

// checkPeerBackends fails if this node is new and has found a working cluster that uses another log backend.
func checkPeerBackends(o *Options, md *metadata, members []gossip.Member) error {
	if md.Backend != "" || md.Log != nil {
		return nil
	}
	for _, m := range members {
		established := m.Node.PrimaryEpoch > 0 || m.Node.LogMembers != nil
		if m.State == gossip.Alive && established && backendOf(m) != o.backendName() {
			return fmt.Errorf("this node is configured for a log in %s, but node %s uses %s: "+
				"give all nodes the same cluster.database_url",
				o.backendName(), m.Node.Name, backendOf(m))
		}
	}
	return nil
}
