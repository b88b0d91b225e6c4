package node

import (
	"net"

	"github.com/leasemq/broker/cluster/replica"
	"github.com/leasemq/broker/storage"
)

// WithStorage is a broker.Option that edits the storage options.
func WithStorage(edit func(*storage.Options)) func(*Options) {
	return func(o *Options) { o.editStorage = edit }
}

// SetLogFull simulates a full replication log. Pass nil to report that the log has space again.
func (n *Node) SetLogFull(err error) { n.store.SetLogFull(err) }

// Replica returns the node's cluster replica.
func (n *Node) Replica() *replica.Replica { return n.replica }

// WithListen is a broker.Option that makes the node get its listeners from the given function instead of the network.
func WithListen(listen func(address string) net.Listener) func(*Options) {
	return Simulation{Listen: listen}.Apply
}

// Limits returns the limits that the node's components enforce.
func (n *Node) Limits() (memory int64, store uint64, connections int) {
	return n.memory.limit, n.store.options.MaxBytes, n.conns.shares.Max
}
