package node

import (
	"testing"

	"github.com/leasemq/broker/core"
)

func TestFullDiskDoesNotHideALackOfMemory(t *testing.T) {
	s := store{diskFull: core.ErrDiskFull, memoryFull: errHeapFull}
	if err := s.shortageLocked(); err != errHeapFull {
		t.Errorf("publishes are refused with %v, want %v", err, errHeapFull)
	}
}
