package core

import (
	"errors"
	"fmt"

	"github.com/leasemq/broker/core/fault"
	"github.com/leasemq/broker/core/settings"
)

var (
	// ErrNoControls means that the engine was opened without Options.Controls.
	ErrNoControls = errors.New("faults and advancing the time need a standalone broker with --dev or broker.TestControls, " +
		"and without storage.shared")
	// ErrNotInMemory means that the time cannot be advanced, because the store outlasts the process.
	ErrNotInMemory = errors.New("advancing the time needs --memory, because a restart would find future times on disk")
)

// ControlOptions configures [Controls].
type ControlOptions struct {
	InMemory bool         // the store ends with the process, so it may hold times that lie in the future
	Faults   []fault.Rule // the initial rules
}

// Controls let a test advance an engine's time and inject faults. Neither is stored, so both end with the engine.
type Controls struct {
	engine  *Engine
	faults  fault.Set
	advance advancer
}

// newControls returns nil if o is nil.
func newControls(e *Engine, o *ControlOptions) (*Controls, error) {
	if o == nil {
		return nil, nil
	}
	c := &Controls{engine: e}
	c.advance.init(e, o.InMemory)
	for _, r := range o.Faults {
		if err := c.faults.Add(r); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// Controls returns the engine's controls, or ErrNoControls.
func (e *Engine) Controls() (*Controls, error) {
	if e.controls == nil {
		return nil, ErrNoControls
	}
	return e.controls, nil
}

// AddFault adds a rule, whose queue need not exist yet. An invalid rule yields ErrInvalidArgument.
func (c *Controls) AddFault(r fault.Rule) error {
	if r.Kind == fault.Duplicate || r.Kind == fault.Shuffle {
		if rec, err := c.engine.queueRecord(r.Queue); err == nil && rec.Config.Kind == settings.KindFIFO {
			return fmt.Errorf("%w: %s does not apply to the FIFO queue %q", ErrInvalidArgument, r.Kind, r.Queue)
		}
	}
	if err := c.faults.Add(r); err != nil {
		return err
	}
	c.engine.life.Log.Warn("fault added", "rule", fmt.Sprintf("%+v", r))
	return nil
}

// Faults returns the rules with their counters, in the order in which they were added.
func (c *Controls) Faults() []fault.Status { return c.faults.List() }

// ClearFaults removes all rules.
func (c *Controls) ClearFaults() { c.faults.Clear() }
