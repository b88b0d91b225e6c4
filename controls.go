package broker

import (
	"context"
	"time"

	"github.com/leasemq/broker/core/fault"
	"github.com/leasemq/broker/node"
)

// TestControls enables [Node.Advance], [Node.AddFault] and their routes, as --dev does. They stay unavailable in a cluster,
// on a database and with storage.shared. Never use this option in production.
func TestControls() Option { return func(o *node.Options) { o.TestControls = true } }

// Advance moves the broker's time forward, as if d had passed while no client received anything. It returns when everything
// that was due has happened. It needs [TestControls] and a store in memory. [Node.Reset] returns to real time.
func (n *Node) Advance(d time.Duration) error {
	controls, err := (*node.Node)(n).Controls()
	if err != nil {
		return err
	}
	return controls.Advance(context.Background(), d)
}

// AddFault makes the node misbehave until [Node.ClearFaults] or [Node.Reset]. It needs [TestControls]. The sends of
// [Node.Client] suffer no faults.
func (n *Node) AddFault(r fault.Rule) error {
	controls, err := (*node.Node)(n).Controls()
	if err != nil {
		return err
	}
	return controls.AddFault(r)
}

// Faults returns the rules in the order in which they were added, and how often each has fired.
func (n *Node) Faults() ([]fault.Status, error) {
	controls, err := (*node.Node)(n).Controls()
	if err != nil {
		return nil, err
	}
	return controls.Faults(), nil
}

// ClearFaults removes all rules.
func (n *Node) ClearFaults() error {
	controls, err := (*node.Node)(n).Controls()
	if err != nil {
		return err
	}
	controls.ClearFaults()
	return nil
}
