package node

import (
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/core/fault"
	"github.com/leasemq/broker/plugins"
)

// hasControls reports whether a test may advance a node's time and inject faults.
func hasControls(c configs.Config, requested bool) bool {
	standalone := !c.Clustered() && c.Cluster.DatabaseURL == "" && !c.Storage.Shared
	return standalone && (c.Dev || requested)
}

// checkChaos refuses a seed on a node that has no controls. The second argument is Options.TestControls.
func checkChaos(c configs.Config, requested bool) error {
	if c.Chaos != 0 && !hasControls(c, requested) {
		return errors.New("chaos: faults need a standalone broker with --dev, and without storage.shared")
	}
	return nil
}

// controlOptions returns core.Options.Controls for the next term.
func (n *Node) controlOptions() *core.ControlOptions {
	if !hasControls(n.config, n.opts.TestControls) {
		return nil
	}
	o := &core.ControlOptions{InMemory: n.config.Storage.InMemory}
	if n.config.Chaos != 0 {
		o.Faults = fault.Mix(uint64(n.config.Chaos))
		n.log.Warn("injecting faults into all queues and topics", "seed", n.config.Chaos)
	}
	return o
}

// Controls returns the controls of the current term, which end with it. It fails with core.ErrNoControls unless the node
// runs for tests.
func (n *Node) Controls() (*core.Controls, error) {
	if !hasControls(n.config, n.opts.TestControls) {
		return nil, core.ErrNoControls
	}
	t := n.term.Load()
	if t == nil {
		return nil, core.ErrStopped
	}
	return t.engine.Controls()
}

// controlWarnings says whether faults or an advance are active.
func (n *Node) controlWarnings() (all []string) {
	t := n.term.Load()
	if t == nil {
		return nil
	}
	controls, err := t.engine.Controls()
	if err != nil {
		return nil
	}
	if slices.ContainsFunc(controls.Faults(), func(s fault.Status) bool { return !s.UsedUp() }) {
		all = append(all, "faults are being injected for a test; see 'broker fault ls'")
	}
	if by := t.engine.ClockStatus().Advanced; by > 0 {
		all = append(all, fmt.Sprintf("the broker time has been advanced by %s for a test", configs.DurationText(by)))
	}
	return all
}

// controller returns plugins.Host.Controller.
func (n *Node) controller() plugins.Controller {
	if !hasControls(n.config, n.opts.TestControls) {
		return nil
	}
	return &n.resetter
}

// Control implements plugins.Controller.
func (r *resetter) Control(p core.Principal, action string, f func(*core.Controls) error) error {
	record := func(kind audit.Kind) {
		if action != "" {
			r.record(kind, p, action)
		}
	}
	if err := r.authorize(p); err != nil {
		record(audit.Denied)
		return err
	}
	controls, err := r.node.Controls()
	if err != nil {
		return err
	}
	if err := f(controls); err != nil {
		return err
	}
	record(audit.Changed)
	return nil
}
