package node

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/node/pluginhost"
)

// destinationPolicies holds the current policies, and passes reloaded policies to the running engine.
type destinationPolicies struct {
	mu       sync.Mutex
	compiled settings.Policies
	// reduced lacks the settings that need a raised store format. It is nil if there are none.
	reduced settings.Policies
	engine  *core.Engine // nil while the node is not serving clients
	// requireFormat raises the format of the primary's store, even before the engine is open. It is nil on other nodes.
	requireFormat func() error
	withheld      atomic.Pointer[error] // why the engine has the reduced policies; nil if it does not
}

func checkPolicies(c configs.Config, s *pluginhost.Set) error {
	policies, err := queuesettings.CompilePolicies(c.Policies, s.Policy().SetAttributes)
	compiled := err == nil && policies != nil
	err = errors.Join(err, queuesettings.CheckOverflow(c.Policies))
	if !compiled || len(policies.DeadLetterQueues()) == 0 {
		return err
	}
	// A declared queue may leave the name of its dead-letter queue to a policy.
	for _, q := range c.Queues {
		setting := q.DeadLetter.NeedsQueue()
		if setting == "" || q.DeadLetter.Queue != "" {
			continue
		}
		cfg, _ := queuesettings.Declared(q).NewConfig(q.Name, nil) // checkQueues reports any error
		policies.Apply(settings.PolicyTarget{Name: q.Name}, &cfg)
		if target := cfg.Redelivery.DeadLetterQueue; target == "" || target == q.Name {
			err = errors.Join(err, fmt.Errorf("queues.%s.dead_letter.%s: "+
				"requires dead_letter.queue, here or in a policy", q.Name, setting))
		}
	}
	return err
}

// decodePolicies converts entries to the form of the configuration file. The list is complete even after an error.
func decodePolicies(entries []definitions.Entry) (list []configs.Policy, errs error) {
	for _, e := range entries {
		p := definitions.Decode[definitions.Policy](e)
		var s queuesettings.Settings
		if err := s.UnmarshalJSON(p.Settings); p.Settings != nil && err != nil {
			s = nil
			errs = errors.Join(errs, fmt.Errorf("%s: %w", e.Key, err))
		}
		list = append(list, configs.Policy{PolicyName: e.Name, Match: p.Match, ApplyTo: p.ApplyTo, Queue: s.Queue()})
	}
	return list, errs
}

// set replaces the current policies, even if it returns an error. Each policy was valid when it was written, but edits from
// different sources can leave, for example, a dead-letter queue without max_receives. That must not keep old policies in effect.
func (d *destinationPolicies) set(policies []definitions.Entry, s *pluginhost.Set) error {
	list, decodeErr := decodePolicies(policies)
	compiled, err := queuesettings.CompilePolicies(list, s.Policy().SetAttributes)
	var reduced settings.Policies
	if slices.ContainsFunc(list, needsFormat) {
		list = slices.Clone(list)
		for i := range list {
			list[i].History = nil
			list[i].DeliveryRate = nil
		}
		reduced, _ = queuesettings.CompilePolicies(list, s.Policy().SetAttributes) // err has the same errors
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.compiled = compiled
	d.reduced = reduced
	if d.engine != nil {
		d.engine.SetPolicies(d.usableLocked())
	}
	return errors.Join(decodeErr, err)
}

// usableLocked returns the policies that the engine may have. It raises the store's format if they need that.
func (d *destinationPolicies) usableLocked() settings.Policies {
	if d.reduced != nil {
		if err := d.requireFormat(); err != nil {
			d.withheld.Store(&err)
			return d.reduced
		}
	}
	d.withheld.Store(nil)
	return d.compiled
}

// applyWithheld gives the engine the settings that had to wait until the store's format could be raised.
func (d *destinationPolicies) applyWithheld() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.engine != nil && d.withheld.Load() != nil {
		d.engine.SetPolicies(d.usableLocked())
	}
}

func (d *destinationPolicies) warnings() []string {
	if err := d.withheld.Load(); err != nil {
		return []string{fmt.Sprintf("history and delivery_rate in policies: %v", *err)}
	}
	return nil
}

// check predicts the result of admit, so that a dry run fails too but does not raise the format.
func (d *destinationPolicies) check(e definitions.Entry) error {
	if !entryNeedsFormat(e) {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.engine == nil {
		return nil
	}
	if err := d.engine.CheckFormat(); err != nil {
		return fmt.Errorf("%s: %w", e.Key, err)
	}
	return nil
}

// prepare must be called before admit and openEngine, with the options of the next engine.
func (d *destinationPolicies) prepare(o core.Options) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.requireFormat = func() error { return core.RequireFormatOf(o) }
}

// admit implements definitions.Options.Admit. An earlier version would ignore all settings of a policy that has a new one.
func (d *destinationPolicies) admit(e definitions.Entry) error {
	if !entryNeedsFormat(e) {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.requireFormat == nil {
		return core.ErrNotPrimary
	}
	if err := d.requireFormat(); err != nil {
		return fmt.Errorf("%s: %w", e.Key, err)
	}
	return nil
}

// openEngine opens an engine with the current policies. The engine also receives reloaded policies until detach is
// called.
func (d *destinationPolicies) openEngine(o core.Options) (_ *core.Engine, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	o.Policies = d.usableLocked()
	if d.engine, err = core.Open(o); err != nil {
		return nil, err
	}
	d.requireFormat = d.engine.RequireFormat
	return d.engine, nil
}

func (d *destinationPolicies) detach(e *core.Engine) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.engine == e {
		d.engine = nil
		d.requireFormat = nil
		d.withheld.Store(nil)
	}
}
