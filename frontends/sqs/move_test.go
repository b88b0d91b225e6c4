package sqs

import (
	"testing"

	"github.com/leasemq/broker/core"
)

// Each reason that a move task can fail has its own FailureReason code. Only MoveFailureUnreadable is reported as
// InternalFailure.
func TestEveryMoveFailureHasACode(t *testing.T) {
	seen := map[string]core.MoveFailure{}
	for f := core.MoveFailureNoDestination; f <= core.MoveFailureTime; f++ {
		code := moveFailureCode(f)
		if (code == "InternalFailure") != (f == core.MoveFailureUnreadable) {
			t.Errorf("failure %d has unexpected code %s", f, code)
		}
		if other, twice := seen[code]; twice {
			t.Errorf("failures %d and %d share the code %s", f, other, code)
		}
		seen[code] = f
	}
}
