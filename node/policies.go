package node

import (
	"errors"
	"fmt"
	"sync"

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
	engine   *core.Engine // nil while the node is not serving clients
}

func checkPolicies(c configs.Config, s *pluginhost.Set) error {
	policies, err := queuesettings.CompilePolicies(c.Policies, s.Policy().SetAttributes)
	if err != nil || policies == nil || len(policies.DeadLetterQueues()) == 0 {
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
	d.mu.Lock()
	defer d.mu.Unlock()
	d.compiled = compiled
	if d.engine != nil {
		d.engine.SetPolicies(compiled)
	}
	return errors.Join(decodeErr, err)
}

// openEngine opens an engine with the current policies. The engine also receives reloaded policies until detach is
// called.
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
