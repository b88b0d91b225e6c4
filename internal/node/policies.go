package node

import (
	"fmt"
	"sync"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/queuesettings"
)

// destinationPolicies holds the policies in effect and keeps the current engine up to date.
type destinationPolicies struct {
	mu       sync.Mutex
	compiled core.Policies
	entries  []string     // the policies as text, for the digest that cluster nodes compare
	engine   *core.Engine // nil between terms
}

func checkPolicies(c configs.Config, s *pluginSet) error {
	_, err := queuesettings.CompilePolicies(c.Policies, s.policy().SetAttributes)
	return err
}

// set replaces the policies, unless they are invalid.
func (d *destinationPolicies) set(list []configs.Policy, s *pluginSet) error {
	compiled, err := queuesettings.CompilePolicies(list, s.policy().SetAttributes)
	if err != nil {
		return err
	}
	var entries []string
	for i, p := range list {
		entries = append(entries, fmt.Sprintln(i, p.Match, p.ApplyTo, queuesettings.Declared(p.Queue)))
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.compiled, d.entries = compiled, entries
	if d.engine != nil {
		d.engine.SetPolicies(compiled)
	}
	return nil
}

// openEngine opens an engine that follows the policies until detach is called.
func (d *destinationPolicies) openEngine(o core.Options) (_ *core.Engine, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	o.Policies = d.compiled
	d.engine, err = core.Open(o)
	return d.engine, err
}

func (d *destinationPolicies) detach(e *core.Engine) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.engine == e {
		d.engine = nil
	}
}

func (d *destinationPolicies) digestEntries() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.entries
}
