package clock

import (
	"encoding/json"
	"fmt"
	"reflect"

	"github.com/leasemq/broker/core/change"
)

// The State is stored in the node-wide record stateRecord, as a version byte followed by JSON.
const (
	stateRecord  = "clock"
	stateVersion = 1
)

// State is what a Clock remembers across restarts and failovers.
type State struct {
	// Data that was stored by GapStart does not expire before GraceEnd; see Clock.GraceDeadline.
	GapStart int64  `json:"gap_start,omitzero"`
	GraceEnd int64  `json:"grace_end,omitzero"`
	Lag      int64  `json:"lag,omitzero"`    // how far the clock is behind the agreed time
	Steps    []Step `json:"steps,omitempty"` // oldest first
	// Restored makes the next Clock begin with a grace period.
	Restored bool `json:"restored,omitzero"`
}

// A Step records that the clock has skipped time that did not pass for the data stored by then.
type Step struct {
	At      int64 `json:"at"`
	Skipped int64 `json:"skipped"`
}

// Equal reports whether two states are the same.
func (s *State) Equal(o *State) bool { return s == o || reflect.DeepEqual(s, o) }

// Edit returns the edit that stores s.
func (s *State) Edit() change.Edit {
	b, _ := json.Marshal(s) // integers cannot fail
	return change.Edit{Kind: change.EditPutRecord, Key: []byte(stateRecord), Value: append([]byte{stateVersion}, b...)}
}

// ReadState returns the stored State, or the zero value if there is none.
func ReadState(store change.Index) (s State, err error) {
	b, err := store.Record(stateRecord)
	if err == nil && len(b) > 0 && (b[0] != stateVersion || json.Unmarshal(b[1:], &s) != nil) {
		err = fmt.Errorf("decode record %s: %w", stateRecord, change.ErrCorrupt)
	}
	return s, err
}

// AfterSteps extends a period by the time that the clock has skipped during it, and returns its new end.
func (s *State) AfterSteps(since, end int64) int64 {
	for _, step := range s.Steps {
		if since <= step.At && end > step.At {
			end += step.Skipped
		}
	}
	return end
}

// Rewound returns the state for a clock that has been set back to the given time. It begins with a grace period.
func (s *State) Rewound(to int64) State {
	next := State{Restored: true}
	for _, step := range s.Steps {
		if step.At < to {
			next.Steps = append(next.Steps, Step{At: step.At, Skipped: min(step.Skipped, to-step.At)})
		}
	}
	return next
}
