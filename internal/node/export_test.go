package node

import (
	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/storage"
)

// WithStore edits the options of storage.
func WithStore(edit func(*storage.Options)) Option {
	return func(s *settings) { s.store = edit }
}

// FillLog has the log of a cluster say why it takes no producers; nil: it does.
func (n *Node) FillLog(reason error) { n.disk.reportLog(reason) }

// HearReports has f called with what the nodes of the cluster say of themselves.
func (n *Node) HearReports(f func(cluster.Report)) (stop func() error, err error) {
	return n.cluster.peers.SubscribeReports(f)
}
