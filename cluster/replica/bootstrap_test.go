package replica

import (
	"context"
	"testing"

	"github.com/leasemq/broker/cluster"
)

// staleLog has records, but its Info comes from a replica that has not copied them yet.
type staleLog struct{ backendLog }

func (staleLog) Info(context.Context) (cluster.LogInfo, error) { return cluster.LogInfo{First: 1}, nil }

func (staleLog) AppendAtomic(context.Context, uint64, [][]byte) (uint64, error) {
	return 0, &cluster.WrongLastError{Last: 3}
}

func TestEmptyReplicaIsNotMistakenForALostLog(t *testing.T) {
	r, _ := replicaWithPrimaries(t, "", "Aab", "b")
	r.log = &logClient{}
	r.log.current.Store(&openedLog{staleLog{}})
	if pending, err := r.checkBootstrap(t.Context()); pending != "" || err != nil {
		t.Errorf("checkBootstrap = %q, %v; want permission to follow the log", pending, err)
	}
}
