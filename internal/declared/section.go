package declared

import (
	"context"
	"sync"
)

// A Section is a part of the configuration that declares stored state, in one version and for one [Pass].
type Section interface {
	// Survey compares the section with the broker's state and with what was declared before. It changes nothing.
	Survey(ctx context.Context, memory Memory) (Survey, error)
	// Apply puts the section into effect, and undoes the departures of its Survey that the pass has chosen. It reports a
	// failure that depends on the broker's state to the pass. An error keeps the broker from starting.
	Apply(ctx context.Context, pass *Pass) error
}

// Key identifies an entry. It is stored, so it must not contain a secret.
type Key struct {
	Section string `json:"section"`       // the key of the setting, such as "topics.bindings"
	Name    string `json:"name"`          // a queue, SNS topic, policy or user
	Part    string `json:"part,omitzero"` // a setting, filter or subscription of Name; empty for the whole
}

// Survey describes a section. Its name is set even after an error.
type Survey struct {
	Section string
	Empty   bool // the section is absent or lists nothing
	// Entries holds what the store must remember, each with a text that changes whenever a command changes the entry.
	Entries    map[Key]string
	Departures []Departure
}

// A Departure is an entry that has left its section, and is still in effect as it was declared.
type Departure struct {
	Key
	Undo Change
}

// A Refusal says why an entry is not in effect.
type Refusal struct {
	Key     // without a Part
	Subject string
	Err     error
}

// Pass is one application of the configuration. Its methods are safe for concurrent use.
type Pass struct {
	DryRun bool         // only report the changes
	Undo   map[Key]bool // the departures to undo

	mu       sync.Mutex
	Changes  []Change
	Refusals []Refusal
}

// Changed reports a change that was made, or that would be made in a dry run.
func (p *Pass) Changed(changes ...Change) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.Changes = append(p.Changes, changes...)
}

// Refuse reports that the named queue, topic or policy of a section could not be brought up to date.
func (p *Pass) Refuse(section, name, subject string, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.Refusals = append(p.Refusals, Refusal{Key{Section: section, Name: name}, subject, err})
}
