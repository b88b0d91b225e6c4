// Package cluster tests three-node clusters under faults. It also has a workload that mixes SQS, STOMP and MQTT
// clients, which it runs against both a cluster and a standalone broker.
package cluster

import (
	"os"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

// requireSoak skips the test unless LEASEMQ_SOAK is set.
func requireSoak(t *testing.T) {
	t.Helper()
	if os.Getenv("LEASEMQ_SOAK") == "" {
		t.Skip("requires LEASEMQ_SOAK=1")
	}
}
