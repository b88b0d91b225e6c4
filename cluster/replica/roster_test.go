package replica

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/internal/status"
)

func TestUnsafeRemovalIsRefused(t *testing.T) {
	nodes := []status.Node{
		{Node: "a", Role: "standby", LogMember: true},
		{Node: "b", Role: "standby", LogMember: true, Reachable: true, Faulty: true},
		{Node: "d", Role: "primary", Reachable: true},
		{Node: "w", Role: "witness", LogMember: true, Reachable: true},
	}
	for _, c := range []struct{ primary, remove, want string }{
		{"d", "a", "endanger the quorum"},
		{"d", "x", "no node named"},
		{"d", "d", "no healthy broker other than d"},
		{"", "d", "there is no primary"},
	} {
		st := status.Cluster{Primary: c.primary, Nodes: nodes}
		if _, err := checkRemove(&st, c.remove); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("removing %s with primary %q returned %v, want %q", c.remove, c.primary, err, c.want)
		}
	}
}

func TestPausedPrimaryAllowsNoRemoval(t *testing.T) {
	st := status.Cluster{Primary: "a", Nodes: []status.Node{{Node: "a", Role: rolePaused, Reachable: true}, {Node: "c"}}}
	if _, err := checkRemove(&st, "c"); err == nil {
		t.Error("a broker that may have replaced the paused primary can be removed")
	}
}
