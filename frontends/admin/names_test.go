package admin

import (
	"slices"
	"testing"

	"github.com/leasemq/broker/core"
)

func TestMoveEnumsHaveDistinctNames(t *testing.T) {
	for what, c := range map[string]struct {
		names []string
		last  uint8
	}{
		"states":   {moveStateNames, uint8(core.MoveFailed)},
		"failures": {moveFailureNames, uint8(core.MoveFailureTooLarge)},
	} {
		if len(c.names) != int(c.last)+1 || len(slices.Compact(slices.Sorted(slices.Values(c.names)))) != len(c.names) {
			t.Errorf("names of %s = %q, want %d distinct names", what, c.names, c.last+1)
		}
	}
}
