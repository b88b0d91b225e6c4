package sqs

import (
	"testing"

	"github.com/leasemq/broker/core"
)

// Each reason that a move task can fail has its own FailureReason code. Only MoveFailureUnreadable is reported as
// InternalFailure.
func TestEveryMoveFailureHasACode(t *testing.T) {
	seen := map[string]core.MoveFailure{}
	for f := core.MoveFailureNoDestination; f <= core.MoveFailureTooLarge; f++ {
		code := moveFailureCode(f)
		if (code == "InternalFailure") != (f == core.MoveFailureUnreadable) {
			t.Errorf("core.MoveFailure(%d) has code %s; want InternalFailure for MoveFailureUnreadable and for nothing else", f, code)
		}
		if other, twice := seen[code]; twice {
			t.Errorf("core.MoveFailure values %d and %d share the code %s, want different codes", f, other, code)
		}
		seen[code] = f
	}
}
