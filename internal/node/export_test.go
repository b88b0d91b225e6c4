package node

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"

	"github.com/leasemq/broker/cluster/replica"
	"github.com/leasemq/broker/configs"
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

// WatchCertificates returns a function that returns the current TLS configuration. Every call checks the certificate
// files for changes.
func WatchCertificates(c configs.TLS, log *slog.Logger) (func() *tls.Config, error) {
	cs, err := openCertificates(c, configs.ClientAuth{}, log)
	if err != nil {
		return nil, err
	}
	cs.interval = 0
	return cs.current, nil
}

// WithListen is a broker.Option that makes the node get its listeners from the given function instead of the network.
func WithListen(listen func(address string) net.Listener) func(*Options) {
	return func(o *Options) {
		o.listen = func(_ context.Context, _, address string) (net.Listener, error) { return listen(address), nil }
	}
}

// Limits returns the limits that the node's components enforce.
func (n *Node) Limits() (memory int64, store uint64, connections int) {
	return n.memory.limit, n.store.options.MaxBytes, n.conns.shares.Max
}
