package replica

import (
	"context"
	"testing"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/recovery"
)

// staleLog has records, but its Info comes from a replica that has not copied them yet.
type staleLog struct{ backendLog }

func (staleLog) Info(context.Context) (cluster.LogInfo, error) { return cluster.LogInfo{First: 1}, nil }

func (staleLog) AppendAtomic(context.Context, uint64, [][]byte) (uint64, error) {
	return 0, &cluster.WrongLastError{Last: 3}
}

func TestEmptyReplicaIsNotMistakenForALostLog(t *testing.T) {
	all := []recovery.Peer{{Node: "b", Role: recovery.Primary, Opened: true, At: historyOf("Aab").At}}
	if step := planBootstrap(t.Context(), recovery.State{Node: "a", Generation: 1}, staleLog{}, all); step.Action != recovery.Follow {
		t.Errorf("planBootstrap = %+v, want permission to follow the log", step)
	}
}
